//! A hostile tenant: a user with the role `edit` in its own namespace, who sends costly and malformed objects.

use crate::span::Millis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The `tenant` section of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Tenant {
    /// All inputs are sent once for each factor, which multiplies their size.
    pub sizes: Vec<usize>,
    /// An image with a shell, `seq` and `xargs`, for the tenant's pods.
    pub image: String,
    /// The limit for the peak memory of a master, above its memory at the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_growth_megabytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crowd: Option<Crowd>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edge: Option<Edge>,
}

/// A tenant that loads the ingress proxy and the certificate orders, and the limits for its effect on others.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Edge {
    /// For another namespace's requests, logins, new routes and certificates, beyond their time without the tenant.
    pub delay: Millis,
    /// For each master, worker and edge process.
    pub growth_megabytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EdgeObserved {
    /// By activity: its longest time with the tenant, less its longest time without.
    pub delay_ms: BTreeMap<String, u64>,
    /// By process.
    pub growth_megabytes: BTreeMap<String, u64>,
}

impl Edge {
    fn violations(&self, observed: &EdgeObserved) -> Vec<String> {
        let (mut found, Edge { delay: Millis(delay_max), growth_megabytes: growth_max }) = (Vec::new(), self);
        for (activity, ms) in observed.delay_ms.iter().filter(|(_, ms)| *ms > delay_max) {
            found.push(format!(
                "tenant.edge.delay: {activity} took {ms} ms longer, which exceeds the limit of {delay_max} ms"
            ));
        }
        for (process, growth) in observed.growth_megabytes.iter().filter(|(_, growth)| *growth > growth_max) {
            found.push(format!(
                "tenant.edge.growthMegabytes: {process} grew by {growth} MB, which exceeds the limit of {growth_max}"
            ));
        }
        found
    }
}

/// Several tenants that send expensive workloads at the same time, and the limits for their effect on others.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Crowd {
    pub namespaces: usize,
    /// From scaling another namespace's Deployment to the binding of its pod, at the 99th percentile.
    pub bound_within: Millis,
    /// From killing a worker to the taint of its Node.
    pub tainted_within: Millis,
    /// For each master and worker, above its memory once the tenants' ConfigMaps are stored.
    pub growth_megabytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CrowdObserved {
    /// In ascending order.
    pub bound_ms: Vec<u64>,
    pub tainted_ms: u64,
    /// By member.
    pub growth_megabytes: BTreeMap<String, u64>,
}

const NAMESPACES_MAX: usize = 20;

impl Crowd {
    fn violations(&self, observed: &CrowdObserved) -> Vec<String> {
        let bound_ms = stdx::percentile(&observed.bound_ms, 99).unwrap_or(0);
        let mut found = Vec::new();
        for (field, ms, limit) in [
            ("boundWithin", bound_ms, self.bound_within.0),
            ("taintedWithin", observed.tainted_ms, self.tainted_within.0),
        ] {
            if ms > limit {
                found.push(format!("tenant.crowd.{field}: it took {ms} ms, which exceeds the limit of {limit} ms"));
            }
        }
        let limit = self.growth_megabytes;
        for (member, growth) in observed.growth_megabytes.iter().filter(|(_, growth)| **growth > limit) {
            found.push(format!(
                "tenant.crowd.growthMegabytes: {member} grew by {growth} MB, which exceeds the limit of {limit}"
            ));
        }
        found
    }
}

/// An input of ten times the usual size is 30 MiB.
const SIZE_MAX: usize = 10;

/// What a run with a tenant observed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Observed {
    /// One line for each request, with its result.
    pub requests: Vec<String>,
    /// By master. Empty unless the cluster is a development cluster.
    pub growth_megabytes: BTreeMap<String, u64>,
    /// The pods of other namespaces that were deleted or restarted.
    pub disturbed: Vec<String>,
    /// Why the tenant could not send all its inputs.
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crowd: Option<CrowdObserved>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edge: Option<EdgeObserved>,
}

