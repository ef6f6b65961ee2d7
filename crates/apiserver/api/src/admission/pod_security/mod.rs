//! Pod Security admission: the labels of a namespace select the standard that its pods must meet.
//!
//! Rules: kubernetes.io/docs/concepts/security/pod-security-admission. Every version label means the current standard.

mod standards;

use objects::views::{Object, Pod};
use objects::{FieldErrors, Key, Kind, Status, Value, ValueExt, json, registry};
use standards::{Level, violations};
use state::View;

const PREFIX: &str = "pod-security.kubernetes.io/";
const MODES: [&str; 3] = ["enforce", "warn", "audit"];
/// Existing pods that are checked, and that are named, when a namespace gets a new level.
const CHECKED_MAX: usize = 3_000;
const NAMED_MAX: usize = 10;

fn label<'a>(namespace: &'a Value, name: &str) -> Option<&'a str> {
    namespace.label(&format!("{PREFIX}{name}"))
}

/// What a pod or pod template violates in one mode of a namespace, as `"LEVEL:VERSION": REASONS`.
fn problems(pod: &Value, namespace: &Value, mode: &str) -> Option<String> {
    // An invalid label that an earlier version stored counts as the strictest level.
    let name = label(namespace, mode)?;
    let found = violations(Pod::of(pod), Level::parse(name).unwrap_or(Level::Restricted));
    let version = label(namespace, &format!("{mode}-version")).unwrap_or("latest");
    (!found.is_empty()).then(|| format!("\"{name}:{version}\": {}", found.join(", ")))
}

fn namespace_of(object: Object, view: &View) -> std::sync::Arc<Value> {
    let key = Key::new(registry::NAMESPACE, "", object.namespace());
    view.get(&key).map(|record| record.parsed()).unwrap_or_default()
}

/// The annotations of a pod that select an AppArmor profile.
fn profiles(pod: Pod<'_>) -> impl Iterator<Item = (&str, &str)> {
    let annotations = pod.metadata().annotations().iter();
    annotations.filter(|(key, _)| key.starts_with("container.apparmor.security.beta.kubernetes.io/"))
}

pub(crate) fn enforce(pod: Pod, view: &View) -> Result<(), Status> {
    let Some(problems) = problems(&pod.tree(), &namespace_of(*pod, view), "enforce") else { return Ok(()) };
    let why = format!("violates PodSecurity {problems}");
    Err(Status::forbidden(registry::must(registry::POD), pod.name(), &why))
}

/// Checks a user's write, and returns its warnings. A new pod has passed `enforce` already.
pub(crate) fn review(kind: &Kind, object: &Value, old: Option<&Value>, view: &View) -> Result<Vec<String>, Status> {
    if kind.id == registry::NAMESPACE {
        return review_namespace(kind, Object::of(object), old.unwrap_or(&Value::Null), view);
    }
    let pod = if kind.id == registry::POD { object } else { object.at(kind.template) };
    let is_unchanged = |old: &Value| match kind.id {
        registry::POD => {
            let lists = ["spec.containers", "spec.initContainers", "spec.ephemeralContainers"];
            if lists.iter().all(|list| old.at(list) == object.at(list)) {
                return profiles(Pod::of(old)).eq(profiles(Pod::of(object)));
            }
            // A resize does not change the privileges of a pod.
            let mut resized = old.clone();
            objects::resources::set_sizes(&mut resized, &objects::resources::sizes(object));
            lists.iter().all(|list| resized.at(list) == object.at(list))
                && profiles(Pod::of(old)).eq(profiles(Pod::of(object)))
        }
        _ => old.at(kind.template) == pod,
    };
    if pod.is_null() || old.is_some_and(is_unchanged) {
        return Ok(Vec::new());
    }
    if kind.id == registry::POD && old.is_some() {
        enforce(Pod::of(pod), view)?;
    }
    let namespace = namespace_of(Object::of(object), view);
    let found = problems(pod, &namespace, "enforce").or_else(|| problems(pod, &namespace, "warn"));
    Ok(Vec::from_iter(found.map(|problems| format!("would violate PodSecurity {problems}"))))
}

fn review_namespace(kind: &Kind, namespace: Object, old: &Value, view: &View) -> Result<Vec<String>, Status> {
    let (mut errors, mut warnings) = (FieldErrors::default(), Vec::new());
    let name = namespace.name();
    for (key, value) in namespace.metadata().labels().iter() {
        let text = value;
        let Some(setting) = key.strip_prefix(PREFIX).filter(|_| old.label(key) != Some(text)) else { continue };
        let is_version = text == "latest" || text.strip_prefix("v1.").is_some_and(|minor| minor.parse::<u8>().is_ok());
        let mut invalid = |why: &str| errors.invalid(format!("metadata.labels[{key}]"), &json!(text), why);
        match setting.strip_suffix("-version") {
            mode if !MODES.contains(&mode.unwrap_or(setting)) => invalid("the modes are enforce, warn and audit"),
            Some(_) if !is_version => invalid("must be \"latest\" or \"v1.x\""),
            Some(_) if text != "latest" => warnings.push(format!("{key}: the latest standard is applied, not {text}")),
            None if Level::parse(text).is_none() => invalid("must be one of privileged, baseline, restricted"),
            None if setting == "audit" => warnings.push(format!("{key}: has no effect, because there is no audit log")),
            None if setting == "enforce" => {
                let pods = view.list(registry::POD, name, None).take(CHECKED_MAX);
                let told = pods.filter_map(|pod| Some((pod, problems(&pod.value(), &namespace.tree(), "enforce")?)));
                warnings.extend(told.take(NAMED_MAX).map(|(pod, problems)| {
                    format!("the existing pod {} violates PodSecurity {problems}", pod.key.name)
                }));
            }
            _ => {}
        }
    }
    if errors.is_empty() { Ok(warnings) } else { Err(Status::invalid(kind, name, errors)) }
}
