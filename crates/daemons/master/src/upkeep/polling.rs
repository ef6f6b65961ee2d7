//! Repeats the requests of autoscalers to a metrics source. Namespaces take turns, so slow queries delay only their own.

use fairness::Turns;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CALLS_MAX: usize = 32;
const NAMESPACE_CALLS_MAX: usize = 16;

/// At each interval, starts those requests of `needed` that are not under way. It maps each to its namespace.
pub(crate) async fn repeat<R: Ord + Clone, F: Future<Output = ()>>(
    interval: Duration,
    needed: impl Fn() -> BTreeMap<R, String>,
    call: impl Fn(R) -> F,
) {
    let (turns, call) = (&Turns::new(CALLS_MAX, NAMESPACE_CALLS_MAX), &call);
    let current = &parking_lot::Mutex::new(BTreeMap::new());
    let (mut calls, mut under_way) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let requests = needed();
        current.lock().clone_from(&requests);
        for (request, namespace) in requests {
            if under_way.insert(request.clone()) {
                calls.push(async move {
                    let _turn = turns.take(&namespace).await;
                    let is_needed = current.lock().contains_key(&request);
                    if is_needed {
                        call(request.clone()).await;
                    }
                    request
                });
            }
        }
        let mut next_round = std::pin::pin!(tokio::time::sleep(interval));
        loop {
            tokio::select! {
                biased;
                Some(request) = calls.next() => drop(under_way.remove(&request)),
                () = &mut next_round => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn slow_queries_do_not_delay_another_namespace() {
        let (n_quick, second) = (Cell::new(0), Duration::from_secs(1));
        let needed = || (0..=200).map(|number| (number, if number == 200 { "quick" } else { "slow" }.into())).collect();
        let call = async |number| {
            if number == 200 { n_quick.set(n_quick.get() + 1) } else { tokio::time::sleep(5 * second).await }
        };
        tokio::time::timeout(10 * second + second / 2, repeat(second, needed, call)).await.unwrap_err();
        assert_eq!(n_quick.get(), 11);
    }
}
