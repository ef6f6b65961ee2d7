//! Scores: which of the fitting nodes is best? Kubernetes' plugins and default weights; each plugin
//! gives every node 0..=100.
//!
//! Rules: kubernetes.io/docs/reference/scheduling/config and …/concepts/scheduling-eviction.

use crate::{Case, NodeInfo, affinity, resources, spread};

/// Gives each of the nodes its points.
type Score = fn(&Case, &[&NodeInfo]) -> Vec<i64>;

/// In the order of `scheduling::PLUGINS`.
const SCORES: [Score; 7] =
    [taints, node_affinity, resources::allocated, spread::score, affinity::score, resources::balanced, images];

/// What each plugin gives each node, unweighted.
pub(crate) fn table(case: &Case, nodes: &[&NodeInfo]) -> Vec<Vec<i64>> {
    SCORES.iter().map(|score| score(case, nodes)).collect()
}

/// Stretches raw values to 0..=100; `reverse` makes the smallest the best.
fn normalize(raw: &[i64], reverse: bool) -> Vec<i64> {
    let max = raw.iter().copied().max().unwrap_or(0);
    let scaled = |value: &i64| if max > 0 { 100 * value / max } else { 0 };
    raw.iter().map(scaled).map(|value| if reverse { 100 - value } else { value }).collect()
}

/// TaintToleration: fewer PreferNoSchedule taints that the pod does not tolerate.
fn taints(case: &Case, nodes: &[&NodeInfo]) -> Vec<i64> {
    let disliked = |node: &&NodeInfo| {
        let taints = node.taints.iter().filter(|taint| taint.effect == "PreferNoSchedule");
        taints.filter(|taint| !case.pod.tolerates(taint)).count() as i64
    };
    normalize(&nodes.iter().map(disliked).collect::<Vec<i64>>(), true)
}

/// NodeAffinity: the summed weights of the preferences that the node matches.
fn node_affinity(case: &Case, nodes: &[&NodeInfo]) -> Vec<i64> {
    let weight = |node: &&NodeInfo| -> i64 {
        let matching = case.pod.node_preferences.iter().filter(|(_, term)| term.matches(&node.name, &node.labels));
        matching.map(|(weight, _)| weight).sum()
    };
    normalize(&nodes.iter().map(weight).collect::<Vec<i64>>(), false)
}

/// Images below this size are not worth a preference, and above that (per container) no more of one.
const IMAGE_MIN: i64 = 23 << 20;
const IMAGE_MAX: i64 = 1000 << 20;

/// ImageLocality: bytes of the pod's images that the node holds, each image scaled by the part of
/// all nodes that hold it, so that the one node with an image does not draw every pod.
fn images(case: &Case, nodes: &[&NodeInfo]) -> Vec<i64> {
    let n_nodes = case.model.nodes().count();
    let n_holders = |image: &String| case.model.nodes().filter(|node| node.images.contains_key(image)).count();
    let holders: Vec<usize> = case.pod.images.iter().map(n_holders).collect();
    nodes.iter().map(|node| image_points(node, &case.pod.images, &holders, n_nodes)).collect()
}

/// `holders` has the number of nodes that hold each image.
pub(crate) fn image_points(node: &NodeInfo, images: &[String], holders: &[usize], n_nodes: usize) -> i64 {
    let max = IMAGE_MAX * images.len() as i64;
    let bytes = |(image, n_holders): (&String, &usize)| {
        Some((*node.images.get(image)? as f64 * *n_holders as f64 / n_nodes as f64) as i64)
    };
    let sum: i64 = images.iter().zip(holders).filter_map(bytes).sum();
    100 * (sum.clamp(IMAGE_MIN, max.max(IMAGE_MIN)) - IMAGE_MIN) / (max - IMAGE_MIN).max(1)
}
