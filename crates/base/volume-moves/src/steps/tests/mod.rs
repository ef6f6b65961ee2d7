//! Interrupts every step of every operation in every way, once and twice, on a model of the node.

mod host;
mod moves;

use crate::steps::{Operation, Step, recover, run};
use host::{Fake, Interruption, Moment, Planted, Point, World};
use std::task::{Context, Poll, Waker};

const INTERRUPTIONS: [Interruption; 8] = [
    Interruption::Terminate,
    Interruption::Kill,
    Interruption::Reboot,
    Interruption::Withdraw,
    Interruption::MovePod,
    Interruption::DeleteInput,
    Interruption::Fail,
    Interruption::KeepFailing,
];

/// `None` if the worker has ended.
fn poll<T>(work: impl Future<Output = T>) -> Option<T> {
    match std::pin::pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

fn steps(operation: Operation, planted: Option<Planted>) -> Vec<Step> {
    let mut steps = operation.steps().to_vec();
    let swapped = match planted {
        Some(Planted::ThawDuringCopy) => [Step::Copy, Step::Thaw],
        Some(Planted::CommitBeforeDownload) => [Step::Download, Step::Commit],
        Some(Planted::UploadWithoutMount) => [Step::Upload, Step::ReleaseMount],
        Some(Planted::StageBeforeRecord) => [Step::RecordMount, Step::Stage],
        _ => return steps,
    };
    if let [Some(first), Some(second)] = swapped.map(|wanted| steps.iter().position(|step| *step == wanted)) {
        let moved = steps.remove(second);
        steps.insert(first, moved);
    }
    steps
}

fn is_done(world: &World, operation: Operation) -> bool {
    match operation {
        Operation::Provision | Operation::Restore | Operation::Clone | Operation::Snapshot => world.volume.is_some(),
        Operation::BackUpCopy | Operation::BackUpDirectory | Operation::BackUpMount => !world.new_backups.is_empty(),
        Operation::Verify => world.is_downloaded && world.volume.is_none(),
        Operation::Delete => world.volume.is_none(),
        Operation::Publish => world.is_complete && world.is_published,
        Operation::Expand => world.is_size_reported,
        Operation::Unpublish => !world.is_published && !world.is_recorded,
        Operation::Release => !world.is_staged,
        Operation::Send | Operation::Receive | Operation::Rename => unreachable!("`moves` has their model"),
    }
}

/// Repeats the operation as a worker does, and then sweeps.
fn settle(operation: Operation, points: &[Point], planted: Option<Planted>) -> World {
    let (mut world, steps) = (World::before(operation), steps(operation, planted));
    (world.points, world.planted) = (points.to_vec(), planted);
    let mut has_succeeded = false;
    for _ in 0..=points.len() {
        let mut host = Fake { world: &mut world, operation };
        let attempt = async {
            recover(&mut host).await?;
            run(&mut host, &steps).await
        };
        has_succeeded = poll(attempt).is_some_and(|result| result.is_ok());
        world.failing.clear();
        if has_succeeded || world.is_withdrawn {
            break;
        }
    }
    let cannot_mount = operation == Operation::BackUpMount && (world.is_pod_gone || !world.is_published);
    if has_succeeded && !is_done(&world, operation) {
        world.violations.push("success was reported for unfinished work");
    }
    if !(has_succeeded || world.is_withdrawn || world.is_input_deleted || cannot_mount) {
        world.violations.push("the operation never finishes");
    }
    for _ in 0..=points.len() {
        poll(recover(&mut Fake { world: &mut world, operation }));
        world.failing.clear();
    }
    world.check_data();
    world.check_settled();
    world
}

/// Every single interruption of the calls that an undisturbed run makes.
fn points(operation: Operation) -> Vec<Point> {
    let calls = settle(operation, &[], None).calls;
    assert!(operation.steps().iter().all(|step| calls.contains(&Some(*step))), "{operation:?}: {calls:?}");
    let mut points = Vec::new();
    for call in 0..calls.len() {
        for moment in [Moment::Before, Moment::During, Moment::After] {
            points.extend(INTERRUPTIONS.map(|interruption| Point { call, moment, interruption }));
        }
    }
    points
}

#[test]
fn no_interruption_of_any_step_breaks_a_rule() {
    for operation in Operation::ALL {
        for point in points(operation) {
            let world = settle(operation, &[point], None);
            assert!(world.violations.is_empty(), "{operation:?}, {point:?}: {world:#?}");
        }
    }
}

#[test]
fn nor_does_a_second_one_during_the_recovery() {
    for operation in Operation::ALL {
        for first in points(operation).into_iter().filter(|point| point.moment == Moment::During) {
            for call in first.call + 1..settle(operation, &[first], None).calls.len() {
                for (moment, interruption) in [
                    (Moment::Before, Interruption::Kill),
                    (Moment::During, Interruption::Kill),
                    (Moment::Before, Interruption::KeepFailing),
                ] {
                    let second = Point { call, moment, interruption };
                    let world = settle(operation, &[first, second], None);
                    assert!(world.violations.is_empty(), "{operation:?}, {first:?}, {second:?}: {world:#?}");
                }
            }
        }
    }
}

#[test]
fn planted_faults_are_found() {
    for (planted, operation, rule) in [
        (Planted::ThawDuringCopy, Operation::Snapshot, "a broken volume has its name"),
        (Planted::PruneAfterFailure, Operation::BackUpDirectory, "a failed backup displaced another"),
        (Planted::CommitBeforeDownload, Operation::Restore, "a broken volume has its name"),
        (Planted::UploadWithoutMount, Operation::BackUpMount, "mounted on two nodes"),
        (Planted::StageBeforeRecord, Operation::Publish, "a mount is not in the ledger"),
        (Planted::JournalAfterStep, Operation::BackUpDirectory, "the writer is blocked"),
        (Planted::ProcessesSurvive, Operation::Clone, "a broken volume has its name"),
    ] {
        let withdrawal = |first: &Point| Point {
            call: first.call + 1,
            moment: Moment::Before,
            interruption: Interruption::Withdraw,
        };
        let is_found = points(operation).iter().any(|point| {
            let breaks = |points: &[Point]| settle(operation, points, Some(planted)).violations.contains(&rule);
            breaks(&[*point]) || breaks(&[*point, withdrawal(point)])
        });
        assert!(is_found, "{planted:?}");
    }
}

#[test]
fn every_guard_has_a_cleanup_step() {
    for step in Operation::ALL.iter().flat_map(|operation| operation.steps()) {
        assert!(step.takes().is_none_or(|guard| guard.undone_by().is_cleanup()), "{step:?}");
    }
}
