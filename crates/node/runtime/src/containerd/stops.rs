//! Limits how many containers are being signalled at once. Namespaces take turns.
//!
//! A shim reports each exit to every command that it is running. With hundreds of commands, it falls behind until all
//! calls time out, and their retries keep it there.

use fairness::Turns;
use std::time::Duration;

const AT_ONCE: usize = 16;
/// A slower call gives up its turn, so that a shim that hangs does not delay other pods.
const KILL_TURN: Duration = Duration::from_secs(5);
/// A call with a grace period then only waits for the container.
const SIGNAL_TURN: Duration = Duration::from_millis(500);

pub(super) struct Stops(Turns);

impl Default for Stops {
    fn default() -> Stops {
        Stops(Turns::new(AT_ONCE, AT_ONCE))
    }
}

impl Stops {
    /// `call` must start its timeout when it is first polled.
    pub(super) async fn in_turn<T>(&self, namespace: &str, grace: Duration, call: impl Future<Output = T>) -> T {
        let turn = self.0.take(namespace).await;
        let mut call = std::pin::pin!(call);
        let turn_max = if grace.is_zero() { KILL_TURN } else { SIGNAL_TURN };
        if let Ok(result) = tokio::time::timeout(turn_max, &mut call).await {
            return result;
        }
        drop(turn);
        call.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    /// When the last of three batches of calls starts, if each call takes `call_time`.
    async fn last_start(grace: Duration, call_time: Duration) -> Duration {
        let (stops, begin) = (Stops::default(), Instant::now());
        let call = async || {
            let started = begin.elapsed();
            sleep(call_time).await;
            started
        };
        let calls = (0..3 * AT_ONCE).map(|_| stops.in_turn("n", grace, call()));
        futures::future::join_all(calls).await.into_iter().max().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn calls_take_turns_but_a_slow_one_makes_way() {
        let (second, minute) = (Duration::from_secs(1), Duration::from_secs(60));
        assert_eq!(last_start(Duration::ZERO, second).await, 2 * second);
        assert_eq!(last_start(Duration::ZERO, minute).await, 2 * KILL_TURN);
        assert_eq!(last_start(minute, minute).await, 2 * SIGNAL_TURN);
    }
}
