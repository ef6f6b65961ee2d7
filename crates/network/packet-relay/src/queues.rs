//! The frames that wait for their receivers. Pure.

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const TOTAL_BYTES_MAX: usize = 32 << 20;
/// One pair of nodes can use this fraction of the free memory: 1 MiB at first, and less as the memory fills.
const PAIR_DIVISOR: usize = 32;
/// The memory of a queued frame besides its bytes.
const FRAME_OVERHEAD: usize = 256;

pub(crate) type Name = Arc<str>;

#[derive(Default)]
struct Pair {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

/// Serves its senders in turn, by bytes.
#[derive(Default)]
struct Receiver {
    pairs: BTreeMap<Name, Pair>,
    /// The senders with frames, by the bytes that they have been served and then by arrival.
    turns: BTreeMap<(u64, u64), Name>,
    position: u64,
    n_turns: u64,
}

impl Receiver {
    fn schedule(&mut self, sender: Name, bytes: usize) {
        self.n_turns += 1;
        self.turns.insert((self.position + bytes as u64, self.n_turns), sender);
    }
}

#[derive(Default)]
pub(crate) struct Queues {
    receivers: BTreeMap<Name, Receiver>,
    bytes: usize,
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + FRAME_OVERHEAD
}

impl Queues {
    /// Returns false if there is no room for the frame.
    pub(crate) fn push(&mut self, sender: &Name, receiver: &Name, frame: Bytes) -> bool {
        let receiver = self.receivers.entry(receiver.clone()).or_default();
        let queued = receiver.pairs.get(sender).map_or(0, |pair| pair.bytes);
        if queued + cost(&frame) > (TOTAL_BYTES_MAX - self.bytes) / PAIR_DIVISOR {
            return false;
        }
        if queued == 0 {
            receiver.schedule(sender.clone(), cost(&frame));
        }
        let pair = receiver.pairs.entry(sender.clone()).or_default();
        pair.bytes += cost(&frame);
        self.bytes += cost(&frame);
        pair.frames.push_back(frame);
        true
    }

    pub(crate) fn pop(&mut self, receiver: &str) -> Option<Bytes> {
        let receiver = self.receivers.get_mut(receiver)?;
        let ((position, _), sender) = receiver.turns.pop_first()?;
        receiver.position = position;
        let pair = receiver.pairs.get_mut(&sender)?;
        let frame = pair.frames.pop_front()?;
        pair.bytes -= cost(&frame);
        self.bytes -= cost(&frame);
        match pair.frames.front().map(cost) {
            Some(next) => receiver.schedule(sender, next),
            None => drop(receiver.pairs.remove(&sender)),
        }
        Some(frame)
    }

    pub(crate) fn remove(&mut self, receiver: &str) {
        if let Some(receiver) = self.receivers.remove(receiver) {
            self.bytes -= receiver.pairs.values().map(|pair| pair.bytes).sum::<usize>();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(queues: &mut Queues, sender: &str, receiver: &str, frame_bytes: usize) {
        let frame = Bytes::from(vec![0; frame_bytes]);
        while queues.push(&sender.into(), &receiver.into(), frame.clone()) {}
    }

    #[test]
    fn a_receiver_that_does_not_read_leaves_room_for_others() {
        let mut queues = Queues::default();
        (0..1_000).for_each(|sender| fill(&mut queues, &sender.to_string(), "stuck", 60_000));
        assert!(queues.bytes <= TOTAL_BYTES_MAX);
        assert!(queues.push(&"a".into(), &"b".into(), vec![0; 1_500].into()));
        queues.remove("stuck");
        assert_eq!((queues.pop("b").unwrap().len(), queues.bytes), (1_500, 0));
    }

    #[test]
    fn senders_share_a_receiver_by_bytes() {
        let mut queues = Queues::default();
        fill(&mut queues, "large", "r", 10_000 - FRAME_OVERHEAD);
        fill(&mut queues, "small", "r", 1_000 - FRAME_OVERHEAD);
        let served = Vec::from_iter((0..110).map(|_| queues.pop("r").unwrap()));
        assert_eq!(served.iter().filter(|frame| frame.len() > 1_000).count(), 10);
    }
}
