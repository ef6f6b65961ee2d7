//! Each node's filter result and scores for one pod, by the plain definition.

use crate::{Case, Model, NodeInfo, filter, score};
use objects::Key;
use objects::scheduling::PLUGINS;
use std::cmp::Reverse;

#[derive(Debug, Default, PartialEq)]
pub struct NodeReport {
    pub node: String,
    /// The first filter that rejects the node; empty if it fits.
    pub filter: &'static str,
    pub reasons: Vec<String>,
    /// The weighted points of each plugin.
    pub scores: Vec<(&'static str, i64)>,
    pub total: i64,
}

impl Model {
    /// The nodes that fit, the best first, and then the others. A placed pod is judged as if it had no node.
    pub fn explain(&mut self, key: &Key) -> Option<Vec<NodeReport>> {
        let (pod, news) = (self.pod(key)?, self.news.clone());
        let home = self.node_of(key).map(|slot| self.columns.places[slot].name.clone());
        self.relocate(key, None);
        let (case, profile, mut reports) = (Case::new(self, &pod), self.profile(&pod), Vec::new());
        let mut fitting: Vec<&NodeInfo> = Vec::new();
        for node in self.nodes() {
            match filter::fits(&case, node) {
                Ok(()) => fitting.push(node),
                Err((filter, reasons)) => {
                    reports.push(NodeReport {
                        node: node.name.to_string(),
                        filter,
                        reasons: reasons.iter().map(ToString::to_string).collect(),
                        ..NodeReport::default()
                    });
                }
            }
        }
        let table = score::table(&case, &fitting);
        for (i, node) in fitting.iter().enumerate() {
            let scores: Vec<_> =
                (0..PLUGINS.len()).map(|at| (PLUGINS[at].0, profile.weights[at] * table[at][i])).collect();
            reports.push(NodeReport {
                node: node.name.to_string(),
                total: scores.iter().map(|(_, points)| points).sum(),
                scores,
                ..NodeReport::default()
            });
        }
        let crowding = |node: &str| self.pods_on(node).count() as i64 * if profile.packs { -1 } else { 1 };
        reports.sort_by_cached_key(|report| {
            (report.filter, Reverse(report.total), crowding(&report.node), report.node.clone())
        });
        let slot = home.map(|name| self.columns.slot(&name));
        self.relocate(key, slot);
        self.news = news;
        Some(reports)
    }
}
