//! Repeats an observation of a changing system until it holds.

use std::cell::{Cell, RefCell};
use std::fmt::{Debug, Display};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::time::Duration;

/// Only a failing test waits this long, so it suits the slowest machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

thread_local! {
    static IS_OBSERVING: Cell<bool> = const { Cell::new(false) };
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// What an observation returns. One that returns `()` consists of assertions.
pub trait Observation {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Observation for () {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl Observation for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("the condition is false".into()) }
    }
}

impl<T> Observation for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "nothing was found".into())
    }
}

impl<T, E: Display> Observation for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:#}"))
    }
}

/// Repeats the whole observation until it succeeds, and returns its value. A failed assertion in it counts as an error.
/// After two minutes, this panics with the last error.
///
/// A retry would hide the failure of a safety check, such as for lost data. Return what was seen, and assert afterwards.
#[track_caller]
pub fn eventually<O: Observation>(what: &str, observe: impl FnMut() -> O) -> O::Value {
    match within(TIMEOUT, observe) {
        Ok(value) => value,
        Err(error) => panic!("timed out after {TIMEOUT:?} waiting for {what}: {error}"),
    }
}

/// Prints the text on failure, which `assert!` does not.
#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// Prints the items on failure, which `assert!` does not.
#[track_caller]
pub fn assert_empty(items: impl IntoIterator<Item: Debug>) {
    let items = Vec::from_iter(items);
    assert!(items.is_empty(), "expected nothing, found {items:?}");
}

fn within<O: Observation>(timeout: Duration, mut observe: impl FnMut() -> O) -> Result<O::Value, String> {
    record_panics();
    crate::poll(timeout, PAUSE, || {
        let was_observing = IS_OBSERVING.replace(true);
        let observed = panic::catch_unwind(AssertUnwindSafe(&mut observe));
        IS_OBSERVING.set(was_observing);
        observed.map_err(|_| LAST_PANIC.take())?.into_result()
    })
}

/// Keeps the message of a panic in an observation, instead of printing it.
fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if IS_OBSERVING.get() {
                LAST_PANIC.set(info.to_string());
            } else {
                print(info);
            }
        }));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_assertion_is_repeated_and_the_last_one_is_reported() {
        let mut counts = 1..;
        eventually("two", || assert_eq!(counts.next(), Some(2)));
        let error = within(Duration::ZERO, || assert_eq!(counts.next(), Some(0), "the count")).unwrap_err();
        assert!(error.contains("the count") && error.contains("Some(3)"), "{error}");
    }
}
