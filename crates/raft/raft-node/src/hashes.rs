//! What masters compare of what they apply: hashes of all that each stretch of the log has changed.
//!
//! All apply the same entries to the same state by the same rules. A master that a majority contradicts holds something
//! else than they, by a fault of its memory, its disk or its build, and must not answer anybody. (etcd compares the
//! revisions between two compactions so: `--experimental-compact-hash-check-enabled`.)

use protos::raft as pb;
use state::Event;
use std::collections::VecDeque;
use std::sync::Arc;

/// Names what is hashed and how. Whoever changes that raises it: a master of another build must not be taken for a faulty one.
const RULES: u32 = 1;
/// Entries of a stretch, which ends with a multiple of it.
const STRETCH: u64 = 64;
/// Stretches that are kept and told: of 18,000 entries a second, those of three and a half.
const KEPT: usize = 1024;

/// The hashes of stretches that follow each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hashes {
    /// The last entry of the last stretch.
    last: u64,
    stretches: VecDeque<u32>,
}

impl Hashes {
    /// What another master tells; nothing where it cannot be compared.
    pub(crate) fn told(applied: pb::Applied) -> Option<Hashes> {
        let pb::Applied { node_id: _, last, hashes, rules } = applied;
        let comparable = rules == RULES && last % STRETCH == 0 && hashes.len() <= KEPT;
        comparable.then(|| Hashes { last, stretches: hashes.into() })
    }

    pub(crate) fn tell(self, node_id: u64) -> pb::Applied {
        pb::Applied { node_id, last: self.last, hashes: self.stretches.into(), rules: RULES }
    }

    /// The last entries of the stretches.
    fn ends(&self) -> impl Iterator<Item = u64> {
        (0..self.stretches.len() as u64).rev().filter_map(|n_after| self.last.checked_sub(n_after * STRETCH))
    }

    /// The hash of the stretch that ends with this entry.
    fn of(&self, end: u64) -> Option<u32> {
        let n_after = usize::try_from(self.last.checked_sub(end)? / STRETCH).ok()?;
        self.stretches.get(self.stretches.len().checked_sub(1 + n_after)?).copied()
    }

    /// The end of the first stretch of which both know, and differently.
    pub(crate) fn differs(&self, other: &Hashes) -> Option<u64> {
        self.ends().find(|end| other.of(*end).is_some_and(|hash| Some(hash) != self.of(*end)))
    }

    /// The end of the first stretch for which more than half of `n_voters`, and no fewer than two, agree on another hash.
    /// `others` is what those of them tell that are there, this master aside. Who agree here and differ elsewhere do not
    /// count: of three that are all at odds two would end, and the third has no quorum.
    pub(crate) fn outvoted(&self, others: &[&Hashes], n_voters: usize) -> Option<u64> {
        let agree =
            |end: u64, one: &Hashes, other: &Hashes| one.of(end) == other.of(end) && one.differs(other).is_none();
        let is_outvoted = |end: u64, by: &Hashes| {
            let n = others.iter().filter(|other| agree(end, by, other)).count();
            by.of(end).is_some_and(|hash| Some(hash) != self.of(end)) && n > (n_voters / 2).max(1)
        };
        self.ends().find(|end| others.iter().any(|other| is_outvoted(*end, other)))
    }
}

/// Hashes what is applied here.
#[derive(Debug, Default)]
pub(crate) struct Hashing {
    done: Hashes,
    /// Of the stretch that has begun; none when it began before this process, or within a snapshot.
    current: Option<u32>,
    /// The entry that comes next, unless a snapshot takes its place.
    next: u64,
}

impl Hashing {
    /// Of the stretches that were applied here as a whole.
    pub(crate) fn done(&self) -> &Hashes {
        &self.done
    }

    /// Takes what an entry has changed.
    pub(crate) fn add(&mut self, index: u64, events: &[Arc<Event>]) {
        if index != self.next {
            *self = Hashing::default();
        }
        self.next = index + 1;
        if index % STRETCH == 1 {
            self.current = Some(0);
        }
        let Some(current) = self.current.as_mut() else { return };
        *current = crc32c::crc32c_append(*current, &index.to_le_bytes());
        *current = events.iter().fold(*current, |hash, event| with_event(hash, event));
        if index % STRETCH == 0 {
            self.done.last = index;
            self.done.stretches.extend(self.current.take());
            if self.done.stretches.len() > KEPT {
                self.done.stretches.pop_front();
            }
        }
    }
}

