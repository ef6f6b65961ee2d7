//! The boundary that keeps a panic within one unit of work.
//!
//! Raft replicates an object that triggers a bug to every master, so a panic must not end the process. Code outside a
//! boundary, such as `apply`, Raft and the disk, still aborts.
//!
//! Boundaries catch nothing until the binary calls `enable`. Tests and the simulator therefore fail on any panic.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::task::Poll;

/// The kinds of work that have a boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// An API request, or a stream that it opened.
    Request,
    /// The compilation of a CEL expression, or a call into its library.
    Expression,
    /// One key of one controller.
    Reconcile,
    /// The scheduler's model.
    Schedule,
    /// One pod on a worker.
    Pod,
    /// One Service, policy or route in a network plan.
    Network,
    /// A connection to the ingress proxy, or a DNS query.
    Connection,
    /// A background task.
    Task,
}

impl Unit {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Unit::Request => "request",
            Unit::Expression => "expression",
            Unit::Reconcile => "reconcile",
            Unit::Schedule => "schedule",
            Unit::Pod => "pod",
            Unit::Network => "network",
            Unit::Connection => "connection",
            Unit::Task => "task",
        }
    }
}

/// A panic that a boundary caught.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panic {
    /// The start of the panic's message.
    pub message: String,
}

impl std::fmt::Display for Panic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "internal error, please report it as a bug: {}", self.message)
    }
}

/// A panic's message can quote a whole object.
const MESSAGE_CHARS_MAX: usize = 300;

struct Settings {
    report: fn(Unit, &Panic),
    planted: String,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

thread_local! {
    /// The number of boundaries around the code that runs on this thread.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
}

/// Makes boundaries catch panics, and pass each one to `report`. `planted` lists the `UNIT:NAME` pairs, separated by
/// commas, for which `panic_if_planted` panics.
pub fn enable(report: fn(Unit, &Panic), planted: String) {
    SETTINGS.get_or_init(|| Settings { report, planted });
}

/// Whether a panic on this thread would be caught. The panic hook aborts the process if not.
pub fn is_inside() -> bool {
    DEPTH.get() > 0
}

/// Runs `work` inside a boundary. After an error, the caller must discard whatever `work` could have changed.
pub fn run<T>(unit: Unit, work: impl FnOnce() -> T) -> Result<T, Panic> {
    let Some(settings) = SETTINGS.get() else { return Ok(work()) };
    DEPTH.set(DEPTH.get() + 1);
    let result = catch_unwind(AssertUnwindSafe(work));
    DEPTH.set(DEPTH.get() - 1);
    result.map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
        let panic = Panic { message: text.unwrap_or("unknown panic").chars().take(MESSAGE_CHARS_MAX).collect() };
        (settings.report)(unit, &panic);
        panic
    })
}

/// Polls `work` inside a boundary. Tasks that it spawns need their own.
pub async fn future<T>(unit: Unit, work: impl Future<Output = T>) -> Result<T, Panic> {
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|context| match run(unit, || work.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// Panics if a test of the boundaries has asked for that.
pub fn panic_if_planted(unit: Unit, name: &str) {
    let Some(settings) = SETTINGS.get() else { return };
    let is_planted = settings.planted.split(',').any(|pair| pair.split_once(':') == Some((unit.name(), name)));
    assert!(!is_planted, "planted panic for {name}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    #[test]
    fn a_panic_ends_only_the_innermost_unit() {
        enable(|_, _| {}, "pod:bad,request:worse".into());
        let outer = run(Unit::Task, || {
            let planted = run(Unit::Pod, || panic_if_planted(Unit::Pod, "bad"));
            let other = run(Unit::Pod, || panic_if_planted(Unit::Pod, "worse"));
            (planted, other, is_inside())
        });
        assert_eq!(outer, Ok((Err(Panic { message: "planted panic for bad".into() }), Ok(()), true)));
        assert!(!is_inside());

        let polled = std::pin::pin!(future(Unit::Request, async { panic_if_planted(Unit::Request, "worse") }));
        assert!(matches!(polled.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_))));
    }
}
