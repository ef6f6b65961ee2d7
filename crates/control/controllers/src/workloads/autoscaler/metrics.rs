//! Reads one metric of an autoscaler, and proposes a number of replicas for it.

use super::formula::{self, Pod, Reading, Tolerance};
use crate::Context;
use crate::workloads::replicaset::{is_active, ready_since};
use metering::autoscalers::unsupported;
use metering::{Adapted, History};
use objects::kinds::autoscaler::{amount, source_field, target_field};
use objects::kinds::node::{CAPABILITY_INGRESS, condition, has_capability};
use objects::kinds::pod::is_sidecar;
use objects::resources::PodResources;
use objects::views::{
    self, ContainerStatus, CrossVersionObjectReference, HorizontalPodAutoscaler, MetricSource, MetricSpec, PodPhase,
};
use objects::{Key, Record, Timestamp, Value, ValueExt, json, registry};
use std::sync::Arc;

/// CPU use in this time after a pod's start counts only once the pod is ready.
const INITIALIZATION_MS: i64 = 300_000;

pub(super) struct Subject<'a> {
    pub(super) autoscaler: &'a Value,
    pub(super) pods: Vec<&'a Arc<Record>>,
    pub(super) current: i64,
    pub(super) tolerance: Tolerance,
}

pub(super) struct Proposal {
    pub(super) replicas: i64,
    /// The entry of `status.currentMetrics`.
    pub(super) status: Value,
    /// Why the value may be too low.
    pub(super) gap: Option<String>,
}

/// Why a metric has no value.
#[derive(Debug, PartialEq)]
pub(super) enum Unread {
    /// The first request for it is under way.
    Pending,
    Failed(String),
}

impl From<String> for Unread {
    fn from(why: String) -> Unread {
        Unread::Failed(why)
    }
}

impl From<&str> for Unread {
    fn from(why: &str) -> Unread {
        Unread::Failed(why.into())
    }
}

fn quantity(value: f64) -> String {
    let milli = (value * 1000.0).round() as i64;
    if milli % 1000 == 0 { (milli / 1000).to_string() } else { format!("{milli}m") }
}

pub(super) fn describe(metric: &Value) -> String {
    let source = metric.at(source_field(metric));
    let source = MetricSource::of(source);
    match source.name() {
        "" => format!("metric {}", source.metric().name()),
        name => format!("{name} resource"),
    }
}

/// A pod's reading in cores or bytes, and the request against which it is measured.
fn read(record: &Record, source: MetricSource, history: &History, now: Timestamp) -> (Reading, Option<f64>) {
    let (pod, is_cpu) = (record.value(), source.name() == "cpu");
    let all = views::Pod::of(&pod)
        .spec()
        .containers()
        .iter()
        .chain(views::Pod::of(&pod).spec().init_containers().iter().filter(|init| is_sidecar(&init.tree())));
    let containers: Vec<_> =
        all.filter(|one| ["", one.name()].contains(&source.container().unwrap_or_default())).collect();
    let request =
        PodResources::of(objects::views::Pod::of(&pod)).request_for_utilization(source.name(), source.container());
    let request = request.map(|amount| if is_cpu { amount as f64 / 1000.0 } else { amount as f64 });
    let measured =
        record.header.node_name.as_deref().and_then(|node| history.latest(node, now)).and_then(|(report, at)| {
            let usage = report.pods.get(record.header.uid.as_str()).filter(|_| !containers.is_empty())?;
            let total: metering::Amount = containers
                .iter()
                .map(|one| usage.get(one.name()).copied())
                .collect::<Option<Vec<_>>>()?
                .into_iter()
                .sum();
            Some((
                if is_cpu { total.cpu_nano as f64 / 1e9 } else { total.memory as f64 },
                at.plus_ms(-report.window_ms),
            ))
        });
    let is_new =
        views::Pod::of(&pod).status().start_time().is_none_or(|start| now.since_ms(start).abs() < INITIALIZATION_MS);
    let reading = match measured {
        _ if views::Pod::of(&pod).status().phase() == PodPhase::Pending => Reading::Unready,
        None if is_between_restarts(views::Pod::of(&pod)) => Reading::Unready,
        None => Reading::Missing,
        Some((_, since))
            if is_cpu
                && is_new
                && (!record.header.ready
                    || ready_since(objects::views::Pod::of(&pod)).is_some_and(|ready| ready > since)) =>
        {
            Reading::Unready
        }
        Some((value, _)) => Reading::Value(value),
    };
    (reading, request)
}

