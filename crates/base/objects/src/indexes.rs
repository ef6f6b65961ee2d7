//! Sets of Job completion indexes, written as `1,3-5,7`.

use std::fmt;

/// Inclusive ranges in increasing order that do not touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(Vec<(i64, i64)>);

impl Indexes {
    pub fn parse(text: &str) -> Option<Indexes> {
        let mut ranges: Vec<(i64, i64)> = Vec::new();
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (i64::from(first.parse::<u32>().ok()?), i64::from(last.parse::<u32>().ok()?));
            match ranges.last_mut() {
                _ if first > last => return None,
                Some((_, end)) if first <= *end => return None,
                Some((_, end)) if first == *end + 1 => *end = last,
                _ => ranges.push((first, last)),
            }
        }
        Some(Indexes(ranges))
    }

    pub fn count(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// The last index of the run that contains `index`.
    pub fn end_of_run(&self, index: i64) -> Option<i64> {
        let range = self.0.get(self.0.partition_point(|(_, last)| *last < index));
        range.filter(|(first, _)| *first <= index).map(|(_, last)| *last)
    }

    pub fn contains(&self, index: i64) -> bool {
        self.end_of_run(index).is_some()
    }

    pub fn insert(&mut self, index: i64) {
        let from = self.0.partition_point(|(_, last)| *last < index - 1);
        let to = self.0.partition_point(|(first, _)| *first <= index + 1);
        let merged =
            self.0[from..to].iter().fold((index, index), |(a, b), (first, last)| (a.min(*first), b.max(*last)));
        self.0.splice(from..to, [merged]);
    }

    pub fn below(&self, limit: i64) -> Indexes {
        Indexes(
            self.0
                .iter()
                .filter(|(first, _)| *first < limit)
                .map(|(first, last)| (*first, (*last).min(limit - 1)))
                .collect(),
        )
    }

    /// The number of indexes that are in both sets.
    pub fn common(&self, other: &Indexes) -> i64 {
        other.0.iter().map(|(first, last)| self.below(last + 1).count() - self.below(*first).count()).sum()
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let range = |(first, last): &(i64, i64)| match last - first {
            0 => first.to_string(),
            1 => format!("{first},{last}"),
            _ => format!("{first}-{last}"),
        };
        f.write_str(&self.0.iter().map(range).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn it_behaves_as_a_set_and_survives_its_text() {
        for seed in 0..50 {
            let (mut rng, mut indexes, mut set) = (stdx::Rng::new(seed), Indexes::default(), BTreeSet::new());
            for _ in 0..25 {
                let index = rng.below(30) as i64;
                indexes.insert(index);
                set.insert(index);
            }
            assert_eq!((0..30).filter(|index| indexes.contains(*index)).collect::<BTreeSet<_>>(), set, "seed {seed}");
            assert_eq!(
                indexes.common(&Indexes::parse("5-19").unwrap()),
                set.range(5..20).count() as i64,
                "seed {seed}"
            );
            assert_eq!(Indexes::parse(&indexes.to_string()), Some(indexes), "seed {seed}");
        }
        assert_eq!(["3,1", "2-1", "1-3,3", "x", "1,"].map(Indexes::parse), [const { None }; 5]);
    }
}