/// Of what the event leaves there, not of what it replaces: a leader whose memory has damaged an object may have rebuilt
/// another master with it, and the two would outvote a sound third.
fn with_event(hash: u32, event: &Event) -> u32 {
    let (revision, kind) = (event.revision.0.to_le_bytes(), event.key.kind.0.to_le_bytes());
    let new = event.new.as_ref().map_or(&[][..], |record| &record.json);
    let parts: [&[u8]; 5] = [&revision, &kind, event.key.namespace.as_bytes(), event.key.name.as_bytes(), new];
    parts.iter().fold(hash, |hash, part| {
        let length = (part.len() as u64).to_le_bytes();
        crc32c::crc32c_append(crc32c::crc32c_append(hash, &length), part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Key, json, record, registry};
    use state::{LeaderId, Op, State, Txn};

    /// What a master that starts with entry `from` knows after entry `last`: entry `odd` is another one here. Each third
    /// entry replaces an object, each fifth deletes one.
    fn applied(from: u64, last: u64, odd: u64) -> Hashes {
        let (mut state, mut hashing) = (State::before_first_entry(), Hashing::default());
        for index in 1..=last {
            let key = |index: u64| Key::new(registry::NODE, "", &format!("n{index}"));
            let object = record::encode(&json!({"metadata": {"name": "n"}, "spec": {"odd": index == odd}}));
            let before = state.records_after(None).next().map(|record| (record.key.clone(), record.header.revision));
            let op = match before {
                Some((key, assumed)) if index % 5 == 0 => Op::Delete { key, assumed },
                Some((key, assumed)) if index % 3 == 0 => Op::Update { key, assumed, object },
                Some(_) | None => Op::Create { key: key(index), object },
            };
            let events = state.apply(LeaderId::default(), &Txn { ops: vec![op], ..Txn::default() }).events;
            assert_eq!(events.len(), 1, "entry {index}");
            if index >= from {
                hashing.add(index, &events);
            }
        }
        hashing.done().clone()
    }

    /// Another value needs another number of the rules: else masters of the two builds would fight.
    #[test]
    fn the_rules_are_what_they_were() {
        assert_eq!((RULES, applied(1, 64, 0).of(64)), (1, Some(1_210_200_421)));
    }

    #[test]
    fn only_stretches_that_were_applied_as_a_whole_are_told() {
        assert_eq!(applied(1, 63, 0), Hashes::default());
        let (early, late) = (applied(1, 200, 0), applied(2, 300, 0));
        assert_eq!((early.last, early.stretches.len(), late.last, late.stretches.len()), (192, 3, 256, 3));
        assert_eq!(early.ends().collect::<Vec<_>>(), [64, 128, 192]);
        assert_eq!((late.of(64), late.of(128), late.of(320)), (None, early.of(128), None));
        assert_eq!((early.differs(&late), late.differs(&early)), (None, None));
    }

    #[test]
    fn old_stretches_and_those_before_a_snapshot_are_forgotten() {
        let mut hashing = Hashing::default();
        (1..=STRETCH * (KEPT as u64 + 2)).for_each(|index| hashing.add(index, &[]));
        let many = hashing.done().clone();
        assert_eq!((many.stretches.len(), many.of(2 * STRETCH), many.of(3 * STRETCH).is_some()), (KEPT, None, true));
        // The snapshot ends with the entry before.
        let after = many.last + 10;
        (after..after + 2 * STRETCH).for_each(|index| hashing.add(index, &[]));
        assert_eq!(hashing.done().stretches.len(), 1);
    }

    #[test]
    fn who_differs_from_a_majority_that_agrees_is_outvoted() {
        let (sound, odd, other) = (applied(1, 300, 0), applied(1, 300, 97), applied(1, 300, 101));
        assert_eq!((sound.differs(&odd), odd.differs(&sound)), (Some(128), Some(128)));
        assert_eq!(odd.outvoted(&[&sound, &sound], 3), Some(128));
        assert_eq!(sound.outvoted(&[&odd, &sound], 3), None);
        assert_eq!(odd.outvoted(&[&sound], 3), None, "the third may agree with this one");
        assert_eq!(odd.outvoted(&[&sound, &other], 3), None, "nobody knows who is right");
        assert_eq!(odd.outvoted(&[&sound], 1), None, "one alone may be the faulty one");
        let late = applied(1, 300, 201);
        assert_eq!(odd.outvoted(&[&sound, &late], 3), None, "they agree there, and differ later");
        assert_eq!(odd.outvoted(&[&sound, &late, &sound], 4), None);
        assert_eq!(odd.outvoted(&[&sound, &late, &sound, &sound], 5), Some(128));
    }

    #[test]
    fn what_cannot_be_compared_is_not() {
        let sound = applied(1, 300, 0);
        let told = |last, n, rules| Hashes::told(pb::Applied { node_id: 2, last, hashes: vec![7; n], rules });
        assert_eq!([told(65, 1, RULES), told(64, 1, RULES + 1), told(0, KEPT + 1, RULES)], [None, None, None]);
        assert_eq!(Hashes::told(sound.clone().tell(2)), Some(sound.clone()));
        let strange = [told(0, 5, RULES), told(u64::MAX - 63, 3, RULES)].map(Option::unwrap);
        assert!(strange.iter().all(|told| told.differs(&sound).is_none() && sound.differs(told).is_none()));
    }
}
