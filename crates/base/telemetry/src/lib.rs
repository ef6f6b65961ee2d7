//! A process's own Prometheus metrics and traces.

pub mod metrics;
pub mod trace;

use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use std::collections::BTreeMap;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// The values that are read at the time of a scrape.
#[derive(Default)]
pub struct Scrape(BTreeMap<&'static str, MetricFamily>);

impl Scrape {
    /// A name that ends in `_total` is a counter, and any other is a gauge.
    pub fn add(&mut self, name: &'static str, help: &str, labels: &[(&str, &str)], value: f64) {
        let (mut metric, family) = (Metric::default(), self.0.entry(name).or_default());
        family.set_name(name.into());
        family.set_help(help.into());
        if name.ends_with("_total") {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
            family.set_field_type(MetricType::COUNTER);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
            family.set_field_type(MetricType::GAUGE);
        }
        let pair = |(name, value): &(&str, &str)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).into());
            pair.set_value((*value).into());
            pair
        };
        metric.set_label(labels.iter().map(pair).collect());
        family.mut_metric().push(metric);
    }

    fn add_process(&mut self) -> Option<()> {
        // proc_pid_stat(5). Times are in hundredths of a second on every Linux architecture in use.
        let (stat, status) =
            (std::fs::read_to_string("/proc/self/stat").ok()?, std::fs::read_to_string("/proc/self/status").ok()?);
        let ticks: f64 =
            stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
        let kib: f64 =
            status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.split_whitespace().next()?.parse().ok()?;
        self.add("process_cpu_seconds_total", "User and system CPU time of the process.", &[], ticks / 100.0);
        self.add("process_resident_memory_bytes", "Resident memory of the process.", &[], kib * 1024.0);
        self.add(
            "process_open_fds",
            "Open file descriptors.",
            &[],
            std::fs::read_dir("/proc/self/fd").ok()?.count() as f64,
        );
        Some(())
    }

    /// These values and the process's own metrics, in the text format.
    pub fn text(mut self) -> String {
        self.add_process();
        self.add("balsa_build_info", "The version of Balsa.", &[("version", env!("CARGO_PKG_VERSION"))], 1.0);
        let families: Vec<MetricFamily> = prometheus::gather().into_iter().chain(self.0.into_values()).collect();
        prometheus::TextEncoder::new().encode_to_string(&families).expect("every family has a name and a value")
    }
}

/// The page `/metrics/slis` of a Kubernetes component, given the name and the result of each check.
pub fn health_checks(checks: &[(&str, bool)]) -> String {
    let mut scrape = Scrape::default();
    for (name, passes) in checks {
        let labels = [("name", *name), ("type", "healthz")];
        scrape.add("kubernetes_healthcheck", "Whether a health check passes.", &labels, (*passes).into());
    }
    scrape.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_stay_text() {
        let mut scrape = Scrape::default();
        scrape.add("a_total", "A.", &[("name", "x\"} 1\ny")], 2.0);
        assert!(scrape.text().contains("# TYPE a_total counter\na_total{name=\"x\\\"} 1\\ny\"} 2\n"));
    }
}
