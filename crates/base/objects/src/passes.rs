//! Counts the passes that each thread makes over whole objects. The cost gate in `fuzz` reads the counts.

use std::cell::Cell;

/// A way to go through the JSON of an object.
#[derive(Clone, Copy, Debug)]
pub enum Pass {
    /// Parses it into a `Value`.
    Tree,
    /// Parses it into a header or a struct.
    Skim,
    /// Serializes a `Value`.
    Encoding,
}

thread_local! {
    static COUNTS: [Cell<u64>; 3] = const { [const { Cell::new(0) }; 3] };
}

impl Pass {
    pub(crate) fn count(self) {
        COUNTS.with(|counts| counts[self as usize].update(|count| count + 1));
    }

    /// The passes of this kind that the calling thread has made.
    pub fn total(self) -> u64 {
        COUNTS.with(|counts| counts[self as usize].get())
    }
}
