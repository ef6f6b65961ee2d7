//! The number of objects of each built-in kind. Admission lists about ten kinds that are usually empty.

use objects::KindId;

/// Kinds with a higher ID are not counted.
const N_KINDS: usize = 80;

#[derive(Clone, Debug)]
pub(crate) struct Counts([u32; N_KINDS]);

impl Default for Counts {
    fn default() -> Counts {
        Counts([0; N_KINDS])
    }
}

impl Counts {
    pub(crate) fn update(&mut self, kind: KindId, existed: bool, exists: bool) {
        if let Some(count) = self.0.get_mut(usize::from(kind.0)) {
            *count = *count + u32::from(exists) - u32::from(existed);
        }
    }

    pub(crate) fn may_have(&self, kind: KindId) -> bool {
        self.0.get(usize::from(kind.0)) != Some(&0)
    }
}