impl Tenant {
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.sizes.is_empty() || self.sizes.iter().any(|size| !(1..=SIZE_MAX).contains(size)) {
            return Err(format!("tenant.sizes: specify at least one factor, each from 1 to {SIZE_MAX}"));
        }
        if self.crowd.as_ref().is_some_and(|crowd| !(1..=NAMESPACES_MAX).contains(&crowd.namespaces)) {
            return Err(format!("tenant.crowd.namespaces: specify a number from 1 to {NAMESPACES_MAX}"));
        }
        Ok(())
    }

    pub(crate) fn violations(&self, observed: &Observed) -> Vec<String> {
        let mut found =
            Vec::from_iter(observed.disturbed.iter().map(|pod| format!("tenant: pod {pod} was evicted or restarted")));
        let limit = self.master_growth_megabytes.unwrap_or(u64::MAX);
        for (master, growth) in observed.growth_megabytes.iter().filter(|(_, growth)| **growth > limit) {
            found.push(format!(
                "tenant.masterGrowthMegabytes: {master} grew by {growth} MB, which exceeds the limit of {limit}"
            ));
        }
        found.extend(self.crowd.iter().zip(&observed.crowd).flat_map(|(crowd, observed)| crowd.violations(observed)));
        found.extend(self.edge.iter().zip(&observed.edge).flat_map(|(edge, observed)| edge.violations(observed)));
        found
    }

    /// Why the run proves nothing about the tenant, if it does not.
    pub(crate) fn doubt(&self, observed: Option<&Observed>) -> Option<String> {
        match observed {
            None => Some("the tenant sent nothing".into()),
            Some(Observed { error: Some(error), .. }) => Some(format!("the tenant did not finish: {error}")),
            Some(observed) if self.master_growth_megabytes.is_some() && observed.growth_megabytes.is_empty() => {
                Some("tenant.masterGrowthMegabytes: memory is measured only in a development cluster".into())
            }
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_is_held_to_each_of_its_limits() {
        let crowd =
            Crowd { namespaces: 5, bound_within: Millis(1_000), tainted_within: Millis(5_000), growth_megabytes: 200 };
        let observed = |extra: u64| CrowdObserved {
            bound_ms: vec![5, 1_000 + extra],
            tainted_ms: 5_000 + extra,
            growth_megabytes: [("w".into(), 200 + extra)].into(),
        };
        assert_eq!([0, 1].map(|extra| crowd.violations(&observed(extra)).len()), [0, 3]);
    }

    #[test]
    fn growth_past_the_limit_and_disturbed_pods_are_violations() {
        let tenant =
            Tenant { sizes: vec![1], image: "i".into(), master_growth_megabytes: Some(200), crowd: None, edge: None };
        assert!(tenant.doubt(Some(&Observed::default())).unwrap().contains("development cluster"));
        let growth_megabytes = [("m1".into(), 200), ("m2".into(), 201)].into();
        let observed = Observed { growth_megabytes, disturbed: vec!["n/p".into()], ..Observed::default() };
        let expected = [
            "tenant: pod n/p was evicted or restarted",
            "tenant.masterGrowthMegabytes: m2 grew by 201 MB, which exceeds the limit of 200",
        ];
        assert_eq!(tenant.violations(&observed), expected);
        assert_eq!(tenant.doubt(Some(&observed)), None);
    }

    #[test]
    fn the_edge_is_held_to_each_of_its_limits() {
        let edge = Edge { delay: Millis(1_000), growth_megabytes: 200 };
        let observed = |extra: u64| EdgeObserved {
            delay_ms: [("logins".into(), 1_000 + extra)].into(),
            growth_megabytes: [("w".into(), 200 + extra)].into(),
        };
        assert_eq!([0, 1].map(|extra| edge.violations(&observed(extra)).len()), [0, 2]);
    }
}
