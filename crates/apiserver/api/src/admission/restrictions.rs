//! Restrictions that users declare, and that would protect nothing if they were only stored.

use objects::views::{Object, PersistentVolume, Pod, ServiceAccount};
use objects::{FieldErrors, Key, Kind, Status, Value, registry};
use state::View;

const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";
/// Workers apply `ro`. The others change no result.
const MOUNT_OPTIONS: [&str; 7] = ["ro", "rw", "defaults", "noatime", "nodiratime", "relatime", "discard"];

/// The Secrets in a pod's volumes and variables.
fn mounted(pod: Pod<'_>) -> Vec<&str> {
    let (spec, mut names) = (pod.spec(), Vec::new());
    for volume in spec.volumes() {
        names.push(volume.secret().secret_name());
        names.extend(volume.projected().sources().iter().map(|source| source.secret().name()));
    }
    for container in spec.all_containers() {
        names.extend(container.env().iter().map(|variable| variable.value_from().secret_key_ref().name()));
        names.extend(container.env_from().iter().map(|source| source.secret_ref().name()));
    }
    names.retain(|name| !name.is_empty());
    names
}

fn pulling(pod: Pod<'_>) -> Vec<&str> {
    pod.spec().image_pull_secrets().iter().map(|secret| secret.name()).collect()
}

fn check_secrets(pod: &Value, old: Option<&Value>, view: &View) -> Result<(), String> {
    let key = Key::new(registry::SERVICE_ACCOUNT, Pod::of(pod).namespace(), Pod::of(pod).spec().service_account_name());
    let is_true = |text: &str| ["1", "t", "T", "true", "True", "TRUE"].contains(&text);
    let Some(account) = view.get(&key).filter(|account| account.annotation(ENFORCE).is_some_and(is_true)) else {
        return Ok(());
    };
    let account = account.view::<ServiceAccount>();
    let mountable = Vec::from_iter(account.secrets().iter().map(|secret| secret.name()));
    let for_pulls = Vec::from_iter(account.image_pull_secrets().iter().map(|secret| secret.name()));
    for (used, list, listed) in
        [(mounted as fn(Pod) -> Vec<&str>, "secrets", mountable), (pulling, "imagePullSecrets", for_pulls)]
    {
        let allowed = std::collections::BTreeSet::from_iter(
            listed.into_iter().chain(old.map(Pod::of).into_iter().flat_map(used)),
        );
        if let Some(secret) = used(Pod::of(pod)).into_iter().find(|secret| !allowed.contains(secret)) {
            return Err(format!(
                "the service account {} has {ENFORCE}; add the Secret {secret:?} to its {list}",
                key.name
            ));
        }
    }
    Ok(())
}

fn check_mount_options(volume: PersistentVolume, old: Option<PersistentVolume>, errors: &mut FieldErrors) {
    let spec = volume.spec();
    if !spec.local().is_set() && !spec.host_path().is_set() {
        return;
    }
    let is_new = |option: &&str| old.is_none_or(|old| !old.spec().mount_options().contains(option));
    let is_unknown = |option: &&str| option.split(',').any(|part| !MOUNT_OPTIONS.contains(&part));
    if let Some(option) = spec.mount_options().iter().filter(is_unknown).find(is_new) {
        let why = "does not apply to a local or hostPath volume; remove it, and mount the host's directory with it";
        errors.invalid("spec.mountOptions", &option.into(), why);
    }
}

/// What an object already had stays allowed.
pub(crate) fn check(kind: &Kind, object: &Value, old: Option<&Value>, view: &View) -> Result<(), Status> {
    let (name, mut errors) = (Object::of(object).name(), FieldErrors::default());
    if kind.id == registry::POD {
        check_secrets(object, old, view).map_err(|why| Status::forbidden(kind, name, &why))?;
    } else if kind.id == registry::PERSISTENT_VOLUME {
        check_mount_options(PersistentVolume::of(object), old.map(PersistentVolume::of), &mut errors);
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(kind, name, errors)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_new_mount_option_that_would_be_ignored_is_rejected() {
        let volume = |option: &str| json!({"spec": {"local": {"path": "/d"}, "mountOptions": [option]}});
        let is_accepted = |new: &str, old: Option<&str>| {
            check(
                registry::must(registry::PERSISTENT_VOLUME),
                &volume(new),
                old.map(volume).as_ref(),
                &View::new(Default::default()),
            )
            .is_ok()
        };
        assert!(is_accepted("ro,noatime", None) && is_accepted("noexec", Some("noexec")));
        assert!(!is_accepted("noexec", None) && !is_accepted("ro,nosuid", Some("ro")));
    }
}
