//! Seeded choices for the generators.

use fuzz::values::pick;
use objects::Value;
use stdx::Rng;

pub(crate) trait Choose {
    fn one<T: Clone>(&mut self, items: &[T]) -> T;
    /// An item of a JSON array.
    fn item(&mut self, array: Value) -> Value;
    /// Up to `n` of the items, in a random order.
    fn some<T>(&mut self, items: Vec<T>, n: usize) -> Vec<T>;
    /// Turns `{field: [values]}` into an object in which each field is absent or has one of its values.
    fn optional_fields(&mut self, choices: &Value) -> Value;
}

impl Choose for Rng {
    fn one<T: Clone>(&mut self, items: &[T]) -> T {
        pick(self, items).clone()
    }

    fn item(&mut self, array: Value) -> Value {
        self.one(array.as_array().expect("the choices are an array"))
    }

    fn some<T>(&mut self, mut items: Vec<T>, n: usize) -> Vec<T> {
        (0..n.min(items.len())).map(|_| items.swap_remove(self.below(items.len() as u64) as usize)).collect()
    }

    fn optional_fields(&mut self, choices: &Value) -> Value {
        let mut object = objects::Map::new();
        for (field, values) in choices.as_object().expect("the choices are an object") {
            if self.chance(2, 5) {
                object.insert(field.clone(), self.item(values.clone()));
            }
        }
        object.into()
    }
}
