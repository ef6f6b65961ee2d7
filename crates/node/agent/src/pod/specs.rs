//! Translates a pod into the specifications that the runtime is given. It does no I/O.

use crate::assigned::assignment::Assignment;
use crate::assigned::paths::log_file;
use crate::assigned::sources::{Missing, Sources};
use crate::network::{names, resolver};
use crate::pod::environment;
use objects::Value;
use objects::resources::Limits;
use objects::views::{Container, List, Pod, Sysctl, Volume};
use runtime::cgroup_tree::{Qos, Settings};
use runtime::{ContainerSpec, Dns, SandboxSpec};
use std::path::{Path, PathBuf};

/// A start that hangs blocks the shim, with all its pods. An outside volume can hang, and so can a named pipe that the pod
/// has put where the runtime reads /etc/passwd.
fn may_hang(pod: Pod, volume: Volume) -> bool {
    if volume.empty_dir().is_object() {
        let containers = pod.spec().containers().iter().chain(pod.spec().init_containers());
        let mut mounts = containers.flat_map(|container| container.volume_mounts());
        return mounts.any(|mount| mount.name() == volume.name() && mount.mount_path().contains("etc"));
    }
    !["configMap", "secret", "projected", "downwardAPI"].iter().any(|source| volume.member(source).is_object())
}

pub(crate) fn sandbox(pod: Pod, attempt: u32, log_dir: PathBuf, dns: Dns) -> Result<SandboxSpec, Missing> {
    let privileged = |container: Container| container.security_context().privileged() == Some(true);
    let all = || pod.spec().containers().iter().chain(pod.spec().init_containers());
    let sysctl = |item: Sysctl| (item.name().to_string(), item.value().to_string());
    Ok(SandboxSpec {
        uid: pod.uid().into(),
        name: pod.name().into(),
        namespace: pod.namespace().into(),
        attempt,
        hostname: names::hostname(&pod.tree())?,
        host_network: pod.spec().host_network(),
        host_pid: pod.spec().host_pid(),
        host_ipc: pod.spec().host_ipc(),
        share_pid: pod.spec().share_process_namespace() == Some(true),
        privileged: all().any(privileged),
        shares_shim: !pod.spec().volumes().iter().any(|volume| may_hang(pod, volume)),
        log_dir,
        dns,
        sysctls: pod.spec().security_context().sysctls().iter().map(sysctl).collect(),
        qos: match objects::kinds::pod::qos_class(&pod.spec().tree()) {
            "Guaranteed" => Qos::Guaranteed,
            "BestEffort" => Qos::BestEffort,
            _ => Qos::Burstable,
        },
        cgroup: Settings { limits: Limits::of_pod(&pod.tree()), pids: None },
        selinux: environment::selinux(&pod.spec().security_context().se_linux_options().tree()),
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
    container: Container,
    attempt: u32,
    env: Vec<(String, String)>,
    host: &Host,
) -> Result<ContainerSpec, Missing> {
    let (name, mut scope) = (container.name(), environment::Scope::of(&env));
    let mut words =
        |list: List<&str>| -> Result<Vec<String>, Missing> { list.iter().map(|word| scope.expand(word)).collect() };
    Ok(ContainerSpec {
        name: name.into(),
        attempt,
        image: container.image().into(),
        command: words(container.command())?,
        args: words(container.args())?,
        working_dir: container.working_dir().into(),
        log_file: log_file(name, attempt),
        limits: Limits::of_container(pod, &container.tree()),
        stop_signal: objects::signal::number(container.lifecycle().stop_signal()),
        oom_score_adj: environment::oom_score(pod, &container.tree(), host.memory_bytes),
        tty: container.tty(),
        stdin: container.stdin(),
        stdin_once: container.stdin_once(),
        env,
        ..environment::security(pod, &container.tree(), host.seccomp_profiles)?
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
    for mut one in
        Pod::of(pod).spec().init_containers().iter().chain(Pod::of(pod).spec().containers()).map(|item| item.to_value())
    {
        let env = environment::variables_after(Vec::new(), &sources, &one, Path::new("/nonexistent"))?;
        environment::expand_sub_paths(&mut one, &env)?;
        containers.push(container(pod, Container::of(&one), 0, env, &host)?);
    }
    let dns = resolver::dns(Pod::of(pod), &netd::resolv::Resolver::default(), Some([10, 96, 0, 10].into()));
    Ok((sandbox(Pod::of(pod), 0, PathBuf::new(), dns)?, containers))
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
