//! The usage that a worker keeps for a week: one line of text for each object and each five minutes.

use objects::problem::ObjectName;
use std::collections::{BTreeMap, BTreeSet};

pub const BUCKET_MS: i64 = 5 * 60_000;
pub const KEPT_MS: i64 = 7 * 86_400_000;
/// A week in steps of half an hour.
pub const POINTS_MAX: u32 = 336;
pub const NODE: &str = "Node";
pub const CLAIM: &str = "PersistentVolumeClaim";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// The average.
    pub cpu_milli: i64,
    /// The peaks, in bytes.
    pub memory: i64,
    pub disk: i64,
}

/// The points of each object, by their start.
pub type Series = BTreeMap<ObjectName, BTreeMap<i64, Usage>>;

/// The measurements of the current five minutes.
#[derive(Clone, Debug, Default)]
pub struct Bucket {
    pub start_ms: i64,
    n_measurements: i64,
    /// Their CPU is the sum of all measurements.
    totals: BTreeMap<ObjectName, Usage>,
    /// The time of each object's last measurement, after `start_ms`.
    last_ms: BTreeMap<ObjectName, i64>,
}

/// Reads lines, and combines those that a query selects into steps.
pub struct Reader<'a> {
    query: Query<'a>,
    totals: Series,
    /// The buckets in which the worker has measured anything, by their step.
    buckets: BTreeMap<i64, BTreeSet<i64>>,
}

/// An empty `namespace` or `name` selects all, and an empty `kind` all workloads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Query<'a> {
    pub namespace: &'a str,
    pub kind: &'a str,
    pub name: &'a str,
    pub since_ms: i64,
    pub step_ms: i64,
}

impl Usage {
    fn accumulate(&mut self, other: Usage) {
        self.cpu_milli = self.cpu_milli.saturating_add(other.cpu_milli);
        self.memory = self.memory.max(other.memory);
        self.disk = self.disk.max(other.disk);
    }

    pub fn plus(self, other: Usage) -> Usage {
        Usage {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory: self.memory.saturating_add(other.memory),
            disk: self.disk.saturating_add(other.disk),
        }
    }

    /// Combines the parts of two nodes. Both can have measured the same claim.
    pub fn merged(self, other: Usage, kind: &str) -> Usage {
        if kind == CLAIM { Usage { disk: self.disk.max(other.disk), ..self } } else { self.plus(other) }
    }
}

/// The shortest step that covers a time with so many points.
pub fn step_ms(span_ms: i64, points_max: u32) -> i64 {
    let n_points = if points_max == 0 { POINTS_MAX } else { points_max.min(POINTS_MAX) };
    let n_buckets = span_ms.clamp(1, KEPT_MS).unsigned_abs().div_ceil(BUCKET_MS as u64 * u64::from(n_points));
    n_buckets as i64 * BUCKET_MS
}

impl Bucket {
    pub fn at(now_ms: i64) -> Bucket {
        Bucket { start_ms: now_ms - now_ms.rem_euclid(BUCKET_MS), ..Bucket::default() }
    }

    pub fn covers(&self, now_ms: i64) -> bool {
        (0..BUCKET_MS).contains(&(now_ms - self.start_ms))
    }

    pub fn add(&mut self, measurement: BTreeMap<ObjectName, Usage>, now_ms: i64) {
        self.n_measurements += 1;
        for (object, usage) in measurement {
            self.last_ms.insert(object.clone(), now_ms - self.start_ms);
            self.totals.entry(object).or_default().accumulate(usage);
        }
    }

    /// Beyond `n_bytes_max`, the namespace that has the most loses some objects.
    pub fn lines(&self, n_bytes_max: u64) -> String {
        let line = |((object, total), last_ms): ((&ObjectName, &Usage), &i64)| {
            let ObjectName { namespace, kind, name } = object;
            let cpu_milli = total.cpu_milli / self.n_measurements;
            let Usage { memory, disk, .. } = total;
            // A line starts with its break, so a line that a crash has cut does not damage the next.
            format!("\n{} {namespace} {kind} {name} {cpu_milli} {memory} {disk} {last_ms} ;", self.start_ms)
        };
        let mut lines = Vec::from_iter(self.totals.iter().zip(self.last_ms.values()).map(line));
        let weights =
            self.totals.keys().zip(&lines).map(|(object, line)| (object.namespace.as_str(), line.len() as u64));
        for position in stdx::excess::of_largest(weights, n_bytes_max) {
            lines[position].clear();
        }
        lines.concat()
    }
}

