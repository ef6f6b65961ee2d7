//! What a container is given besides volumes and names: environment variables and identity, from the pod
//! and what it refers to.

use super::env_files::EnvFiles;
use crate::assigned::sources::{Missing, Sources, texts};
use objects::views::EnvVarSource;
use objects::{Quantity, Value, ValueExt};
use runtime::{AppArmor, ContainerSpec};
use std::collections::BTreeMap;
use std::path::Path;

/// Linux passes at most 6 MiB of arguments and variables to a program. References can double a value in each variable.
const BYTES_MAX: usize = 6 << 20;

/// The variables that references can name, with the room that is left for text.
pub(crate) struct Scope {
    values: BTreeMap<String, String>,
    room: usize,
}

impl Scope {
    pub(crate) fn of(env: &[(String, String)]) -> Scope {
        Scope { values: env.iter().cloned().collect(), room: BYTES_MAX }
    }

    fn spend(&mut self, n_bytes: usize) -> Result<(), Missing> {
        let too_large = || format!("the environment or the command is larger than {} MiB", BYTES_MAX >> 20);
        self.room = self.room.checked_sub(n_bytes).ok_or_else(too_large)?;
        Ok(())
    }

    /// `$(NAME)` stands for an earlier variable; `$$(NAME)` for itself.
    pub(crate) fn expand(&mut self, text: &str) -> Result<String, Missing> {
        let (mut out, mut rest) = (String::new(), text);
        // Searching for a missing parenthesis at every `$(` would take quadratic time.
        let n_unclosed = text.len() - text.rfind(')').unwrap_or(0);
        while let Some(at) = rest.find('$') {
            out.push_str(&rest[..at]);
            rest = &rest[at..];
            if let Some(after) = rest.strip_prefix("$$") {
                out.push('$');
                rest = after;
            } else if rest.len() > n_unclosed
                && let Some((name, after)) = rest.strip_prefix("$(").and_then(|inner| inner.split_once(')'))
            {
                let value = self.values.get(name).cloned().unwrap_or_else(|| format!("$({name})"));
                self.spend(value.len())?;
                out.push_str(&value);
                rest = after;
            } else {
                out.push('$');
                rest = &rest[1..];
            }
        }
        Ok(out + rest)
    }
}

/// Replaces each `subPathExpr` of a container's mounts by the `subPath` that it expands to.
pub(crate) fn expand_sub_paths(container: &mut Value, env: &[(String, String)]) -> Result<(), Missing> {
    let mut scope = Scope::of(env);
    for mount in container.get_mut("volumeMounts").and_then(Value::as_array_mut).into_iter().flatten() {
        let expression = mount.text("subPathExpr");
        if expression.is_empty() {
            continue;
        }
        let unescaped = expression.replace("$$", "");
        for (name, _) in unescaped.split("$(").skip(1).filter_map(|rest| rest.split_once(')')) {
            if scope.values.get(name).is_none_or(String::is_empty) {
                return Err(format!("subPathExpr {expression:?}: missing value for {name}"));
            }
        }
        let path = scope.expand(expression)?;
        if path.starts_with('/') || path.split('/').any(|part| part == "..") {
            return Err(format!(
                "subPathExpr {expression:?} expands to {path:?}, which must be relative and must not contain '..'"
            ));
        }
        mount.set("subPath", path);
    }
    Ok(())
}

/// CRI carries the environment as text, so other bytes cannot reach a container unchanged.
fn as_text(variable: &str, value: Vec<u8>) -> Result<String, Missing> {
    String::from_utf8(value).ok().filter(|text| !text.contains('\0')).ok_or_else(|| {
        format!(
            "the value of the environment variable {variable} is not UTF-8 text; mount the Secret as a volume instead"
        )
    })
}

