//! The annotations with which a pod's requests follow its usage.

use crate::resources::COMPUTE;
use crate::{FieldErrors, Quantity, Value, ValueExt, time};
use std::ops::RangeInclusive;

/// The bounds of each container's requests, such as `cpu=100m..2,memory=64Mi..1Gi`. A resource that is left out keeps its request.
pub const AUTO_RESIZE: &str = "balsa.dev/auto-resize";
/// How long a container is observed before its first resize.
pub const AFTER: &str = "balsa.dev/auto-resize-after";
const AFTER_DEFAULT_MS: i64 = 3_600_000;

#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// CPU is in thousandths of a core, and memory in bytes.
    pub bounds: Vec<(&'static str, RangeInclusive<i64>)>,
    pub after_ms: i64,
}

fn bounds(text: &str) -> Option<Vec<(&'static str, RangeInclusive<i64>)>> {
    let mut all = Vec::new();
    for part in text.split(',') {
        let (name, range) = part.split_once('=')?;
        let resource = COMPUTE.into_iter().find(|known| *known == name.trim())?;
        let amount = |text: &str| {
            let quantity = Quantity::parse(text.trim())?;
            Some(if resource == "cpu" { quantity.milli() } else { quantity.value() })
        };
        let (least, most) = range.split_once("..")?;
        let range = amount(least)?..=amount(most)?;
        if range.is_empty() || *range.start() <= 0 || all.iter().any(|(other, _)| *other == resource) {
            return None;
        }
        all.push((resource, range));
    }
    Some(all)
}

impl Policy {
    /// `None` if the pod has no valid policy.
    pub fn of(pod: &Value) -> Option<Policy> {
        let after_ms = pod.annotation(AFTER).map_or(Some(AFTER_DEFAULT_MS), time::parse_duration_ms)?;
        Some(Policy { bounds: bounds(pod.annotation(AUTO_RESIZE)?)?, after_ms })
    }
}

/// `path` is that of the metadata of a pod or template.
pub fn validate(pod: &Value, path: &str, errors: &mut FieldErrors) {
    let mut invalid =
        |key: &str, text: &str, why: &str| errors.invalid(format!("{path}.annotations[{key}]"), &text.into(), why);
    if let Some(text) = pod.annotation(AUTO_RESIZE).filter(|text| bounds(text).is_none()) {
        invalid(
            AUTO_RESIZE,
            text,
            "must give positive bounds for cpu, memory or both, such as cpu=100m..2,memory=64Mi..1Gi",
        );
    }
    if let Some(text) = pod.annotation(AFTER).filter(|text| time::parse_duration_ms(text).is_none()) {
        invalid(AFTER, text, "must be a duration, such as 30m");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_ordered_positive_and_given_once() {
        assert_eq!(bounds("cpu=0.1..2, memory=1Ki..2Ki"), Some(vec![("cpu", 100..=2_000), ("memory", 1_024..=2_048)]));
        for bad in ["", "true", "cpu=2..1", "cpu=0..1", "cpu=1", "gpu=1..2", "cpu=1..2,cpu=1..2"] {
            assert_eq!(bounds(bad), None, "{bad}");
        }
    }
}
