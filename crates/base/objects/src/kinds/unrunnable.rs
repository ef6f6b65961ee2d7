//! Valid pod fields that no worker implements, and that cannot be ignored safely.
//!
//! As in a Kubernetes cluster whose nodes lack a feature, the object is stored and the pod stays Pending. The client
//! receives a warning, and the pod an event.

use super::security::APP_ARMOR;
use super::volume::SOURCES;
use crate::{Value, ValueExt};

/// Lists the unimplemented fields of a pod or pod template, each as `FIELD: REASON`.
pub fn fields(pod: &Value) -> Vec<String> {
    const PROFILE: &str = "Localhost AppArmor profiles are not supported; use RuntimeDefault or Unconfined";
    let mut found = Vec::new();
    if pod.at("spec.hostUsers") == false {
        found.push("spec.hostUsers: user namespaces are not supported; omit the field".to_string());
    }
    if !pod.text("spec.runtimeClassName").is_empty() {
        found.push("spec.runtimeClassName: workers have only their default runtime; omit the field".to_string());
    }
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

/// Whether the pod must be kept from its worker. A pod that an older version has started keeps running.
pub fn is_withheld(pod: &Value) -> bool {
    pod.at("status.startTime").is_null() && pod.at("metadata.deletionTimestamp").is_null() && !fields(pod).is_empty()
}

/// The security contexts of a pod and of its containers, with their paths.
pub(super) fn contexts(pod: &Value) -> impl Iterator<Item = (String, &Value)> {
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
    fn a_pod_with_an_unimplemented_field_is_withheld_until_it_is_deleted() {
        let profile = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "p"}});
        for (spec, field) in [
            (json!({"hostUsers": false}), "spec.hostUsers:"),
            (json!({"runtimeClassName": "gvisor"}), "spec.runtimeClassName:"),
            (
                json!({"containers": [{"securityContext": profile}]}),
                "spec.containers[0].securityContext.appArmorProfile:",
            ),
            (
                json!({"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "cinder": {}}]}),
                "spec.volumes[1].cinder:",
            ),
        ] {
            let mut pod = json!({"spec": spec});
            assert!(matches!(&fields(&pod)[..], [only] if only.starts_with(field)), "{pod}");
            assert!(is_withheld(&pod));
            pod.set("metadata.deletionTimestamp", "2026-01-01T00:00:00Z");
            assert!(!is_withheld(&pod));
        }
        assert!(!is_withheld(&json!({"spec": {"hostUsers": true}})));
        assert!(!is_withheld(&json!({"spec": {"hostUsers": false}, "status": {"startTime": "2026-01-01T00:00:00Z"}})));
    }
}
