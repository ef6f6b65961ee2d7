//! Runs the parts of a test on a limited number of threads.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Attempts every part, at most `n_threads` at a time, and returns the failures. The parts start in their order.
pub(crate) fn failures<T: Sync>(
    parts: &[T],
    n_threads: usize,
    attempt: impl Fn(&T) -> Option<String> + Sync,
) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let work = || -> Vec<String> {
        std::iter::from_fn(|| parts.get(next.fetch_add(1, Ordering::Relaxed))).filter_map(&attempt).collect()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..n_threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("an attempt returns its failure")).collect()
    })
}

#[test]
fn each_failure_is_returned_once() {
    let attempt = |n: &u8| (n % 2 == 1).then(|| n.to_string());
    let mut found = failures(&[1, 2, 3, 4, 5, 6, 7], 3, attempt);
    found.sort();
    assert_eq!(found, ["1", "3", "5", "7"]);
    assert_eq!(failures(&[5, 2, 3, 1], 1, attempt), ["5", "3", "1"]);
}
