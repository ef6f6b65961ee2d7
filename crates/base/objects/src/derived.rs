//! The values that are computed from a record and kept with it, one of each type.

use std::any::{Any, TypeId};
use std::sync::{Arc, OnceLock};

/// A list that only grows, so that its values can be borrowed without a lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Derived(OnceLock<Box<Slot>>);

#[derive(Clone, Debug)]
struct Slot {
    ty: TypeId,
    value: OnceLock<Arc<dyn Any + Send + Sync>>,
    next: Derived,
}

impl Derived {
    fn find<T: Any + Send + Sync>(&self, compute: impl FnOnce() -> T) -> &Arc<dyn Any + Send + Sync> {
        let ty = TypeId::of::<T>();
        let slot = self.0.get_or_init(|| Box::new(Slot { ty, value: OnceLock::new(), next: Derived::default() }));
        if slot.ty == ty { slot.value.get_or_init(|| Arc::new(compute())) } else { slot.next.find(compute) }
    }

    pub(crate) fn borrowed<T: Any + Send + Sync>(&self, compute: impl FnOnce() -> T) -> &T {
        self.find(compute).downcast_ref().expect("the slot has this type")
    }

    pub(crate) fn shared<T: Any + Send + Sync>(&self, compute: impl FnOnce() -> T) -> Arc<T> {
        self.find(compute).clone().downcast().expect("the slot has this type")
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_type_is_computed_once_and_can_use_another() {
        let derived = super::Derived::default();
        assert_eq!(*derived.shared(|| u32::from(*derived.shared(|| 1_u8)) + 1), 2);
        assert_eq!((*derived.shared(|| 9_u8), *derived.shared(|| 9_u32)), (1, 2));
    }
}
