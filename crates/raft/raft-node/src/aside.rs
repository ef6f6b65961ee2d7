//! Work that takes long enough to hold others up.

use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, spawn_blocking};

/// What it takes in the simulator: others go on meanwhile.
const SIMULATED: Duration = Duration::from_millis(7);

/// Does `work` on a thread of its own; in place, after a while, under a runtime of one thread, which is the
/// simulator's: what happens beside it could not be replayed.
pub(crate) async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => {
            tokio::time::sleep(SIMULATED).await;
            Ok(work())
        }
        _ => spawn_blocking(work).await,
    }
}
