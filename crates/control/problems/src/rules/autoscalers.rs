//! HorizontalPodAutoscalers that cannot do their work.

use super::{Context, describe};
use crate::finding::{self, Finding, MINUTE_MS, topic};
use objects::problem::Severity;
use objects::views::{HorizontalPodAutoscaler, Workload};
use objects::{Key, Record, registry};

/// A new pod is measured after about 15 s.
const METRIC_HOLD_MS: i64 = MINUTE_MS;

pub(super) fn examine(record: &Record, context: &Context) -> Option<Finding> {
    let autoscaler = record.view::<HorizontalPodAutoscaler>();
    let conditions = autoscaler.status().conditions();
    let about = |reason, predicate, ty: &str| {
        let remedy = format!("Run {}.", describe(&record.key));
        Finding::about(topic::AUTOSCALER, &record.key, reason, predicate)
            .cause(conditions.find(ty).message())
            .remedy(remedy)
    };
    if conditions.is_false("AbleToScale") {
        let finding = about("AutoscalerFailing", "cannot scale its target", "AbleToScale");
        return Some(finding.after_ms(context.hold_for_missing_ms(record)));
    }
    if conditions.is_false("ScalingActive") && conditions.find("ScalingActive").reason() != "ScalingDisabled" {
        let finding = about("MetricsMissing", "cannot read its metrics", "ScalingActive").after_ms(METRIC_HOLD_MS);
        let target = autoscaler.spec().scale_target_ref();
        let key =
            registry::by_kind_name(target.kind()).map(|kind| Key::new(kind.id, &record.key.namespace, target.name()));
        let target = key.and_then(|key| context.view.get(&key));
        let idle = target.filter(|target| {
            let workload = target.view::<Workload>();
            workload.spec().replicas() > Some(0) && workload.status().ready_replicas().unwrap_or(0) == 0
        });
        return Some(match idle {
            Some(target) => finding.only_symptom_of([finding::id_by_kind(&target.key)]),
            None => finding,
        });
    }
    let is_at_limit =
        conditions.is_true("ScalingLimited") && conditions.find("ScalingLimited").reason() == "TooManyReplicas";
    let finding = about("AutoscalerAtLimit", "needs more than its maximum of replicas", "ScalingLimited");
    is_at_limit.then(|| finding.remedy("Raise `maxReplicas`.").severity(Severity::Notice).after_ms(10 * MINUTE_MS))
}