impl<'a> Reader<'a> {
    pub fn new(query: Query<'a>) -> Reader<'a> {
        Reader { query, totals: Series::new(), buckets: BTreeMap::new() }
    }

    /// Skips an incomplete line.
    pub fn read(&mut self, text: &str) {
        for line in text.lines().filter_map(|line| line.strip_suffix(" ;")) {
            self.read_line(line);
        }
    }

    fn read_line(&mut self, line: &str) -> Option<()> {
        let query = self.query;
        let mut words = line.split(' ');
        let start_ms: i64 = words.next()?.parse().ok()?;
        if start_ms.saturating_add(BUCKET_MS) <= query.since_ms {
            return None;
        }
        let step_start = start_ms - start_ms.rem_euclid(query.step_ms.max(BUCKET_MS));
        let [namespace, kind, name] = [words.next()?, words.next()?, words.next()?];
        if kind == NODE && namespace.is_empty() {
            self.buckets.entry(step_start).or_default().insert(start_ms);
        }
        let is_kind = if query.kind.is_empty() { ![NODE, CLAIM].contains(&kind) } else { kind == query.kind };
        if !is_kind || !["", namespace].contains(&query.namespace) || !["", name].contains(&query.name) {
            return None;
        }
        let mut number = || words.next()?.parse().ok();
        let usage = Usage { cpu_milli: number()?, memory: number()?, disk: number()? };
        // The earlier part of a bucket can be that of another namespace of the same name.
        if start_ms.saturating_add(number().unwrap_or(BUCKET_MS)) < query.since_ms {
            return None;
        }
        let points = self.totals.entry(ObjectName::new(kind, namespace, name)).or_default();
        points.entry(step_start).or_default().accumulate(usage);
        Some(())
    }

    pub fn finish(mut self) -> Series {
        for (step_start, usage) in self.totals.values_mut().flatten() {
            usage.cpu_milli /= self.buckets.get(step_start).map_or(1, |buckets| buckets.len() as i64);
        }
        self.totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web() -> ObjectName {
        ObjectName::new("Deployment", "shop", "web")
    }

    /// Each measurement is the CPU and the memory of `web`, or `None` while it does not run.
    fn lines(number: i64, measurements: &[Option<i64>]) -> String {
        let mut bucket = Bucket::at(number * BUCKET_MS + 7);
        for amount in measurements {
            let own = amount.map(|amount| (web(), Usage { cpu_milli: amount, memory: amount, disk: 0 }));
            bucket.add(
                own.into_iter().chain([(ObjectName::new(NODE, "", "n"), Usage::default())]).collect(),
                number * BUCKET_MS + 7,
            );
        }
        bucket.lines(1_000)
    }

    fn read(text: &str, query: Query) -> Vec<(i64, i64, i64)> {
        let mut reader = Reader::new(query);
        reader.read(text);
        let points = reader.finish().into_values().flatten();
        points.map(|(start_ms, usage)| (start_ms / BUCKET_MS, usage.cpu_milli, usage.memory)).collect()
    }

    #[test]
    fn a_step_has_the_average_of_the_cpu_and_the_peak_of_the_memory() {
        let text = [lines(0, &[Some(10), Some(30)]), lines(1, &[None]), lines(2, &[Some(80), None])].concat();
        assert_eq!(read(&text, Query::default()), [(0, 20, 30), (2, 40, 80)]);
        assert_eq!(read(&text, Query { step_ms: 2 * BUCKET_MS, ..Query::default() }), [(0, 10, 30), (2, 40, 80)]);
        assert_eq!(read(&text, Query { since_ms: BUCKET_MS, ..Query::default() }), [(2, 40, 80)]);
        assert_eq!(read(&text, Query { since_ms: 8, ..Query::default() }), [(2, 40, 80)]);
        assert_eq!(read(&text, Query { namespace: "other", ..Query::default() }), []);
    }

    #[test]
    fn a_line_that_a_crash_has_cut_is_skipped() {
        let first = lines(0, &[Some(12_345)]);
        let text = format!("{}{}", &first[..first.len() - 7], lines(1, &[Some(5)]));
        assert_eq!(read(&text, Query::default()), [(1, 5, 5)]);
    }

    #[test]
    fn long_names_push_out_only_those_of_their_own_namespace() {
        let mut bucket = Bucket::at(0);
        let long = (0..3).map(|number| ObjectName::new("Pod", "noisy", &number.to_string().repeat(200)));
        bucket.add(long.chain([web()]).map(|object| (object, Usage::default())).collect(), 0);
        let text = bucket.lines(500);
        assert!(text.len() <= 500 && text.contains("shop Deployment web"), "{text}");
    }

    #[test]
    fn a_week_fits_the_limit_of_points() {
        assert_eq!([step_ms(1, 0), step_ms(i64::MAX, 0), step_ms(KEPT_MS, 7)], [BUCKET_MS, 6 * BUCKET_MS, 86_400_000]);
    }
}
