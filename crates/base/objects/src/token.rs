//! What masters and workers share about service account tokens.

use crate::views::{Container, Pod, ServiceAccountTokenProjection};
use crate::{FieldErrors, Key, Value, ValueExt, registry};

pub const DEFAULT_S: i64 = 3_600;
/// The lifetime that the default volume asks for. As in Kubernetes, it marks a token that is extended.
pub const OF_DEFAULT_VOLUME_S: i64 = 3_607;
const EXTENDED_S: i64 = 365 * 86_400;
/// The volume that admission adds to pods: its name's prefix, and where it is mounted.
pub const VOLUME_PREFIX: &str = "kube-api-access-";
pub const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The kind under which a token is sent to a worker with its pod.
pub const ASSIGNED_KIND: &str = "TokenRequest";
pub const SECRET_TYPE: &str = "kubernetes.io/service-account-token";
const LISTS: [&str; 2] = ["spec.initContainers", "spec.containers"];
pub const SIGNING_SECRET: &str = "balsa-token-key";

/// The Secret with the signing key and the issuer. Without it no token is issued or accepted.
pub fn signing_secret() -> Key {
    Key::new(registry::SECRET, "kube-system", SIGNING_SECRET)
}

/// The same for two `serviceAccountToken` sources that can share a token.
pub fn assigned_name(source: &Value) -> String {
    let source = ServiceAccountTokenProjection::of(source);
    format!("{}/{}", Value::from(source.expiration_seconds()), source.audience())
}

/// The lifetime of a token that is bound to a pod. Old clients read the default token only once.
pub fn lifetime_in_pod_s(asked_s: i64, is_for_api: bool) -> i64 {
    if asked_s == OF_DEFAULT_VOLUME_S && is_for_api { EXTENDED_S } else { asked_s }
}

pub fn validate_lifetime(source: &Value, path: &str, errors: &mut FieldErrors) {
    if source.at("expirationSeconds").as_i64().is_some_and(|seconds| !(600..=1 << 32).contains(&seconds)) {
        errors.invalid(
            format!("{path}.expirationSeconds"),
            source.at("expirationSeconds"),
            "must be between 10 minutes and 2^32 seconds",
        );
    }
}

pub fn volume_of(pod: &Value) -> Option<&Value> {
    pod.items("spec.volumes").iter().find(|volume| volume.text("name").starts_with(VOLUME_PREFIX))
}

fn has_mount(container: Container) -> bool {
    container.volume_mounts().iter().any(|mount| mount.mount_path() == MOUNT_PATH)
}

/// Mounts the volume into each `wanted` container that has nothing at the path, and adds it to the pod if it is used.
pub fn mount_everywhere(pod: &mut Value, volume: &Value, wanted: impl Fn(&Value) -> bool) {
    let (mount, mut is_used) =
        (crate::json!({"name": volume["name"], "mountPath": MOUNT_PATH, "readOnly": true}), false);
    for list in LISTS {
        for container in crate::kinds::items_mut(pod, list)
            .filter(|container| !has_mount(Container::of(container)) && wanted(container))
        {
            Container::edit(container).volume_mounts().push(mount.clone());
            is_used = true;
        }
    }
    if is_used && volume_of(pod).is_none() {
        Pod::edit(pod).spec().volumes().push(volume.clone());
    }
}

/// A client that writes a pod as its manifest has it does not remove the volume that admission added.
pub(crate) fn keep_volume(pod: &mut Value, old: &Value) {
    let had_it = |container: &Value| {
        LISTS
            .iter()
            .flat_map(|list| old.items(list))
            .any(|earlier| earlier["name"] == container["name"] && has_mount(Container::of(earlier)))
    };
    volume_of(old).inspect(|volume| mount_everywhere(pod, volume, had_it));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_token_is_extended() {
        let cases = [(3_607, true), (3_607, false), (3_600, true)];
        assert_eq!(cases.map(|(asked, is_for_api)| lifetime_in_pod_s(asked, is_for_api)), [EXTENDED_S, 3_607, 3_600]);
    }
}
