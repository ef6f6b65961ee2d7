//! Writes the values of `matchLabelKeys` and `mismatchLabelKeys` into the selectors next to them, so that the
//! scheduler needs to know only selectors.

use crate::request::too_many;
use objects::budget::{Budget, Exhausted};
use objects::views::{Pod, PodAffinityTerm};
use objects::{Status, Value, ValueExt, json};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(crate) fn merge(pod: &mut Value) -> Result<(), Status> {
    let spec = Pod::of(pod).spec();
    if !spec.affinity().is_set() && spec.topology_spread_constraints().is_empty() {
        return Ok(());
    }
    let (labels, mut budget) = (Pod::of(pod).metadata().labels().to_value(), Budget::default());
    // Each list, and the pointer from one of its items to the term.
    let mut lists = vec![("/spec/topologySpreadConstraints".to_string(), "")];
    for family in ["podAffinity", "podAntiAffinity"] {
        lists.push((format!("/spec/affinity/{family}/{REQUIRED}"), ""));
        lists.push((format!("/spec/affinity/{family}/{PREFERRED}"), "/podAffinityTerm"));
    }
    for (list, inner) in lists {
        let items = pod.pointer_mut(&list).and_then(Value::as_array_mut).into_iter().flatten();
        for (i, item) in items.enumerate() {
            let Some(term) = item.pointer_mut(inner) else { continue };
            let path = || format!("{}[{i}]{inner}.matchLabelKeys", &list[1..]).replace('/', ".");
            merge_term(term, &labels, &mut budget).map_err(|_| too_many(path()))?;
        }
    }
    Ok(())
}

fn merge_term(term: &mut Value, labels: &Value, budget: &mut Budget) -> Result<(), Exhausted> {
    let mut added = Vec::new();
    for (list, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in term.items(list).iter().filter_map(Value::as_str) {
            let Some(value) = labels.get(key) else { continue };
            let expression = json!({"key": key, "operator": operator, "values": [value]});
            budget.spend_on_copy(&expression)?;
            added.push(expression);
        }
    }
    if !added.is_empty() {
        let mut expressions = PodAffinityTerm::of(term).label_selector().match_expressions().to_vec();
        expressions.append(&mut added);
        PodAffinityTerm::edit(term).label_selector().match_expressions().set(expressions);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_cannot_multiply_a_label_past_the_budget() {
        let pod = |n_keys: usize| {
            let constraint = json!({"labelSelector": {}, "matchLabelKeys": vec!["k"; n_keys]});
            json!({"metadata": {"labels": {"k": "v".repeat(1 << 20)}}, "spec": {"topologySpreadConstraints": [constraint]}})
        };
        let mut small = pod(2);
        merge(&mut small).unwrap();
        assert_eq!(small.items("spec.topologySpreadConstraints")[0].items("labelSelector.matchExpressions").len(), 2);
        let status = merge(&mut pod(100_000)).unwrap_err();
        assert!(status.message.starts_with("spec.topologySpreadConstraints[0].matchLabelKeys: Too many"), "{status}");
    }
}
