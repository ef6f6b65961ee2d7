//! Service: when a write is due after faults that may overlap.

use super::{KILLS, scenario};
use crate::failover::Times;
use crate::lines::{FaultLine, Line, Run, WriteEnd};
use crate::schedule;
use crate::serves::unserved;

const SECOND: u64 = 1_000_000;

/// From one second to another.
fn fault(n: usize, from: u64, to: u64, majority: bool) -> FaultLine {
    let mut planned = schedule::plan(&scenario(KILLS), 1).remove(0);
    planned.n = n;
    FaultLine {
        planned,
        members: vec!["m".into()],
        leader: None,
        majority,
        begun_us: from * SECOND,
        held_us: from * SECOND,
        ended_us: to * SECOND,
        healed_us: to * SECOND,
        ended: None,
        error: None,
    }
}

/// From which second to which no write was accepted though one was due, and after which fault, when these seconds saw one.
fn silences(faults: &[FaultLine], over: u64, written: &[u64]) -> Vec<String> {
    let write = |at: &u64| Line::Write {
        who: "writer".into(),
        name: "k".into(),
        value: at.to_string(),
        creates: false,
        assumed: None,
        invoked_us: at * SECOND - 1_000,
        tried_us: at * SECOND - 1_000,
        answered_us: at * SECOND,
        doubtful: false,
        end: WriteEnd::Applied,
        revision: Some(*at),
        why: None,
    };
    let lines: Vec<Line> = written.iter().map(write).collect();
    let run = Run { over_us: over * SECOND, ..Run::default() };
    let told = |what: &String| {
        let numbers: Vec<&str> = what.split([' ', ';']).filter(|word| word.parse::<f64>().is_ok()).collect();
        numbers.join(" ")
    };
    unserved(&scenario(KILLS), &run, faults, &Times::of(&lines)).iter().map(told).collect()
}

#[test]
fn a_write_is_due_all_the_time() {
    let one = [fault(1, 2, 4, true)];
    assert_eq!(silences(&one, 20, &[3, 12]), [""; 0]);
    assert_eq!(silences(&one, 20, &[1, 13]), ["12.0 1.0 1"], "of its beginning");
    assert_eq!(silences(&one, 30, &[3]), ["27.0 3.0 1"], "of its end, and for good");
    assert_eq!(silences(&one, 12, &[3]), [""; 0], "the run was too short to see");
    assert_eq!(silences(&one, 60, &[5, 15, 25, 50, 55]), ["25.0 25.0 1"], "long after it");
    assert_eq!(silences(&[], 15, &[]), ["15.0 0.0"], "before any");
}

#[test]
fn none_is_due_without_a_majority() {
    let two = [fault(1, 2, 6, true), fault(2, 4, 20, false)];
    assert_eq!(silences(&two, 32, &[1, 29]), [""; 0]);
    assert_eq!(silences(&two, 32, &[1, 31]), ["11.0 20.0 2"]);
    assert_eq!(silences(&[fault(1, 2, 8, false), fault(2, 3, 9, false)], 21, &[1]), ["12.0 9.0 2"]);
    let later = [fault(1, 2, 4, true), fault(2, 14, 16, false)];
    assert_eq!(silences(&later, 20, &[1, 17]), ["13.0 1.0 1"], "all that was due was due before");
}

#[test]
fn slow_disks_stop_writes_only_when_a_few_stalls_take_too_long() {
    let slow = |stall| {
        let mut slow = fault(1, 2, 18, false);
        slow.planned.stall_ms = Some(stall);
        silences(&[slow], 20, &[1, 19])
    };
    assert_eq!(slow(50), ["18.0 1.0 1"]);
    assert_eq!(slow(2_000), [""; 0]);
}

#[test]
fn a_fault_that_went_wrong_may_last() {
    let wrong = FaultLine { error: Some("not healed".into()), ..fault(1, 2, 4, true) };
    assert_eq!(silences(&[wrong.clone(), fault(2, 20, 22, true)], 60, &[1]), [""; 0]);
    let never_begun = FaultLine { begun_us: 0, ..wrong };
    assert_eq!(silences(&[never_begun, fault(2, 8, 22, true)], 20, &[1]), ["19.0 1.0 2"]);
}
