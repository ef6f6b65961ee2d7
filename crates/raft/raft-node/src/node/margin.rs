//! Which members are reachable and caught up, by their responses to greetings, and how many more may fail.

use super::{Inner, MemberStatus};
use protos::raft as pb;
use std::collections::BTreeMap;

/// What is known of a member that has been greeted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub is_reachable: bool,
    /// `None` for a member of feature level 4, which does not report it.
    pub is_caught_up: Option<bool>,
    /// How far its clock is ahead of this master's.
    pub clock_offset_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Progress {
    standings: BTreeMap<u64, Standing>,
    /// The highest applied index of any member: up to the round before the last, up to the last, and up to now.
    applied: [u64; 3],
}

impl Progress {
    /// Starts a round of greetings, and forgets the members that have left.
    pub(super) fn next_round(&mut self, is_member: impl Fn(&u64) -> bool) {
        self.applied = [self.applied[1], self.applied[2], self.applied[2]];
        self.standings.retain(|id, _| is_member(id));
    }

    pub(super) fn note(&mut self, id: u64, response: Option<pb::GreetResponse>, now_ms: i64) {
        let Some(response) = response else {
            self.standings.insert(id, Standing { is_caught_up: Some(false), ..Standing::default() });
            return;
        };
        self.applied[2] = self.applied[2].max(response.applied_index.unwrap_or(0));
        let standing = Standing {
            is_reachable: true,
            is_caught_up: response.applied_index.map(|index| response.has_leader && index >= self.applied[0]),
            clock_offset_ms: response.now_ms.map(|theirs| theirs.saturating_sub(now_ms)),
        };
        self.standings.insert(id, standing);
    }

    pub(super) fn of(&self, id: u64) -> Option<Standing> {
        self.standings.get(&id).copied()
    }
}

/// How many more voters may fail; negative without a quorum. A voter that has not been greeted yet does not count.
pub fn margin(members: &[MemberStatus]) -> i32 {
    let voters = || members.iter().filter(|member| member.voter);
    let counts = |standing: Standing| standing.is_reachable && standing.is_caught_up != Some(false);
    let n_sound = voters().filter(|member| member.standing.is_some_and(counts)).count();
    n_sound as i32 - (voters().count() / 2 + 1) as i32
}

impl Inner {
    pub(super) fn own_progress(&self) -> pb::GreetResponse {
        pb::GreetResponse {
            applied_index: Some(self.machine.applied().borrow().map_or(0, |applied| applied.index)),
            has_leader: self.leadership.borrow().leader.is_some(),
            now_ms: Some((self.clock)().0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Member;

    /// The margin of three voters after three rounds in which each responds with (applied index, has a leader).
    fn margin_of(responses: [Option<(Option<u64>, bool)>; 3]) -> i32 {
        let mut progress = Progress::default();
        for _ in 0..3 {
            progress.next_round(|_| true);
            for (id, response) in (0..).zip(responses) {
                let of = |(applied_index, has_leader)| pb::GreetResponse { applied_index, has_leader, now_ms: None };
                progress.note(id, response.map(of), 0);
            }
        }
        let member =
            |id| MemberStatus { id, member: Member::default(), voter: true, lag: None, standing: progress.of(id) };
        margin(&[0, 1, 2].map(member))
    }

    #[test]
    fn only_a_reachable_voter_that_is_caught_up_counts() {
        let sound = Some((Some(90), true));
        assert_eq!(margin_of([sound; 3]), 1);
        assert_eq!(margin_of([sound, sound, Some((None, false))]), 1, "an older master reports nothing");
        assert_eq!(margin_of([sound, sound, None]), 0);
        assert_eq!(margin_of([sound, sound, Some((Some(89), true))]), 0);
        assert_eq!(margin_of([sound, Some((Some(90), false)), None]), -1);
    }

    #[test]
    fn a_member_has_time_to_apply_what_others_have() {
        let mut progress = Progress::default();
        for index in [100, 200, 300] {
            progress.next_round(|_| true);
            for (id, index) in [(1, index), (2, index - 50)] {
                progress.note(
                    id,
                    Some(pb::GreetResponse { applied_index: Some(index), has_leader: true, now_ms: Some(7) }),
                    2,
                );
            }
        }
        assert_eq!(
            progress.of(2),
            Some(Standing { is_reachable: true, is_caught_up: Some(true), clock_offset_ms: Some(5) })
        );
    }
}
