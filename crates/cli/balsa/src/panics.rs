//! The panic hook: a panic outside a boundary of `stdx::contain` aborts the process.

use stdx::contain::{self, Panic, Unit};

/// `UNIT:NAME` pairs for which a boundary's work panics on purpose. It is only for tests.
const PLANTED: &str = "BALSA_DEV_PANICS";

fn report(unit: Unit, panic: &Panic) {
    telemetry::metrics::CONTAINED_PANICS.with_label_values(&[unit.name()]).inc();
    tracing::error!(unit = unit.name(), why = panic.message, "contained a panic");
}

pub(crate) fn install_hook() {
    contain::enable(report, std::env::var(PLANTED).unwrap_or_default());
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if contain::is_inside() {
            // A backtrace takes up to a second, and a user may be able to repeat the panic.
            return tracing::error!(location = info.location().map(tracing::field::display), "panicked");
        }
        // A half-done change to Raft or the disk is worse than a restart.
        print(info);
        std::process::abort();
    }));
}
