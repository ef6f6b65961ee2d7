//! Whether a survivor may become a group of its own, and what may be lost by it. Pure.

use raft_node::Reach;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A stopped master whose disk can be read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Survivor {
    pub(crate) id: u64,
    pub(crate) name: String,
    /// Its last log entry, and the id of who led then: a term may have had two leaders.
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) index: u64,
    /// A majority of the masters had another state than this one.
    #[serde(default)]
    pub(crate) outvoted: bool,
    /// It does not start, because its log or the leader's was reverted to an older copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reverted: bool,
}

impl Survivor {
    pub(crate) fn reach(&self) -> Reach {
        Reach { term: self.term, leader: self.leader, index: self.index }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(crate) own: Survivor,
    /// The sets of voters in its log; two while a change of the group was under way.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// Other stopped survivors.
    pub(crate) others: Vec<Survivor>,
    /// The members that answer right now.
    pub(crate) answering: Vec<(u64, String)>,
    /// Those at whose address something takes connections that does not answer as a member.
    pub(crate) strange: Vec<String>,
    /// This one has another address than the others know: they would call each other in vain.
    pub(crate) moved: bool,
    /// Of a survivor that is no member any more, those that are, and may be there.
    pub(crate) taken_out_of: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// Nothing is to be repaired.
    Alone,
    /// This master is to be started; why.
    Start(String),
    Refused(String),
    /// Everything that was ever acknowledged is in this survivor's log.
    Complete(String),
    MayLose(String),
}

fn majority(voters: &BTreeSet<u64>) -> usize {
    voters.len() / 2 + 1
}

pub(crate) fn verdict(facts: &Facts) -> Verdict {
    let Facts { own, voters, others, answering, strange, moved, taken_out_of } = facts;
    let (sound, outvoted): (Vec<&Survivor>, Vec<&Survivor>) = others.iter().partition(|other| !other.outvoted);
    // Where there is another, nobody builds on one that holds something else than the others.
    let others = if own.outvoted { &outvoted } else { &sound };
    if voters.iter().all(|set| set.len() == 1 && set.contains(&own.id)) {
        return Verdict::Alone;
    }
    let stopped: BTreeSet<u64> = others.iter().map(|other| other.id).chain([own.id]).collect();
    let alive: BTreeSet<u64> = answering.iter().map(|(id, _)| *id).collect();
    let n_in = |set: &BTreeSet<u64>, ids: &BTreeSet<u64>| set.intersection(ids).count();
    if voters.iter().all(|set| n_in(set, &alive) >= majority(set)) {
        if own.reverted {
            return Verdict::Refused(format!(
                "cannot recover: the other masters are running and have a quorum. To keep the data of {}, stop them \
                 first. To keep theirs, run `balsa rejoin --config FILE`",
                own.name
            ));
        }
        let told = |next| format!("no recovery is needed: the other masters are reachable and have a quorum. {next}");
        return match own.outvoted {
            true => Verdict::Refused(told(
                "This master's state diverged from theirs. Empty its data directory and start it with a join token \
                 (`balsa token`)",
            )),
            false => Verdict::Start(told(
                "Start this master. If its disk is lost, empty its data directory and start it with a join token \
                 (`balsa token`)",
            )),
        };
    }
    if !taken_out_of.is_empty() {
        return Verdict::Refused(format!(
            "cannot recover: {} was removed from the cluster and lacks all later writes. Run `balsa recover` on {}, \
             or pass --gone NAME for each member that is permanently lost",
            own.name,
            taken_out_of.join(" or ")
        ));
    }
    if own.outvoted
        && let Some(name) = sound.iter().map(|other| &other.name).chain(answering.iter().map(|(_, name)| name)).next()
    {
        return Verdict::Refused(format!(
            "cannot recover: the state of {} diverged from a majority of the masters. Keep it stopped, and start \
             {name} or run `balsa recover` there",
            own.name
        ));
    }
    let calls_in_vain = *moved && answering.is_empty();
    let starting: Vec<&Survivor> = others.iter().copied().filter(|other| !other.reverted).chain([own]).collect();
    let reachable: BTreeSet<u64> = starting.iter().map(|survivor| survivor.id).chain(alive).collect();
    let can_start = !own.outvoted && !own.reverted && !calls_in_vain;
    if can_start && voters.iter().all(|set| n_in(set, &reachable) >= majority(set)) {
        let names: Vec<&str> = starting.iter().map(|survivor| survivor.name.as_str()).collect();
        return Verdict::Start(format!(
            "no recovery is needed: starting {} restores a quorum without data loss; start {}",
            names.join(" and "),
            if names.len() > 1 { "them" } else { "it" }
        ));
    }
    let ahead = others.iter().filter(|other| other.reach() > own.reach()).max_by_key(|other| other.reach());
    // Reverted masters that have elected a leader have a later term, but not the lost writes.
    if !own.reverted
        && let Some(ahead) = ahead
    {
        return Verdict::Refused(format!(
            "cannot recover: {} has a more recent log ({}). Run `balsa recover` there, and pass this master's \
             --report output with --other",
            ahead.name,
            ahead.reach()
        ));
    }
    // How far its log reaches is not known as long as it runs: its status tells an index without that entry's term.
    if let Some((_, name)) = answering.first() {
        return Verdict::Refused(format!(
            "cannot recover: {name} is still running and may have writes that this master lacks. Stop it, run `balsa \
             recover --config FILE --report` there, and pass the output file with --other"
        ));
    }
    // It may be a master that serves, and that this machine cannot speak with: it would end when it meets the new group.
    if let Some(name) = strange.first() {
        return Verdict::Refused(format!(
            "cannot recover: something accepts connections at the address of {name} but does not respond as a member. \
             Stop it, or pass --gone {name} if {name} is permanently lost"
        ));
    }
    if own.outvoted {
        return Verdict::MayLose(format!(
            "the state of {} diverged from a majority of the masters. Some of its data is wrong, and the affected \
             data cannot be identified",
            own.name
        ));
    }
    if let Some(reverted) = others.iter().copied().chain([own]).find(|survivor| survivor.reverted) {
        let later =
            ahead.map_or_else(String::new, |other| format!(". The log of {} ends at {}", other.name, other.reach()));
        return Verdict::MayLose(format!(
            "{} has found a reverted disk, so the logs prove nothing. Any writes that {} lacks will be lost{later}",
            reverted.name, own.name
        ));
    }
    // Whatever was acknowledged lies on a majority of the voters of its time: when no majority is without a survivor,
    // a survivor has it, and of the survivors the one whose log reaches furthest. In the midst of a change that must
    // hold of both sets: the entry that begins it may never have been committed, and the lost ones may have gone past
    // it, to the new set alone. When it holds of both, they can have gone nowhere without a survivor.
    let proven = |set: &BTreeSet<u64>| n_in(set, &stopped) > set.len() - majority(set);
    if voters.iter().all(proven) {
        return Verdict::Complete("every possible quorum includes a survivor, so no acknowledged write is lost".into());
    }
    let n_voters = voters.iter().map(BTreeSet::len).max().unwrap_or(0);
    let n_known = voters.iter().map(|set| n_in(set, &stopped)).max().unwrap_or(0);
    let left_out = outvoted.iter().filter(|other| other.reach() > own.reach()).max_by_key(|other| other.reach());
    let left_out = left_out.map_or_else(String::new, |other| {
        format!(
            ", including those that {} has up to entry {}, because its state diverged from the majority",
            other.name, other.index
        )
    });
    Verdict::MayLose(format!(
        "the logs of {n_known} of {n_voters} voters are available. Any writes after {} that the other masters \
         acknowledged without this master will be lost{left_out}",
        own.reach()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(id: u64, term: u64, index: u64) -> Survivor {
        Survivor { id, name: format!("m{id}"), term, leader: 1, index, outvoted: false, reverted: false }
    }

    /// Master 1, at term 5, entry 100.
    fn facts(voters: &[&[u64]], others: &[(u64, u64, u64)], answering: &[u64]) -> Facts {
        Facts {
            own: survivor(1, 5, 100),
            voters: voters.iter().map(|set| set.iter().copied().collect()).collect(),
            others: others.iter().map(|(id, term, index)| survivor(*id, *term, *index)).collect(),
            answering: answering.iter().map(|id| (*id, format!("m{id}"))).collect(),
            strange: Vec::new(),
            moved: false,
            taken_out_of: Vec::new(),
        }
    }

    fn refused(facts: Facts) -> String {
        match verdict(&facts) {
            Verdict::Refused(why) | Verdict::Start(why) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn one_of_three_may_lose() {
        let Verdict::MayLose(why) = verdict(&facts(&[&[1, 2, 3]], &[], &[])) else { panic!() };
        assert!(why.contains("1 of 3 voters") && why.contains("term 5, leader 1, entry 100"), "{why}");
    }

    #[test]
    fn what_takes_connections_is_not_taken_for_gone() {
        let with = |others| Facts { strange: vec!["m2".into()], ..facts(&[&[1, 2, 3, 4]], others, &[]) };
        assert!(refused(with(&[])).contains("--gone m2"));
        assert!(refused(with(&[(3, 6, 1)])).contains("m3 has a more recent log"), "first of all");
    }

    #[test]
    fn who_was_taken_out_is_no_survivor_while_a_member_may_be() {
        let with = |taken_out_of| Facts { taken_out_of, ..facts(&[&[2, 3]], &[], &[]) };
        assert!(refused(with(vec!["m2".into(), "m3".into()])).contains("`balsa recover` on m2 or m3"));
        let Verdict::MayLose(why) = verdict(&with(Vec::new())) else { panic!("all others are gone") };
        assert!(why.contains("0 of 2 voters"), "{why}");
    }

    #[test]
    fn a_quorum_is_not_repaired() {
        assert!(refused(facts(&[&[1, 2, 3]], &[], &[2, 3])).contains("have a quorum"));
        assert!(refused(facts(&[&[1, 2, 3]], &[], &[2])).contains("start it"));
        assert!(refused(facts(&[&[1, 2, 3]], &[(2, 5, 90)], &[])).contains("start them"));
        assert!(refused(facts(&[&[1, 2, 3, 4, 5]], &[(2, 5, 90)], &[3])).contains("m2 and m1"));
    }

    #[test]
    fn masters_that_have_all_moved_find_no_quorum_by_being_started() {
        let moved = |others| Facts { moved: true, ..facts(&[&[1, 2, 3]], others, &[]) };
        assert!(matches!(verdict(&moved(&[(2, 5, 90)])), Verdict::Complete(_)));
        assert!(refused(moved(&[(2, 5, 101)])).contains("m2 has a more recent log"));
    }

    #[test]
    fn the_survivor_that_reaches_furthest_is_the_one() {
        assert!(refused(facts(&[&[1, 2, 3, 4, 5]], &[(2, 5, 101)], &[])).contains("m2 has a more recent log"));
        assert!(refused(facts(&[&[1, 2, 3, 4, 5]], &[(2, 6, 7)], &[])).contains("(term 6, leader 1, entry 7)"));
        // It may be of a later term, with a shorter log.
        assert!(refused(facts(&[&[1, 2, 3, 4, 5]], &[], &[2])).contains("m2 is still running"));
        assert!(matches!(verdict(&facts(&[&[1, 2, 3, 4, 5]], &[(2, 5, 99)], &[])), Verdict::MayLose(_)));
    }

    /// Of two leaders of one term the first was elected by who then elected the second, and committed nothing.
    #[test]
    fn of_one_term_the_log_of_the_later_leader_reaches_further() {
        let led_by = |leader| {
            let mut facts = facts(&[&[1, 2, 3, 4, 5]], &[(2, 5, 90)], &[]);
            facts.others[0].leader = leader;
            verdict(&facts)
        };
        assert!(matches!(led_by(1), Verdict::MayLose(_)));
        assert!(matches!(led_by(2), Verdict::Refused(why) if why.contains("m2 has a more recent log")));
    }

    #[test]
    fn half_of_an_even_group_proves_that_nothing_is_lost() {
        assert!(matches!(verdict(&facts(&[&[1, 2]], &[], &[])), Verdict::Complete(_)));
        assert!(matches!(verdict(&facts(&[&[1, 2, 3, 4]], &[(2, 5, 99)], &[])), Verdict::Complete(_)));
        assert!(matches!(verdict(&facts(&[&[1, 2, 3, 4]], &[], &[])), Verdict::MayLose(_)));
    }

    #[test]
    fn in_the_midst_of_a_change_both_sets_must_prove_it() {
        let may_lose = |voters| matches!(verdict(&facts(voters, &[], &[])), Verdict::MayLose(_));
        assert!(may_lose(&[&[1, 2], &[2, 3, 4]]));
        // 2 and 3 may have ended the change, and gone on without 1.
        assert!(may_lose(&[&[1, 2], &[1, 2, 3]]));
        // Nobody else may ever have heard of the removal of 3.
        assert!(may_lose(&[&[1, 2, 3], &[1, 2]]));
        assert!(matches!(verdict(&facts(&[&[1, 2], &[1, 3]], &[], &[])), Verdict::Complete(_)));
    }

    #[test]
    fn who_was_outvoted_is_the_last_to_build_on() {
        let odd = |id, term, index| Survivor { outvoted: true, ..survivor(id, term, index) };
        let alone = Facts { own: odd(1, 5, 100), ..facts(&[&[1, 2]], &[], &[]) };
        let Verdict::MayLose(why) = verdict(&alone) else { panic!("{:?}", verdict(&alone)) };
        assert!(why.contains("the state of m1 diverged"), "{why}");
        let with_other = Facts { others: vec![survivor(2, 5, 90)], voters: vec![[1, 2, 3].into()], ..alone.clone() };
        assert!(refused(with_other).contains("start m2 or run `balsa recover` there"));
        assert!(
            refused(Facts { answering: vec![(2, "m2".into())], voters: vec![[1, 2, 3].into()], ..alone })
                .contains("start m2")
        );
        let sound = Facts { others: vec![odd(2, 6, 200)], ..facts(&[&[1, 2, 3]], &[], &[]) };
        let Verdict::MayLose(why) = verdict(&sound) else {
            panic!("neither startable nor ahead: {:?}", verdict(&sound))
        };
        assert!(why.contains("that m2 has up to entry 200"), "{why}");
    }

    #[test]
    fn a_group_of_one_is_left_alone() {
        assert_eq!(verdict(&facts(&[&[1]], &[], &[])), Verdict::Alone);
        // A learner whose one voter is gone.
        assert!(matches!(verdict(&facts(&[&[2]], &[], &[])), Verdict::MayLose(_)));
    }

    #[test]
    fn a_master_that_found_a_reversion_is_not_told_to_start() {
        let with = |others, answering| {
            let mut facts = facts(&[&[1, 2, 3]], others, answering);
            facts.own.reverted = true;
            facts
        };
        let Verdict::MayLose(why) = verdict(&with(&[(2, 6, 90), (3, 6, 91)], &[])) else { panic!() };
        assert!(why.contains("The log of m3 ends at term 6"), "{why}");
        assert!(refused(with(&[], &[2, 3])).contains("stop them first"));

        let mut beside = facts(&[&[1, 2, 3]], &[(2, 5, 90)], &[]);
        beside.others[0].reverted = true;
        assert!(matches!(verdict(&beside), Verdict::MayLose(why) if why.starts_with("m2 has found")));
    }
}