/// The usage of a crashed container is not unknown, so it does not block a scale-down.
fn is_between_restarts(pod: views::Pod) -> bool {
    let is_down = |status: ContainerStatus| !status.state().running().is_set();
    let sidecars: Vec<&str> =
        pod.spec().init_containers().iter().filter(|init| is_sidecar(&init.tree())).map(|init| init.name()).collect();
    let of_sidecars = pod.status().init_container_statuses().iter().filter(|status| sidecars.contains(&status.name()));
    pod.status().container_statuses().iter().chain(of_sidecars).any(is_down)
}

fn of_pods(
    subject: &Subject,
    source: MetricSource,
    target: f64,
    read: impl Fn(&Record) -> (Reading, Option<f64>),
) -> Result<Proposal, String> {
    let is_utilization = target_field(&source.target().tree()) == "averageUtilization";
    let (mut pods, mut used, mut requested, mut n_read) = (Vec::new(), 0.0, 0.0, 0.0);
    for record in subject.pods.iter().filter(|pod| is_active(pod)) {
        let (reading, request) = read(record);
        let pod = match request.filter(|request| *request > 0.0) {
            _ if !is_utilization => Pod { reading, target, fallback: target },
            Some(request) => {
                Pod { reading, target: request * target / 100.0, fallback: request * target.max(100.0) / 100.0 }
            }
            None => {
                return Err(format!("missing request for {} in a container of Pod {}", source.name(), record.key.name));
            }
        };
        if let Reading::Value(value) = reading {
            (used, requested, n_read) = (used + value, requested + request.unwrap_or(0.0), n_read + 1.0);
        }
        pods.push(pod);
    }
    if n_read == 0.0 {
        return Err("did not receive metrics for any ready pod".into());
    }
    let average = if source.name() == "memory" { (used / n_read).round() } else { used / n_read };
    let mut status = json!({"averageValue": quantity(average)});
    if is_utilization {
        status["averageUtilization"] = ((100.0 * used / requested) as i64).min(i32::MAX.into()).into();
    }
    let n_missing = pods.iter().filter(|pod| pod.reading == Reading::Missing).count();
    let gap = (n_missing > 0).then(|| format!("{n_missing} of {} pods have no metrics", pods.len()));
    Ok(Proposal { replicas: formula::per_pod(subject.current, &pods, subject.tolerance), status, gap })
}

/// The requests per second for an Ingress or a Service, and a node whose share is unknown.
fn request_rate(
    namespace: &str,
    object: CrossVersionObjectReference,
    history: &History,
    context: &Context,
) -> Result<(f64, Option<String>), String> {
    let (kind, name) = (if object.kind() == "Ingress" { registry::INGRESS } else { registry::SERVICE }, object.name());
    context
        .view
        .get(&Key::new(kind, namespace, name))
        .ok_or_else(|| format!("{} {name:?} not found", object.kind()))?;
    let (mut total, mut gap) = (None, None);
    for node in context.view.list(registry::NODE, "", None) {
        match history.latest(&node.key.name, context.now) {
            Some((report, _)) => {
                let own = report.traffic.iter().filter(|one| {
                    one.namespace == namespace
                        && name == if kind == registry::INGRESS { &one.ingress } else { &one.service }
                });
                *total.get_or_insert(0.0) += own.map(|one| one.per_second).sum::<f64>();
            }
            None if [node.value()]
                .iter()
                .any(|node| condition(node, "Ready") == "True" && has_capability(node, CAPABILITY_INGRESS)) =>
            {
                gap = Some(format!("node {} has not reported its requests", node.key.name));
            }
            None => {}
        }
    }
    Ok((total.ok_or("no worker has reported its requests")?, gap))
}

