//! Runs regular expressions. Costly ones leave the proxy's threads, and their namespaces take turns.

use super::call::Failure;
use edge_config::Steps;
use fairness::Turns;
use http::StatusCode;
use std::time::Duration;

/// At most about 1 ms. Typical patterns need a hundredth of their worst case.
pub(super) const INLINE_STEPS_MAX: u64 = 100_000;
/// At most about 0.3 s.
const STEPS_MAX: u64 = 30_000_000;
const THREADS_MAX: usize = 2;
const WAIT_MAX: Duration = Duration::from_secs(10);

const TOO_COSTLY: Failure =
    (StatusCode::URI_TOO_LONG, "the request is too long for the regular expressions of this host\n");
const BUSY: Failure =
    (StatusCode::SERVICE_UNAVAILABLE, "too many requests wait for the regular expressions of this host\n");

pub(super) struct Matcher(Turns);

impl Default for Matcher {
    fn default() -> Matcher {
        Matcher(Turns::new(THREADS_MAX, 1))
    }
}

impl Matcher {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        namespace: &str,
        work: impl Fn(&Steps) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        if let Ok(result) = Steps::run(INLINE_STEPS_MAX, &work) {
            return Ok(result);
        }
        Box::pin(self.run_in_turn(namespace, work)).await
    }

    /// For work that needs more than `INLINE_STEPS_MAX`.
    pub(super) async fn run_in_turn<T: Send + 'static>(
        &self,
        namespace: &str,
        work: impl FnOnce(&Steps) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let turn = tokio::time::timeout(WAIT_MAX, self.0.take(namespace)).await.map_err(|_| BUSY)?;
        let (result, _turn) =
            super::background::run(turn, move || Steps::run(STEPS_MAX, work).ok()).await.ok_or(BUSY)?;
        result.ok_or(TOO_COSTLY)
    }
}
