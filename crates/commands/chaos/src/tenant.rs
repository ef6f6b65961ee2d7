//! A hostile tenant: a user with the role `edit` in its own namespace, who sends costly and malformed objects.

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
}

impl Tenant {
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.sizes.is_empty() || self.sizes.iter().any(|size| !(1..=SIZE_MAX).contains(size)) {
            return Err(format!("tenant.sizes: specify at least one factor, each from 1 to {SIZE_MAX}"));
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
    fn growth_past_the_limit_and_disturbed_pods_are_violations() {
        let tenant = Tenant { sizes: vec![1], image: "i".into(), master_growth_megabytes: Some(200) };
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
}
