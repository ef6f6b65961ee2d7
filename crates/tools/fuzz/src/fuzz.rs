//! Runs a generator over seeds, and reports each distinct panic with its first seed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Once;
use std::time::{Duration, Instant};
use stdx::contain::{self, Unit};

thread_local! {
    /// The description of the input that this thread is working on.
    static INPUT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// The first report for each source location that panicked, in any thread.
static FOUND: parking_lot::Mutex<BTreeMap<String, String>> = parking_lot::Mutex::new(BTreeMap::new());

/// A step that takes longer is printed. Time never fails a test.
const SLOW: Duration = Duration::from_millis(700);

/// Runs one step. A panic is recorded, also if a boundary inside the step contains it.
pub(crate) fn attempt<T>(describe: impl Fn() -> String, step: impl FnOnce() -> T) -> Option<T> {
    let (started, n_found) = (Instant::now(), FOUND.lock().len());
    let result = contain::run(Unit::Task, step).ok();
    let with_seed = || format!("{}: {:.1500}", INPUT.with_borrow(String::clone), describe());
    if FOUND.lock().len() > n_found {
        println!("panic in {}", with_seed());
    }
    if started.elapsed() > SLOW {
        println!("slow ({:.1?}) in {:.200}", started.elapsed(), with_seed());
    }
    result
}

fn run(name: &str, fixed: Range<u64>, generate: fn(u64)) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        contain::enable(|_, _| {}, String::new());
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !contain::is_inside() {
                return print(info);
            }
            let (place, input) =
                (info.location().map(ToString::to_string).unwrap_or_default(), INPUT.with_borrow(String::clone));
            FOUND
                .lock()
                .entry(place)
                .or_insert_with(|| format!("{input}: {:.200}", info.payload_as_str().unwrap_or("")));
        }));
    });
    let variable = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("it is a number"));
    let (seeds, time) = match (variable("BALSA_FUZZ_SEED"), variable("BALSA_FUZZ_SECONDS")) {
        (Some(seed), _) => (seed..seed + 1, Duration::MAX),
        (None, Some(seconds)) => (testkit::seed()..u64::MAX, Duration::from_secs(seconds)),
        (None, None) => (fixed, Duration::MAX),
    };
    let (started, mut n_run) = (Instant::now(), 0);
    for seed in seeds {
        if started.elapsed() > time {
            break;
        }
        INPUT.set(format!("{name}, seed {seed}"));
        generate(seed);
        n_run += 1;
    }
    println!("{name}: {n_run} seeds in {:.0?}", started.elapsed());
    let found: Vec<String> = FOUND.lock().iter().map(|(place, report)| format!("{place}: {report}")).collect();
    assert!(found.is_empty(), "panics:\n{}", found.join("\n"));
}

#[test]
fn odd_objects_cause_no_panic() {
    run("objects", 0..1, crate::world::run);
}

/// Part of the long tier, because a seed takes many seconds without optimization.
#[test]
fn more_odd_objects_cause_no_panic() {
    run("objects", 1..12, crate::world::run);
}

#[test]
fn odd_expressions_cause_no_panic() {
    run("expressions", 0..300, crate::expressions::run);
}
