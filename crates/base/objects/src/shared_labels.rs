//! The labels of a record. Even one label takes 640 bytes, so the versions of an object and the pods of a workload share a map.

use crate::selector::Labels;
use std::ops::Deref;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedLabels(Option<Arc<Labels>>);

impl SharedLabels {
    /// Uses the map of `other` if it is equal.
    pub fn share(&mut self, other: &SharedLabels) {
        if self == other {
            self.clone_from(other);
        }
    }

    pub fn to_map(&self) -> Labels {
        Labels::clone(self)
    }
}

impl From<Labels> for SharedLabels {
    fn from(labels: Labels) -> SharedLabels {
        SharedLabels(if labels.is_empty() { None } else { Some(Arc::new(labels)) })
    }
}

impl Deref for SharedLabels {
    type Target = Labels;

    fn deref(&self) -> &Labels {
        static EMPTY: Labels = Labels::new();
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}
