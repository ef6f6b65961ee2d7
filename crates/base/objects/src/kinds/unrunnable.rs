//! Valid pod fields that no worker implements, and that cannot be ignored safely.
//!
//! As in a Kubernetes cluster whose nodes lack a feature, the object is stored and the pod stays Pending. The client
//! receives a warning, and the pod an event.

use super::security::APP_ARMOR;
use super::volume::SOURCES;
use crate::strategy::Objects;
use crate::{Value, ValueExt};

/// Lists the unimplemented fields of a pod or pod template, each as `FIELD: REASON`.
pub fn fields(pod: &Value) -> Vec<String> {
    const PROFILE: &str = "Localhost AppArmor profiles are not supported; use RuntimeDefault or Unconfined";
    let mut found = Vec::new();
    for (key, profile) in pod.at("metadata.annotations").as_object().into_iter().flatten() {
        if key.starts_with(APP_ARMOR) && profile.as_str().is_some_and(|name| name.starts_with("localhost/")) {
            found.push(format!("metadata.annotations[{key}]: {PROFILE}"));
        }
    }
    for (path, _) in contexts(pod).filter(|(_, context)| context.text("appArmorProfile.type") == "Localhost") {
        found.push(format!("{path}.appArmorProfile: {PROFILE}"));
    }
    for (i, volume) in pod.items("spec.volumes").iter().enumerate() {
        for (field, source) in volume.as_object().into_iter().flatten() {
            if field != "name" && !source.is_null() && !SOURCES.contains(&field.as_str()) {
                let supported = SOURCES.join(", ");
                found.push(format!(
                    "spec.volumes[{i}].{field}: this volume type is not supported; use one of {supported}"
                ));
            }
        }
    }
    found
}

/// Why a bound pod must be kept from its worker; empty if it need not be. A pod that has started keeps running.
pub fn withheld(pod: &Value, objects: &dyn Objects) -> Vec<String> {
    if !pod.at("status.startTime").is_null() || !pod.at("metadata.deletionTimestamp").is_null() {
        return Vec::new();
    }
    let lacking = crate::features::lacking(pod, objects).into_iter();
    let node = pod.text("spec.nodeName");
    fields(pod).into_iter().chain(lacking.map(|feature| format!("node {node} does not support {feature}"))).collect()
}

/// The security contexts of a pod and of its containers, with their paths.
pub(crate) fn contexts(pod: &Value) -> impl Iterator<Item = (String, &Value)> {
    let of_containers = ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(|list| {
        let containers = pod.at("spec").items(list).iter().enumerate();
        containers.filter_map(move |(i, one)| {
            one.get("securityContext").map(|context| (format!("spec.{list}[{i}].securityContext"), context))
        })
    });
    let of_pod = pod.at("spec").get("securityContext").map(|context| ("spec.securityContext".to_string(), context));
    of_pod.into_iter().chain(of_containers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn an_unimplemented_field_is_named() {
        let profile = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "p"}});
        for (spec, field) in [
            (
                json!({"containers": [{"securityContext": profile}]}),
                "spec.containers[0].securityContext.appArmorProfile:",
            ),
            (
                json!({"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "cinder": {}}]}),
                "spec.volumes[1].cinder:",
            ),
        ] {
            let pod = json!({"spec": spec});
            assert!(matches!(&fields(&pod)[..], [only] if only.starts_with(field)), "{pod}");
        }
    }
}