/// The environment of a container: `env`, followed by the container's own variables, which override it. `volumes` is
/// the directory of the pod's volumes. This blocks if a variable comes from a file.
pub(crate) fn variables_after(
    mut env: Vec<(String, String)>,
    sources: &Sources,
    container: &Value,
    volumes: &Path,
) -> Result<Vec<(String, String)>, Missing> {
    let mut scope = Scope::of(&env);
    let mut files = EnvFiles::new(volumes);
    for from in container.items("envFrom") {
        for (field, kind) in [("configMapRef", "ConfigMap"), ("secretRef", "Secret")] {
            let reference = from.at(field);
            if reference.is_null() {
                continue;
            }
            let name = reference.text("name");
            match sources.find(kind, name) {
                Some(object) => {
                    for (key, value) in texts(object) {
                        let variable = format!("{}{key}", from.text("prefix"));
                        let value = as_text(&variable, value)?;
                        scope.spend(variable.len() + value.len() + 2)?;
                        scope.values.insert(variable.clone(), value.clone());
                        env.push((variable, value));
                    }
                }
                None if reference.at("optional") == true => {}
                None => return Err(format!("{} {name:?} not found", kind.to_lowercase())),
            }
        }
    }
    for variable in container.items("env") {
        let name = variable.text("name").to_string();
        let from = variable.at("valueFrom");
        let value = if let Some(kind) = [("configMapKeyRef", "ConfigMap"), ("secretKeyRef", "Secret")]
            .iter()
            .find(|(field, _)| !from.at(field).is_null())
        {
            match sources.key(kind.1, from.at(kind.0))? {
                Some(value) => as_text(&name, value)?,
                None => continue,
            }
        } else if EnvVarSource::of(from).file_key_ref().is_set() {
            let Some(value) = files.value(EnvVarSource::of(from).file_key_ref())? else { continue };
            value
        } else if !from.at("fieldRef").is_null() {
            sources.field(from.text("fieldRef.fieldPath"))
        } else if !from.at("resourceFieldRef").is_null() {
            sources.resource(container, from.at("resourceFieldRef"))
        } else {
            scope.expand(variable.text("value"))?
        };
        if !from.is_null() {
            scope.spend(value.len())?;
        }
        scope.values.insert(name.clone(), value.clone());
        env.push((name, value));
    }
    Ok(env)
}

pub(crate) fn must_not_be_root(pod: &Value, container: &Value) -> bool {
    let said = |at: &Value| at.at("securityContext.runAsNonRoot").as_bool();
    said(container).or(said(pod.at("spec"))).unwrap_or(false)
}

/// Whether an image's user is certainly not root.
pub(crate) fn check_not_root(user: &str) -> Result<(), Missing> {
    match user.parse::<i64>() {
        Ok(0) => Err("container has runAsNonRoot and image will run as root".into()),
        Ok(_) => Ok(()),
        Err(_) => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root"
        )),
    }
}

/// The security context of a container: its own, else the pod's. The node's own seccomp profiles lie below
/// `profiles`.
pub(crate) fn security(pod: &Value, container: &Value, profiles: &Path) -> Result<ContainerSpec, Missing> {
    let (own, shared) = (container.at("securityContext"), pod.at("spec.securityContext"));
    let number = |field: &str| own.at(field).as_i64().or(shared.at(field).as_i64());
    let user = number("runAsUser");
    if must_not_be_root(pod, container) && user == Some(0) {
        return Err("container's runAsUser breaks non-root policy".into());
    }
    let texts =
        |field: &str| own.items(field).iter().filter_map(Value::as_str).map(ToString::to_string).collect::<Vec<_>>();
    let either = |field: &str| if own.at(field).is_null() { shared.at(field) } else { own.at(field) };
    let seccomp = either("seccompProfile");
    let annotated = pod.annotation(&format!("{}{}", objects::kinds::security::APP_ARMOR, container.text("name")));
    let annotated = annotated.filter(|_| own.at("appArmorProfile").is_null());
    let groups = shared.items("supplementalGroups").iter().filter_map(Value::as_i64);
    Ok(ContainerSpec {
        privileged: own.at("privileged") == true,
        run_as_user: user,
        run_as_group: number("runAsGroup"),
        groups: groups.chain(shared.at("fsGroup").as_i64()).collect(),
        add_capabilities: texts("capabilities.add"),
        drop_capabilities: texts("capabilities.drop"),
        no_new_privileges: own.at("allowPrivilegeEscalation") == false,
        seccomp: match seccomp.text("type") {
            "Unconfined" => "unconfined".into(),
            "Localhost" => profiles.join(seccomp.text("localhostProfile")).display().to_string(),
            _ => String::new(),
        },
        app_armor: match annotated.unwrap_or(either("appArmorProfile").text("type")) {
            "Unconfined" | "unconfined" => AppArmor::Unconfined,
            "RuntimeDefault" | "runtime/default" => AppArmor::RuntimeDefault,
            _ => AppArmor::Unsaid,
        },
        has_strict_groups: shared.text("supplementalGroupsPolicy") == "Strict",
        has_unmasked_proc: own.text("procMount") == "Unmasked",
        selinux: selinux(either("seLinuxOptions")),
        read_only_root: own.at("readOnlyRootFilesystem") == true,
        ..ContainerSpec::default()
    })
}

pub(crate) fn selinux(options: &Value) -> Option<runtime::SeLinux> {
    serde::Deserialize::deserialize(options).ok().filter(|label| *label != runtime::SeLinux::default())
}

