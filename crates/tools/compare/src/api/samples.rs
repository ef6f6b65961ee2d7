//! Reads the valid objects of `samples/`, from which the generators start.

use super::resource::{Resource, Update};
use crate::case::merged;
use anyhow::{Context, Result};
use objects::{Value, ValueExt, json, registry};
use serde::Deserialize;
use serde::de::DeserializeOwned;

const FILES: [&str; 7] = ["core", "workloads", "network", "storage", "access", "extension", "ignored"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Samples {
    api_version: String,
    kind: String,
    /// The path of the pod template, to whose spec each patch of `pod-spec.yaml` is applied.
    template: Option<String>,
    minimal: Value,
    /// Merge patches for `minimal`. The first gives the full object.
    #[serde(default)]
    variants: Vec<Value>,
    #[serde(default)]
    statuses: Vec<Status>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Status {
    /// The object for which the status is valid, unless that is the minimal one.
    variant: Option<usize>,
    status: Value,
}

fn read<T: DeserializeOwned>(name: &str) -> Result<Vec<T>> {
    let path = format!("samples/{name}.yaml");
    serde_saphyr::from_str(&crate::read_data(&path)?).context(path)
}

/// Every resource of Kubernetes that Balsa serves, with its samples.
pub(super) fn load() -> Result<Vec<Resource>> {
    let shared = registry::served().filter(|served| !served.kind.is_of_balsa());
    let mut resources = Vec::from_iter(shared.map(Resource::built_in));
    let pod_specs = read("pod-spec")?;
    for file in FILES {
        for samples in read::<Samples>(file)? {
            let resource =
                resources.iter_mut().find(|one| one.api_version == samples.api_version && one.kind == samples.kind);
            fill(resource.with_context(|| format!("{} is not served", samples.kind))?, samples, &pod_specs);
        }
    }
    Ok(resources)
}

fn fill(resource: &mut Resource, mut samples: Samples, pod_specs: &[Value]) {
    let head = json!({"apiVersion": samples.api_version, "kind": samples.kind, "metadata": {"name": "${ns}"}});
    let minimal = merged(head, &samples.minimal);
    if let Some(template) = samples.template {
        for spec in pod_specs {
            let mut patch = json!({});
            patch.set(&format!("{template}.spec"), spec.clone());
            samples.variants.push(patch);
        }
    }
    resource.objects.push(minimal.clone());
    resource.objects.extend(samples.variants.iter().map(|variant| merged(minimal.clone(), variant)));
    for Status { variant, status } in samples.statuses {
        resource.updates.push(Update {
            object: variant.map_or(0, |i| i + 1),
            subresource: "status",
            pointer: "/status",
            value: status,
        });
    }
    if resource.kind == "Pod" {
        let value = json!([{"name": "e", "image": "i:1", "targetContainerName": "c"}]);
        resource.updates.push(Update {
            object: 0,
            subresource: "ephemeralcontainers",
            pointer: "/spec/ephemeralContainers",
            value,
        });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_kind_that_can_be_created_has_a_sample() {
        for resource in super::load().unwrap() {
            assert_eq!(resource.verbs.contains(&"create"), !resource.objects.is_empty(), "{}", resource.kind);
        }
    }
}
