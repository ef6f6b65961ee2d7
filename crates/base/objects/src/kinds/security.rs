//! Security contexts of pods and containers: identities, and how the runtime is to fence them in.
//!
//! Rules: kubernetes.io/docs/tasks/configure-pod-container/security-context.

use super::volume::descending_path;
use crate::validate::{in_range, one_of};
use crate::{FieldErrors, Value, ValueExt};

const IDS: (i64, i64) = (0, i32::MAX as i64);

fn ids(context: &Value, path: &str, errors: &mut FieldErrors) {
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        in_range(context, path, field, IDS, errors);
    }
    for (i, group) in context.items("supplementalGroups").iter().enumerate() {
        if group.as_i64().is_some_and(|id| !(IDS.0..=IDS.1).contains(&id)) {
            let why = format!("must be between {} and {}, inclusive", IDS.0, IDS.1);
            errors.invalid(format!("{path}.supplementalGroups[{i}]"), group, &why);
        }
    }
}

/// A profile of seccomp or AppArmor; `what` as messages call it.
fn profile(context: &Value, path: &str, (field, what): (&str, &str), errors: &mut FieldErrors) {
    let profile = context.at(field);
    if profile.is_null() {
        return;
    }
    let path = format!("{path}.{field}");
    let at = format!("{path}.localhostProfile");
    match (profile.text("type"), profile.text("localhostProfile")) {
        ("", _) => errors.required(format!("{path}.type"), &format!("type is required when {field} is set")),
        ("Localhost", "") => errors.required(at, &format!("must be set when {what} type is Localhost")),
        ("Localhost", _) => descending_path(profile, &path, "localhostProfile", errors),
        (_, "") => one_of(profile, &path, "type", &["Localhost", "RuntimeDefault", "Unconfined"], errors),
        _ => {
            one_of(profile, &path, "type", &["Localhost", "RuntimeDefault", "Unconfined"], errors);
            let why = format!("can only be set when {what} type is Localhost");
            errors.invalid(at, profile.at("localhostProfile"), &why);
        }
    }
}

/// What contexts of pods and of containers have in common.
fn common(context: &Value, path: &str, errors: &mut FieldErrors) {
    ids(context, path, errors);
    profile(context, path, ("seccompProfile", "seccomp"), errors);
    profile(context, path, ("appArmorProfile", "AppArmor"), errors);
}

/// `spec.securityContext`.
pub(super) fn of_pod(context: &Value, path: &str, errors: &mut FieldErrors) {
    common(context, path, errors);
    one_of(context, path, "fsGroupChangePolicy", &["Always", "OnRootMismatch"], errors);
    one_of(context, path, "seLinuxChangePolicy", &["MountOption", "Recursive"], errors);
    one_of(context, path, "supplementalGroupsPolicy", &["Merge", "Strict"], errors);
}

/// `securityContext` of a container.
pub(super) fn of_container(context: &Value, path: &str, errors: &mut FieldErrors) {
    common(context, path, errors);
    one_of(context, path, "procMount", &["Default", "Unmasked"], errors);
    if context.at("allowPrivilegeEscalation") == false && context.at("privileged") == true {
        let why = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
        errors.invalid(path, context, why);
    }
}

/// The prefix of the annotations that select a container's AppArmor profile. The field `appArmorProfile` replaces them.
pub const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The annotations support the same profiles as the field.
pub(super) fn app_armor_annotations(metadata: &Value, path: &str, errors: &mut FieldErrors) {
    const SUPPORTED: [&str; 3] = ["runtime/default", "unconfined", "localhost/NAME"];
    for (key, profile) in metadata.at("annotations").as_object().into_iter().flatten() {
        let is_local = profile.as_str().is_some_and(|name| name.starts_with("localhost/"));
        if key.starts_with(APP_ARMOR) && *profile != "" && !is_local && !SUPPORTED.iter().any(|name| profile == name) {
            errors.unsupported(format!("{path}.annotations[{key}]"), profile, &SUPPORTED);
        }
    }
}
