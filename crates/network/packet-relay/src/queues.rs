//! The frames that wait for their receivers. Pure.

use bytes::Bytes;
use mesh::frame::QUEUE_DELAY_MAX;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const TOTAL_BYTES_MAX: usize = 32 << 20;
/// One flow can use this fraction of the free memory: 1 MiB at first, and less as the memory fills.
const FLOW_DIVISOR: usize = 32;
/// The memory of a queued frame besides its bytes.
const FRAME_OVERHEAD: usize = 256;

pub(crate) type Name = Arc<str>;

/// The frames of one kind from one sender. Probes and heartbeats do not wait behind data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) sender: Name,
    pub(crate) is_data: bool,
}

struct Queued {
    frame: Bytes,
    at: Duration,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<Queued>,
    bytes: usize,
}

/// Serves its flows in turn, by bytes.
#[derive(Default)]
struct Receiver {
    queues: BTreeMap<Flow, Queue>,
    /// The flows with frames, by the bytes that they have been served and then by arrival.
    turns: BTreeMap<(u64, u64), Flow>,
    position: u64,
    n_turns: u64,
}

impl Receiver {
    fn schedule(&mut self, flow: Flow, bytes: usize) {
        self.n_turns += 1;
        self.turns.insert((self.position + bytes as u64, self.n_turns), flow);
    }

    fn pop(&mut self) -> Option<(Flow, Queued)> {
        let ((position, _), flow) = self.turns.pop_first()?;
        self.position = position;
        let queue = self.queues.get_mut(&flow)?;
        let queued = queue.frames.pop_front()?;
        queue.bytes -= cost(&queued.frame);
        match queue.frames.front().map(|next| cost(&next.frame)) {
            Some(next) => self.schedule(flow.clone(), next),
            None => drop(self.queues.remove(&flow)),
        }
        Some((flow, queued))
    }
}

#[derive(Default)]
pub(crate) struct Queues {
    receivers: BTreeMap<Name, Receiver>,
    bytes: usize,
    /// The data frames that were dropped because they had waited for too long.
    pub(crate) n_expired: u64,
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + FRAME_OVERHEAD
}

impl Queues {
    /// Returns false if there is no room for the frame.
    pub(crate) fn push(&mut self, now: Duration, flow: Flow, receiver: &Name, frame: Bytes) -> bool {
        let receiver = self.receivers.entry(receiver.clone()).or_default();
        let queued = receiver.queues.get(&flow).map_or(0, |queue| queue.bytes);
        if queued + cost(&frame) > (TOTAL_BYTES_MAX - self.bytes) / FLOW_DIVISOR {
            return false;
        }
        if queued == 0 {
            receiver.schedule(flow.clone(), cost(&frame));
        }
        let queue = receiver.queues.entry(flow).or_default();
        queue.bytes += cost(&frame);
        self.bytes += cost(&frame);
        queue.frames.push_back(Queued { frame, at: now });
        true
    }

    pub(crate) fn pop(&mut self, now: Duration, receiver: &str) -> Option<Bytes> {
        let receiver = self.receivers.get_mut(receiver)?;
        loop {
            let (flow, Queued { frame, at }) = receiver.pop()?;
            self.bytes -= cost(&frame);
            if !flow.is_data || now < at + QUEUE_DELAY_MAX {
                return Some(frame);
            }
            self.n_expired += 1;
        }
    }

    pub(crate) fn remove(&mut self, receiver: &str) {
        if let Some(receiver) = self.receivers.remove(receiver) {
            self.bytes -= receiver.queues.values().map(|queue| queue.bytes).sum::<usize>();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn data(sender: &str) -> Flow {
        Flow { sender: sender.into(), is_data: true }
    }

    fn fill(queues: &mut Queues, sender: &str, receiver: &str, frame_bytes: usize) {
        let frame = Bytes::from(vec![0; frame_bytes]);
        while queues.push(START, data(sender), &receiver.into(), frame.clone()) {}
    }

    #[test]
    fn a_receiver_that_does_not_read_leaves_room_for_others() {
        let mut queues = Queues::default();
        (0..1_000).for_each(|sender| fill(&mut queues, &sender.to_string(), "stuck", 60_000));
        assert!(queues.bytes <= TOTAL_BYTES_MAX);
        assert!(queues.push(START, data("a"), &"b".into(), vec![0; 1_500].into()));
        queues.remove("stuck");
        assert_eq!((queues.pop(START, "b").unwrap().len(), queues.bytes), (1_500, 0));
    }

    #[test]
    fn senders_share_a_receiver_by_bytes() {
        let mut queues = Queues::default();
        fill(&mut queues, "large", "r", 10_000 - FRAME_OVERHEAD);
        fill(&mut queues, "small", "r", 1_000 - FRAME_OVERHEAD);
        let served = Vec::from_iter((0..110).map(|_| queues.pop(START, "r").unwrap()));
        assert_eq!(served.iter().filter(|frame| frame.len() > 1_000).count(), 10);
    }

    #[test]
    fn a_probe_overtakes_data_and_only_data_expires() {
        let mut queues = Queues::default();
        fill(&mut queues, "a", "r", 10_000);
        for _ in 0..2 {
            assert!(queues.push(START, Flow { is_data: false, ..data("a") }, &"r".into(), vec![0; 100].into()));
        }
        let sizes = [START, QUEUE_DELAY_MAX, QUEUE_DELAY_MAX].map(|now| queues.pop(now, "r").map(|frame| frame.len()));
        assert_eq!(sizes, [Some(100), Some(100), None]);
        assert_eq!((queues.n_expired, queues.bytes), (99, 0));
    }
}
