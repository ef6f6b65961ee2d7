//! Translates a pod into the specifications that the runtime is given. It does no I/O.

use crate::assigned::assignment::Assignment;
use crate::assigned::paths::log_file;
use crate::assigned::sources::{Missing, Sources};
use crate::network::{names, resolver};
use crate::pod::environment;
use objects::resources::Limits;
use objects::{Value, ValueExt};
use runtime::cgroup_tree::{Qos, Settings};
use runtime::{ContainerSpec, Dns, SandboxSpec};
use std::path::{Path, PathBuf};

/// A start that hangs blocks the shim, with all its pods. An outside volume can hang, and so can a named pipe that the pod
/// has put where the runtime reads /etc/passwd.
fn may_hang(pod: &Value, volume: &Value) -> bool {
    if volume.at("emptyDir").is_object() {
        let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
        let mut mounts = containers.flat_map(|container| container.items("volumeMounts"));
        return mounts.any(|mount| mount.at("name") == volume.at("name") && mount.text("mountPath").contains("etc"));
    }
    !["configMap", "secret", "projected", "downwardAPI"].iter().any(|source| volume.at(source).is_object())
}

pub(crate) fn sandbox(pod: &Value, attempt: u32, log_dir: PathBuf, dns: Dns) -> Result<SandboxSpec, Missing> {
    let privileged = |container: &Value| container.at("securityContext").at("privileged") == true;
    let all = || pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    let sysctl = |item: &Value| (item.text("name").to_string(), item.text("value").to_string());
    Ok(SandboxSpec {
        uid: pod.text("metadata.uid").into(),
        name: pod.text("metadata.name").into(),
        namespace: pod.text("metadata.namespace").into(),
        attempt,
        hostname: names::hostname(pod)?,
        host_network: pod.at("spec.hostNetwork") == true,
        host_pid: pod.at("spec.hostPID") == true,
        host_ipc: pod.at("spec.hostIPC") == true,
        share_pid: pod.at("spec.shareProcessNamespace") == true,
        privileged: all().any(privileged),
        shares_shim: !pod.items("spec.volumes").iter().any(|volume| may_hang(pod, volume)),
        log_dir,
        dns,
        sysctls: pod.items("spec.securityContext.sysctls").iter().map(sysctl).collect(),
        qos: match objects::kinds::pod::qos_class(pod.at("spec")) {
            "Guaranteed" => Qos::Guaranteed,
            "BestEffort" => Qos::BestEffort,
            _ => Qos::Burstable,
        },
        cgroup: Settings { limits: Limits::of_pod(pod), pids: None },
        selinux: environment::selinux(pod.at("spec.securityContext.seLinuxOptions")),
        ..SandboxSpec::default()
    })
}

/// What a container's specification needs to know of the node.
pub(crate) struct Host<'a> {
    pub(crate) seccomp_profiles: &'a Path,
    pub(crate) memory_bytes: i64,
}

/// The specification without its mounts, and without what depends on the image or on other containers.
pub(crate) fn container(
    pod: &Value,
    container: &Value,
    attempt: u32,
    env: Vec<(String, String)>,
    host: &Host,
) -> Result<ContainerSpec, Missing> {
    let (name, mut scope) = (container.text("name"), environment::Scope::of(&env));
    let mut words = |field: &str| -> Result<Vec<String>, Missing> {
        container.items(field).iter().map(|word| scope.expand(word.as_str().unwrap_or(""))).collect()
    };
    Ok(ContainerSpec {
        name: name.into(),
        attempt,
        image: container.text("image").into(),
        command: words("command")?,
        args: words("args")?,
        working_dir: container.text("workingDir").into(),
        log_file: log_file(name, attempt),
        limits: Limits::of_container(pod, container),
        stop_signal: objects::signal::number(container.text("lifecycle.stopSignal")),
        oom_score_adj: environment::oom_score(pod, container, host.memory_bytes),
        tty: container.at("tty") == true,
        stdin: container.at("stdin") == true,
        stdin_once: container.at("stdinOnce") == true,
        env,
        ..environment::security(pod, container, host.seccomp_profiles)?
    })
}

/// The specifications of a pod on an imaginary node, for generated tests. `objects` are those that it refers to.
pub fn rehearse(pod: Value, objects: Vec<Value>) -> Result<(SandboxSpec, Vec<ContainerSpec>), String> {
    let assignment = Assignment { pod, objects, ..Assignment::default() };
    let (pod, allocatable) = (&assignment.pod, objects::json!({"cpu": "2", "memory": "4Gi"}));
    let sources =
        Sources { assignment: &assignment, host_ip: "10.0.0.1", pod_ip: "10.1.0.2", allocatable: &allocatable };
    let host = Host { seccomp_profiles: Path::new("/seccomp"), memory_bytes: 4 << 30 };
    let mut containers = Vec::new();
    for mut one in pod.items("spec.initContainers").iter().chain(pod.items("spec.containers")).cloned() {
        let env = environment::variables_after(Vec::new(), &sources, &one)?;
        environment::expand_sub_paths(&mut one, &env)?;
        containers.push(container(pod, &one, 0, env, &host)?);
    }
    let dns = resolver::dns(pod, &netd::resolv::Resolver::default(), Some([10, 96, 0, 10].into()));
    Ok((sandbox(pod, 0, PathBuf::new(), dns)?, containers))
}

#[cfg(test)]
mod tests {
    use objects::json;

    #[test]
    fn a_pod_with_an_outside_volume_has_its_own_shim() {
        for (source, is_shared) in [("emptyDir", true), ("hostPath", false), ("persistentVolumeClaim", false)] {
            let pod = json!({"metadata": {"name": "p"}, "spec": {"volumes": [{"name": "v", source: {}}]}});
            assert_eq!(super::rehearse(pod, Vec::new()).unwrap().0.shares_shim, is_shared, "{source}");
        }
    }

    #[test]
    fn a_pod_that_can_write_its_passwd_file_has_its_own_shim() {
        for (path, is_shared) in [("/cache", true), ("/etc/passwd", false)] {
            let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": path}]});
            let spec = json!({"containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]});
            let pod = json!({"metadata": {"name": "p"}, "spec": spec});
            assert_eq!(super::rehearse(pod, Vec::new()).unwrap().0.shares_shim, is_shared, "{path}");
        }
    }
}