/// Who goes first when the machine is out of memory, by quality of service.
///
/// Rule: kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction, "Node out of memory".
pub(crate) fn oom_score(pod: &Value, container: &Value, memory_bytes: i64) -> i64 {
    match objects::kinds::pod::qos_class(pod.at("spec")) {
        _ if pod.text("spec.priorityClassName") == "system-node-critical" => -997,
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => {
            let requested =
                |one: &Value| Quantity::parse(one.text("resources.requests.memory")).map_or(0, Quantity::value);
            // The containers share what the pod requests beyond their own requests.
            let all = || objects::resources::containers(pod);
            let spare = all().map(requested).fold(requested(pod.at("spec")), i64::saturating_sub).max(0);
            let request = requested(container).saturating_add(spare / all().count().max(1) as i64);
            let share = request.saturating_mul(1000) / memory_bytes.max(1);
            (1000 - share).clamp(3, 999)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Assignment;
    use serde_json::json;

    #[test]
    fn variables_that_double_each_other_are_rejected() {
        let doubling =
            (1..64).map(|i| objects::json!({"name": format!("V{i}"), "value": format!("$(V{0})$(V{0})", i - 1)}));
        let container = objects::json!({"env": Vec::from_iter(doubling)});
        let assignment = crate::Assignment::default();
        let sources = Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null };
        assert!(
            variables_after(Vec::new(), &sources, &container, Path::new("/none"))
                .unwrap_err()
                .contains("larger than 6 MiB")
        );
    }

    #[test]
    fn out_of_memory_the_unpromised_go_first() {
        let pod = |resources: Value| json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        let score = |pod: &Value| oom_score(pod, &pod.items("spec.containers")[0], 1000);
        assert_eq!(score(&pod(json!({}))), 1000);
        assert_eq!(score(&pod(json!({"requests": {"memory": "250"}}))), 750);
        let both = json!({"cpu": "1", "memory": "250"});
        assert_eq!(score(&pod(json!({"requests": both, "limits": both}))), -997);
    }

    #[test]
    fn a_containers_own_security_goes_before_the_pods() {
        let profile = json!({"type": "Localhost", "localhostProfile": "deny.json"});
        let pod = json!({"spec": {"securityContext": {"runAsUser": 5, "fsGroup": 7, "runAsNonRoot": true,
            "seccompProfile": profile, "appArmorProfile": {"type": "RuntimeDefault"}}}});
        let security = |own: Value| security(&pod, &json!({"securityContext": own}), Path::new("/profiles"));
        let spec = security(json!({"capabilities": {"drop": ["ALL"]}})).unwrap();
        assert_eq!((spec.run_as_user, spec.groups, spec.drop_capabilities), (Some(5), vec![7], vec!["ALL".into()]));
        assert_eq!((spec.seccomp.as_str(), spec.app_armor), ("/profiles/deny.json", AppArmor::RuntimeDefault));
        let spec = security(json!({"appArmorProfile": {"type": "Unconfined"}})).unwrap();
        assert_eq!(spec.app_armor, AppArmor::Unconfined);
        let error = security(json!({"runAsUser": 0})).unwrap_err();
        assert!(error.contains("non-root"), "{error}");
    }

    #[test]
    fn variables_from_everywhere() {
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "labels": {"app": "w"}}, "spec": {}});
        let objects = vec![
            json!({"kind": "ConfigMap", "metadata": {"name": "c"}, "data": {"k": "v"}}),
            json!({"kind": "Secret", "metadata": {"name": "s"}, "data": {"k": "dG9w"}}),
        ];
        let assignment = Assignment { pod, objects, ..Assignment::default() };
        let container = json!({"envFrom": [{"prefix": "C_", "configMapRef": {"name": "c"}}], "env": [
            {"name": "A", "value": "1"}, {"name": "B", "value": "$(A)$$(A)$(Z)"},
            {"name": "S", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
            {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
        ]});
        let sources = Sources { assignment: &assignment, host_ip: "h", pod_ip: "i", allocatable: &Value::Null };
        let env = variables_after(Vec::new(), &sources, &container, Path::new("/none")).unwrap();
        let text: Vec<String> = env.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(text, ["C_k=v", "A=1", "B=1$(A)$(Z)", "S=top", "N=w"]);
        let missing = json!({"env": [{"name": "X", "valueFrom": {"secretKeyRef": {"name": "s", "key": "q"}}}]});
        let error = variables_after(Vec::new(), &sources, &missing, Path::new("/none")).unwrap_err();
        assert_eq!(error, "couldn't find key q in Secret d/s");
    }

    #[test]
    fn a_sub_path_expression_stays_inside_its_volume() {
        let expand = |value: &str| {
            let mut container = json!({"volumeMounts": [{"subPathExpr": "logs/$(POD)"}]});
            let expanded = expand_sub_paths(&mut container, &[("POD".into(), value.into())]);
            expanded.map(|()| container["volumeMounts"][0].text("subPath").to_string())
        };
        assert_eq!(expand("web-0").unwrap(), "logs/web-0");
        assert!(expand("../../etc").unwrap_err().contains("must not contain '..'"));
        assert!(expand("").unwrap_err().contains("missing value for POD"));
    }
}
