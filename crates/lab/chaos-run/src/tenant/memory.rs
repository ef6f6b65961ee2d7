//! Measures the memory of the members that run on this host.

pub(super) use crate::memory::read;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// The edge process that a worker has started.
pub(super) fn edge_of(worker: i32) -> Option<i32> {
    let threads = std::fs::read_dir(format!("/proc/{worker}/task")).ok()?.flatten();
    let children =
        String::from_iter(threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok()));
    let is_edge =
        |id: &i32| std::fs::read(format!("/proc/{id}/cmdline")).is_ok_and(|line| line.starts_with(b"balsa\0edge\0"));
    children.split_whitespace().filter_map(|id| id.parse().ok()).find(is_edge)
}

/// The result of `work`, and the peak growth of each process meanwhile, in megabytes.
pub(super) async fn growth_during<T>(
    processes: &BTreeMap<String, i32>,
    work: impl Future<Output = T>,
) -> (T, BTreeMap<String, u64>) {
    let resident = || processes.values().map(|id| read(*id, "VmRSS:").unwrap_or(0));
    let before = Vec::from_iter(resident());
    let peaks = Mutex::new(before.clone());
    let sampling = async {
        loop {
            tokio::time::sleep(SAMPLE_EVERY).await;
            peaks.lock().iter_mut().zip(resident()).for_each(|(peak, now)| *peak = now.max(*peak));
        }
    };
    let result = tokio::select! {
        result = work => result,
        result = sampling => result,
    };
    let growths = peaks.into_inner().into_iter().zip(before).map(|(peak, before)| (peak - before) / 1_000_000);
    (result, processes.keys().cloned().zip(growths).collect())
}
