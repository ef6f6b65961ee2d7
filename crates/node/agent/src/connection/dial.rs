//! Connects to the first of several addresses at which a master responds.
//!
//! The attempts overlap, as in RFC 8305. A worker at another site has addresses that lead nowhere, and waiting for each in
//! turn would take longer than its node's timeout.

use super::masters::{Connection, Masters};
use crate::Options;
use futures::FutureExt;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// The head start of each address before the next.
const STAGGER: Duration = Duration::from_millis(250);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// For a connection, and again for the hello on it.
pub(super) const OPEN_MAX: Duration = Duration::from_secs(4);

pub(super) struct Dialed {
    pub(super) address: String,
    pub(super) connection: Box<dyn Connection>,
    /// Its source is the node's address. See `source`.
    pub(super) is_bound: bool,
}

/// Runs `work` on the session's thread, where the tasks of a connection that it opens then run as well.
pub(super) async fn on_session_thread<T: Send + 'static>(
    options: &Options,
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let thread = options.session_thread.clone().unwrap_or_else(Handle::current);
    AbortOnDropHandle::new(thread.spawn(work)).await.map_err(|_| Status::unavailable("the worker is stopping"))?
}

pub(super) fn timed_out() -> Status {
    Status::deadline_exceeded(format!("no response within {} s", OPEN_MAX.as_secs()))
}

async fn try_until_timeout(masters: &dyn Masters, address: String, delay: Duration) -> Result<Dialed, Status> {
    if !delay.is_zero() {
        sleep(delay).await;
    }
    let (deadline, mut last_error) = (Instant::now() + OPEN_MAX, timed_out());
    while Instant::now() < deadline {
        match timeout_at(deadline, masters.connect(&address, None)).await {
            Ok(Ok(connection)) => return Ok(Dialed { address, connection, is_bound: false }),
            Ok(Err(error)) => last_error = error,
            Err(_) => break,
        }
        sleep(RETRY_AFTER).await;
    }
    Err(Status::new(last_error.code(), format!("{address}: {}", last_error.message())))
}

pub(super) async fn first(masters: &dyn Masters, addresses: Vec<String>) -> Result<Dialed, Status> {
    if addresses.is_empty() {
        return Err(Status::unavailable("no master is configured"));
    }
    let attempts = (0..).zip(addresses).map(|(n, address)| try_until_timeout(masters, address, STAGGER * n).boxed());
    futures::future::select_ok(attempts).await.map(|(dialed, _)| dialed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Incoming;
    use protos::dispatch as pb;
    use tokio::sync::mpsc;

    /// An address is the number of milliseconds from which it accepts connections. `silent` never responds.
    struct Fake(Instant);

    #[async_trait::async_trait]
    impl Connection for Fake {
        async fn session(self: Box<Self>, _: mpsc::Receiver<pb::FromWorker>) -> Result<Incoming<pb::ToWorker>, Status> {
            Err(Status::unimplemented(""))
        }
    }

    #[async_trait::async_trait]
    impl Masters for Fake {
        async fn connect(&self, address: &str, _: Option<std::net::IpAddr>) -> Result<Box<dyn Connection>, Status> {
            match address.parse() {
                Ok(ms) if self.0.elapsed() >= Duration::from_millis(ms) => Ok(Box::new(Fake(self.0))),
                Ok(_) => Err(Status::unavailable("refused")),
                Err(_) => std::future::pending().await,
            }
        }

        async fn stream(&self, _: &str, _: mpsc::Receiver<pb::Frame>) -> Result<Incoming<pb::Frame>, Status> {
            Err(Status::unimplemented(""))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_addresses_delay_neither_the_next_one_nor_a_retry() {
        for (addresses, expected, ms) in [
            ("0 1", "0", 0),
            ("silent silent silent silent 0", "0", 1_000),
            ("400 silent silent silent silent", "400", 500),
            ("9000", "9000: refused", 4_000),
        ] {
            let masters = Fake(Instant::now());
            let result = first(&masters, addresses.split(' ').map(String::from).collect()).await;
            let found = result.map_or_else(|error| error.message().into(), |dialed| dialed.address);
            assert_eq!((found.as_str(), masters.0.elapsed().as_millis()), (expected, ms));
        }
    }
}