fn of_one_value(
    subject: &Subject,
    metric: MetricSpec,
    target: f64,
    (history, adapted): (&History, Option<&Adapted>),
    context: &Context,
) -> Result<Proposal, Unread> {
    let source: MetricSource = metric.member(source_field(&metric.tree())).cast();
    let (value, gap) = match metric.type_() {
        _ if let Some(values) = adapted => (values.values().sum(), None),
        "Object" => request_rate(
            HorizontalPodAutoscaler::of(subject.autoscaler).namespace(),
            source.described_object(),
            history,
            context,
        )?,
        _ => {
            let query = metering::promql::query(
                &objects::monitoring::Settings::of(context.view),
                subject.autoscaler,
                &metric.tree(),
            )?;
            (*latest(history.queries.get(&query), context.now)?, None)
        }
    };
    let n_ready = subject.pods.iter().filter(|pod| is_active(pod) && pod.header.ready).count() as i64;
    let (replicas, status) = match target_field(&source.target().tree()) {
        "value" => (
            formula::of_value(subject.current, n_ready, value / target, subject.tolerance),
            json!({"value": quantity(value)}),
        ),
        _ => (
            formula::of_average(subject.current, value / target, subject.tolerance),
            json!({"averageValue": quantity(value / subject.current.max(1) as f64)}),
        ),
    };
    Ok(Proposal { replicas, status, gap })
}

fn latest<T>(response: Option<&(Timestamp, Result<T, String>)>, now: Timestamp) -> Result<&T, Unread> {
    let (at, result) = response.ok_or(Unread::Pending)?;
    if now.since_ms(*at).abs() >= metering::FRESH_MS {
        return Err("it has no recent result".into());
    }
    result.as_ref().map_err(|why| why.as_str().into())
}

fn adapted_reading(pod: &Record, values: &Adapted) -> Reading {
    if pod.header.phase.as_deref() == Some("Pending") {
        return Reading::Unready;
    }
    values.get(pod.key.name.as_str()).map_or(Reading::Missing, |value| Reading::Value(*value))
}

pub(super) fn propose(subject: &Subject, metric: MetricSpec, context: &Context) -> Result<Proposal, Unread> {
    unsupported(subject.autoscaler, &metric.tree()).map_or(Ok(()), Err)?;
    let (field, history) = (source_field(&metric.tree()), context.facts.usage.read());
    let mut source = metric.member(field).to_value();
    let target = MetricSource::of(&source).target();
    let target = amount(&target.member(target_field(&target.tree())).tree()).ok_or("the target has no value")?;
    let request = super::adapter_request(subject.autoscaler, &metric.tree(), context.view).transpose()?;
    let adapted = request.map(|request| latest(history.adapted.get(&request.path), context.now)).transpose()?;
    let proposal = match (metric.type_(), adapted) {
        ("Object" | "External", _) => of_one_value(subject, metric, target, (&history, adapted), context)?,
        (_, Some(values)) => {
            of_pods(subject, MetricSource::of(&source), target, |pod| (adapted_reading(pod, values), None))?
        }
        (_, None) => of_pods(subject, MetricSource::of(&source), target, |pod| {
            read(pod, MetricSource::of(&source), &history, context.now)
        })?,
    };
    MetricSource::edit(&mut source).target().remove();
    source["current"] = proposal.status;
    Ok(Proposal { status: json!({"type": metric.type_(), field: source}), ..proposal })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crashed_sidecar_is_not_a_missing_metric() {
        let pod = |policy: Value| {
            let status = json!({"initContainerStatuses": [{"name": "s", "state": {"waiting": {}}}]});
            json!({"spec": {"initContainers": [{"name": "s", "restartPolicy": policy}]}, "status": status})
        };
        assert!(
            is_between_restarts(objects::views::Pod::of(&pod("Always".into())))
                && !is_between_restarts(objects::views::Pod::of(&pod(Value::Null)))
        );
    }

    #[test]
    fn a_metric_has_not_failed_before_its_first_response() {
        let (old, now) = ((Timestamp(0), Ok(1.0)), Timestamp(metering::FRESH_MS));
        assert_eq!(latest::<f64>(None, now), Err(Unread::Pending));
        assert_eq!(latest(Some(&old), now), Err("it has no recent result".into()));
    }
}
