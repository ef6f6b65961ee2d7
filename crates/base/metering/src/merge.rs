//! Merges sources that are each in time order. Workers merge containers with it, and masters merge workers.
//!
//! The caller always reads from the source that lags most, so at most one batch of each source is held.

use std::collections::BTreeMap;

/// The watermark of a source that has ended.
pub const END: i64 = i64::MAX;

pub struct Merge<T> {
    /// By source: it has no further item that is older than this.
    watermarks: BTreeMap<usize, i64>,
    /// By time and order of arrival.
    held: BTreeMap<(i64, u64), T>,
    n_items: u64,
}

impl<T> Default for Merge<T> {
    fn default() -> Merge<T> {
        Merge { watermarks: BTreeMap::new(), held: BTreeMap::new(), n_items: 0 }
    }
}

impl<T> Merge<T> {
    /// Adds a source, or a batch of (time, item) from it.
    pub fn push(&mut self, source: usize, items: impl IntoIterator<Item = (i64, T)>, watermark: i64) {
        for (time, item) in items {
            self.n_items += 1;
            self.held.insert((time, self.n_items), item);
        }
        match watermark {
            END => self.watermarks.remove(&source),
            _ => self.watermarks.insert(source, watermark),
        };
    }

    /// The source to read next, and its watermark; `None` when all have ended.
    pub fn lagging(&self) -> Option<(usize, i64)> {
        self.watermarks.iter().map(|(source, watermark)| (*source, *watermark)).min_by_key(|(_, watermark)| *watermark)
    }

    /// The items that no source can precede any more, and the watermark of the merged stream.
    pub fn drain(&mut self) -> (Vec<T>, i64) {
        let watermark = self.lagging().map_or(END, |(_, watermark)| watermark);
        let later = self.held.split_off(&(watermark, u64::MAX));
        (std::mem::replace(&mut self.held, later).into_values().collect(), watermark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_come_out_in_order_whatever_the_batches() {
        let sources: [Vec<i64>; 3] = [(0..90).step_by(3).collect(), vec![], vec![1, 1, 2, 50, 200]];
        let mut expected = sources.concat();
        expected.sort_unstable();
        for size in 1..8 {
            let (mut merge, mut merged) = (Merge::default(), Vec::new());
            let mut batches: Vec<_> = sources.iter().map(|source| source.chunks(size)).collect();
            (0..3).for_each(|source| merge.push(source, [], i64::MIN));
            while let Some((source, _)) = merge.lagging() {
                let batch = batches[source].next().unwrap_or_default();
                merge.push(source, batch.iter().map(|time| (*time, *time)), batch.last().copied().unwrap_or(END));
                merged.extend(merge.drain().0);
                assert!(merge.held.len() <= 2 * size);
            }
            assert_eq!(merged, expected);
        }
    }
}
