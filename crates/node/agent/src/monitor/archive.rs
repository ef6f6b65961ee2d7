//! Keeps a week of usage in one file for each day, and serves it for `Observe.History`.

use super::{State, Workloads};
use crate::connection::frames::{Failed, STDOUT};
use crate::tasks::off_thread;
use fairness::Slots;
use metering::Report;
use metering::archive::{BUCKET_MS, Bucket, CLAIM, KEPT_MS, NODE, Query, Reader, Usage};
use objects::problem::ObjectName;
use prost::Message;
use protos::dispatch::Frame;
use protos::observe as pb;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use tokio::sync::mpsc;

/// In the data directory.
const DIRECTORY: &str = "usage-history";
const DAY_MS: i64 = 86_400_000;
/// Of all days together. 100 objects need about 15 MB.
const BYTES_MAX: u64 = 64 << 20;
/// A week of these fills `BYTES_MAX`. With names of the usual length, they are about 400 objects.
const BUCKET_BYTES_MAX: u64 = BYTES_MAX / (KEPT_MS / BUCKET_MS) as u64;
/// Each reads the whole history. One namespace can have half of them.
const QUERIES_MAX: usize = 8;

/// Each file with the start of its day, the newest first.
fn days(data: &Path) -> io::Result<Vec<(i64, PathBuf)>> {
    let entries = match std::fs::read_dir(data.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut days = Vec::new();
    for entry in entries {
        let entry = entry?;
        let number = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
        days.extend(number.map(|number| (i64::from(number) * DAY_MS, entry.path())));
    }
    days.sort_unstable_by(|a, b| b.cmp(a));
    Ok(days)
}

fn append(data: &Path, bucket: &Bucket) -> io::Result<()> {
    let directory = data.join(DIRECTORY);
    if !directory.try_exists()? {
        // Not `create_dir_all`: a data directory that has vanished must not return.
        std::fs::create_dir(&directory)?;
    }
    let path = directory.join(bucket.start_ms.div_euclid(DAY_MS).to_string());
    std::fs::File::options()
        .create(true)
        .append(true)
        .open(path)?
        .write_all(bucket.lines(BUCKET_BYTES_MAX).as_bytes())?;
    let mut n_bytes = 0;
    for (position, (start_ms, path)) in days(data)?.into_iter().enumerate() {
        n_bytes += path.metadata()?.len();
        if (bucket.start_ms - start_ms).abs() > KEPT_MS + DAY_MS || (n_bytes > BYTES_MAX && position > 0) {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Removes all but today's file, for a disk that is full. Returns whether there were others. This blocks.
pub(crate) fn shed(data: &Path) -> bool {
    days(data).unwrap_or_default().into_iter().skip(1).filter(|(_, path)| std::fs::remove_file(path).is_ok()).count()
        > 0
}

fn measurement(state: &State, workloads: &Workloads, report: &Report) -> BTreeMap<ObjectName, Usage> {
    let usage =
        |amount: metering::Amount, disk| Usage { cpu_milli: amount.cpu_nano / 1_000_000, memory: amount.memory, disk };
    let node = usage(report.node, report.disk.map_or(0, |disk| disk.used));
    let mut all = BTreeMap::from([(ObjectName::new(NODE, "", &state.options.node.name), node)]);
    let storage = state.storage.lock();
    for (uid, containers) in &report.pods {
        let Some(workload) = workloads.get(uid) else { continue };
        let sum = all.entry(workload.clone()).or_default();
        *sum = sum.plus(usage(containers.values().copied().sum(), storage.written.get(uid).copied().unwrap_or(0)));
    }
    for claim in &report.claims {
        all.insert(
            ObjectName::new(CLAIM, &claim.namespace, &claim.name),
            Usage { disk: claim.space.used, ..Usage::default() },
        );
    }
    all
}

pub(super) async fn record(state: &State, workloads: &Workloads, report: &Report) {
    let now_ms = state.options.now().0;
    let measurement = measurement(state, workloads, report);
    let ended = {
        let mut bucket = state.bucket.lock();
        let ended = (!bucket.covers(now_ms)).then(|| std::mem::replace(&mut *bucket, Bucket::at(now_ms)));
        bucket.add(measurement, now_ms);
        ended.filter(|ended| ended.start_ms > 0)
    };
    let data = state.options.dir.clone();
    if let Some(ended) = ended {
        // A slow disk must not delay the reports.
        drop(off_thread(move || {
            if let Err(error) = append(&data, &ended) {
                tracing::warn!(%error, "cannot save the usage history");
            }
        }));
    }
}

fn read(data: &Path, current: &Bucket, query: Query) -> io::Result<metering::archive::Series> {
    let mut reader = Reader::new(query);
    for (_, path) in days(data)?.into_iter().filter(|(start_ms, _)| start_ms + DAY_MS > query.since_ms) {
        reader.read(&String::from_utf8_lossy(&std::fs::read(path)?));
    }
    reader.read(&current.lines(BUCKET_BYTES_MAX));
    Ok(reader.finish())
}

/// Sends a frame for each series, and then an empty one.
pub(crate) async fn serve(
    state: &Arc<State>,
    asked: pb::HistoryRequest,
    step_ms: i64,
    out: &mpsc::Sender<Frame>,
) -> Result<(), Failed> {
    static QUERIES: LazyLock<Slots<String>> = LazyLock::new(|| Slots::new(QUERIES_MAX, 1));
    let slot = QUERIES.try_take(asked.namespace.clone()).ok_or((503, "the node is busy; try again".to_string()))?;
    let own = state.clone();
    let reading = move || {
        let current = own.bucket.lock().clone();
        let since_ms = asked.since_ms.max(own.options.now().0 - KEPT_MS);
        let query = Query { namespace: &asked.namespace, kind: &asked.kind, name: &asked.name, since_ms, step_ms };
        (read(&own.options.dir, &current, query), slot).0
    };
    let all = tokio::task::spawn_blocking(reading).await.map_err(io::Error::from).flatten();
    let all = all.map_err(|error| (500, format!("cannot read the usage history: {error}")))?;
    let point = |(time_ms, Usage { cpu_milli, memory, disk })| pb::UsagePoint {
        time_ms,
        cpu_milli,
        memory_bytes: memory,
        disk_bytes: disk,
    };
    let messages = all.into_iter().map(|(ObjectName { namespace, kind, name }, points)| pb::Series {
        namespace,
        kind,
        name,
        points: points.into_iter().map(point).collect(),
    });
    for series in messages.chain([pb::Series::default()]) {
        drop(out.send(Frame { channel: STDOUT, data: series.encode_length_delimited_to_vec().into() }).await);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_stays_and_a_full_disk_keeps_only_today() {
        let data = tempfile::tempdir().unwrap();
        for day in 100..=110 {
            let mut bucket = Bucket::at(day * DAY_MS);
            bucket.add(
                [(ObjectName::new("Job", "n", "j"), Usage { memory: day, ..Usage::default() })].into(),
                bucket.start_ms,
            );
            append(data.path(), &bucket).unwrap();
        }
        let kept = || {
            let series = read(data.path(), &Bucket::default(), Query::default()).unwrap();
            Vec::from_iter(series.into_values().flatten().map(|(_, usage)| usage.memory))
        };
        assert_eq!(kept(), Vec::from_iter(102..=110));
        assert!(shed(data.path()) && !shed(data.path()));
        assert_eq!(kept(), [110]);
    }
}
