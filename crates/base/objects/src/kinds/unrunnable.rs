//! Valid pod fields that no worker implements, and that cannot be ignored safely.
//!
//! As in a Kubernetes cluster whose nodes lack a feature, the object is stored and the pod stays Pending. The client
//! receives a warning, and the pod an event.

use super::security::APP_ARMOR;
use super::volume::SOURCES;
use crate::strategy::Objects;
use crate::views::{Pod, SecurityContext};

/// Lists the unimplemented fields of a pod or pod template, each as `FIELD: REASON`.
pub fn fields(pod: Pod) -> Vec<String> {
    const PROFILE: &str = "Localhost AppArmor profiles are not supported; use RuntimeDefault or Unconfined";
    let mut found = Vec::new();
    for (key, profile) in pod.metadata().annotations().iter() {
        if key.starts_with(APP_ARMOR) && profile.starts_with("localhost/") {
            found.push(format!("metadata.annotations[{key}]: {PROFILE}"));
        }
    }
    for (path, _) in contexts(pod).filter(|(_, context)| context.app_armor_profile().type_() == "Localhost") {
        found.push(format!("{path}.appArmorProfile: {PROFILE}"));
    }
    for (i, volume) in pod.spec().volumes().iter().enumerate() {
        for (field, source) in volume.members() {
            if field != "name" && source.is_set() && !SOURCES.contains(&field) {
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
pub fn withheld(pod: Pod, objects: &dyn Objects) -> Vec<String> {
    if pod.status().start_time().is_some() || pod.metadata().deletion_timestamp().is_some() {
        return Vec::new();
    }
    let lacking = crate::features::lacking(pod, objects).into_iter();
    let node = pod.spec().node_name();
    fields(pod).into_iter().chain(lacking.map(|feature| format!("node {node} does not support {feature}"))).collect()
}

/// The security contexts of a pod and of its containers, with their paths.
pub(crate) fn contexts(pod: Pod<'_>) -> impl Iterator<Item = (String, SecurityContext<'_>)> {
    let spec = pod.spec();
    let lists = [
        ("initContainers", spec.init_containers()),
        ("containers", spec.containers()),
        ("ephemeralContainers", spec.ephemeral_containers()),
    ];
    let of_containers = lists.into_iter().flat_map(|(list, containers)| {
        let contexts =
            containers.iter().map(|one| one.security_context()).enumerate().filter(|(_, context)| context.is_set());
        contexts.map(move |(i, context)| (format!("spec.{list}[{i}].securityContext"), context))
    });
    [("spec.securityContext".into(), spec.security_context())].into_iter().chain(of_containers)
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
            assert!(matches!(&fields(Pod::of(&pod))[..], [only] if only.starts_with(field)), "{pod}");
        }
    }
}
