//! Recognizes a ping that was received before.

use crate::datagram::PingId;

#[derive(Debug, Default)]
pub(super) struct Window {
    instance: u64,
    highest: u64,
    /// Bit N stands for the sequence number `highest - N`.
    seen: u128,
}

impl Window {
    /// Records the ping, and returns whether it is new.
    pub(super) fn admit(&mut self, id: PingId) -> bool {
        if id.instance != self.instance {
            *self = Window { instance: id.instance, ..Window::default() };
        }
        let distance = u32::try_from(id.sequence.abs_diff(self.highest)).unwrap_or(u32::MAX);
        if id.sequence > self.highest {
            (self.highest, self.seen) = (id.sequence, self.seen.unbounded_shl(distance) | 1);
            return true;
        }
        let before = self.seen;
        self.seen |= 1_u128.unbounded_shl(distance);
        self.seen != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_is_admitted_once_in_any_order() {
        let mut window = Window::default();
        let admitted = [5, 3, 5, 3, 4, u64::MAX, 6].map(|sequence| window.admit(PingId { instance: 1, sequence }));
        assert_eq!(admitted, [true, true, false, false, true, true, false]);
    }
}
