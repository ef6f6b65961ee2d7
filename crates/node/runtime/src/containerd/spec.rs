//! Sandboxes and containers in the words of CRI.

use super::cri;
use super::{CGROUP, CONTAINER_NAME, ContainerdRuntime, IMAGE, POD_NAME, POD_NAMESPACE, POD_UID, STOP_SIGNAL, WORKER};
use crate::cgroup::{self, Layout};
use crate::cgroup_tree::{CPU_PERIOD_US, quota_us, shares};
use crate::{AppArmor, ContainerSpec, Propagation, SandboxSpec, SeLinux, USER_IDS};
use objects::resources::Limits;
use std::collections::HashMap;

/// What an unprivileged container must not see of /proc and /sys, as container runtimes agree.
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

pub(super) fn resources(limits: Limits) -> cri::LinuxContainerResources {
    cri::LinuxContainerResources {
        cpu_period: CPU_PERIOD_US,
        cpu_quota: limits.cpu_limit_milli.map_or(0, quota_us),
        cpu_shares: shares(limits.cpu_request_milli),
        memory_limit_in_bytes: limits.memory_limit.unwrap_or(0),
        ..Default::default()
    }
}

/// Makes the OOM killer kill all processes of a container, which only cgroup v2 can do.
fn oom_group() -> HashMap<String, String> {
    if cgroup::layout(cgroup::root()) == Layout::V2 {
        return [("memory.oom.group".into(), "1".into())].into();
    }
    HashMap::new()
}

fn id_mappings(pod: &SandboxSpec) -> Vec<cri::IdMapping> {
    Vec::from_iter(pod.first_host_id.map(|host_id| cri::IdMapping { host_id, container_id: 0, length: USER_IDS }))
}

fn selinux(label: Option<&SeLinux>) -> Option<cri::SeLinuxOption> {
    label.cloned().map(|SeLinux { user, role, r#type, level }| cri::SeLinuxOption { user, role, r#type, level })
}

/// runc lets every container open the TUN device, and crun does not. CRI permits a device only by adding its node, which
/// has another name here because programs create or mount /dev/net/tun themselves.
fn tun_permission(pod: &SandboxSpec, spec: &ContainerSpec) -> Option<crate::Device> {
    const TUN: &str = "/dev/net/tun";
    let can_use = spec.add_capabilities.iter().any(|name| name.ends_with("NET_ADMIN") || name == "ALL");
    if !can_use || spec.privileged || !pod.handler.is_empty() || !std::path::Path::new(TUN).exists() {
        return None;
    }
    Some(crate::Device { host: TUN.into(), container: "/dev/.tun".into(), permissions: "rwm".into() })
}

impl ContainerdRuntime {
    /// The bytes of the CRI configurations of a pod, for generated tests. Nothing is sent.
    pub fn rehearse(&self, pod: &SandboxSpec, containers: &[ContainerSpec]) -> usize {
        use prost::Message;
        let of_containers = containers.iter().map(|spec| self.container_config(pod, spec).encoded_len());
        self.sandbox_config(pod).encoded_len() + of_containers.sum::<usize>()
    }

    pub(super) fn labels(&self, pod: &SandboxSpec) -> HashMap<String, String> {
        [(POD_UID, &pod.uid), (POD_NAME, &pod.name), (POD_NAMESPACE, &pod.namespace), (WORKER, &self.options.worker)]
            .map(|(key, value)| (key.to_string(), value.clone()))
            .into()
    }

    pub(super) fn namespaces(pod: &SandboxSpec) -> cri::NamespaceOption {
        let mode = |host: bool, otherwise: cri::NamespaceMode| if host { cri::NamespaceMode::Node } else { otherwise };
        // A container has its own process tree unless the pod shares one: it must be process 1.
        let pid = if pod.share_pid { cri::NamespaceMode::Pod } else { cri::NamespaceMode::Container };
        cri::NamespaceOption {
            network: mode(pod.host_network, cri::NamespaceMode::Pod).into(),
            pid: mode(pod.host_pid, pid).into(),
            ipc: mode(pod.host_ipc, cri::NamespaceMode::Pod).into(),
            target_id: String::new(),
            userns_options: pod.first_host_id.map(|_| cri::UserNamespace {
                mode: cri::NamespaceMode::Pod.into(),
                uids: id_mappings(pod),
                gids: id_mappings(pod),
            }),
        }
    }

    fn container_namespaces(pod: &SandboxSpec, spec: &ContainerSpec) -> cri::NamespaceOption {
        match spec.process_namespace_of.as_deref().filter(|_| !pod.host_pid && !pod.share_pid) {
            Some(target) => cri::NamespaceOption {
                pid: cri::NamespaceMode::Target.into(),
                target_id: super::bare(target).into(),
                ..Self::namespaces(pod)
            },
            None => Self::namespaces(pod),
        }
    }

    /// A shim creates one container at a time, so a namespace has several. It never serves two namespaces, and
    /// after an upgrade of containerd, new pods get new shims.
    pub(super) fn shim_group(&self, pod: &SandboxSpec) -> Option<String> {
        const GROUPS: usize = 4;
        if !self.options.is_private || !pod.shares_shim || !pod.handler.is_empty() {
            return None;
        }
        let group = pod.uid.bytes().map(usize::from).sum::<usize>() % GROUPS;
        Some(format!("{}.{group}.{}", pod.namespace, self.version.lock()))
    }

    pub(super) fn sandbox_config(&self, pod: &SandboxSpec) -> cri::PodSandboxConfig {
        let group = self.cgroup_for(pod);
        cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata {
                name: pod.name.clone(),
                uid: pod.uid.clone(),
                namespace: pod.namespace.clone(),
                attempt: pod.attempt,
            }),
            // A pod on the host's network has the host's name.
            hostname: if pod.host_network { String::new() } else { pod.hostname.clone() },
            log_directory: pod.log_dir.display().to_string(),
            dns_config: (!pod.dns.servers.is_empty()).then(|| cri::DnsConfig {
                servers: pod.dns.servers.clone(),
                searches: pod.dns.searches.clone(),
                options: pod.dns.options.clone(),
            }),
            labels: self.labels(pod),
            annotations: [(CGROUP.to_string(), group.clone())]
                .into_iter()
                .chain(self.shim_group(pod).map(|shim| (super::programs::SHIM_GROUP.into(), shim)))
                .collect(),
            linux: Some(cri::LinuxPodSandboxConfig {
                cgroup_parent: group,
                security_context: Some(cri::LinuxSandboxSecurityContext {
                    namespace_options: Some(Self::namespaces(pod)),
                    privileged: pod.privileged,
                    selinux_options: selinux(pod.selinux.as_ref()),
                    ..Default::default()
                }),
                sysctls: pod.sysctls.clone().into_iter().collect(),
            }),
        }
    }

    pub(super) fn container_config(&self, pod: &SandboxSpec, spec: &ContainerSpec) -> cri::ContainerConfig {
        let mut labels = self.labels(pod);
        labels.insert(CONTAINER_NAME.into(), spec.name.clone());
        let profile = |ty: cri::security_profile::ProfileType, path: &str| cri::SecurityProfile {
            profile_type: ty.into(),
            localhost_ref: path.into(),
        };
        use cri::security_profile::ProfileType;
        let seccomp = match spec.seccomp.as_str() {
            _ if spec.privileged => profile(ProfileType::Unconfined, ""),
            "unconfined" => profile(ProfileType::Unconfined, ""),
            "" => profile(ProfileType::RuntimeDefault, ""),
            path => profile(ProfileType::Localhost, path),
        };
        let app_armor = match spec.app_armor {
            AppArmor::Unsaid => None,
            AppArmor::RuntimeDefault => Some(profile(ProfileType::RuntimeDefault, "")),
            AppArmor::Unconfined => Some(profile(ProfileType::Unconfined, "")),
        };
        let paths = |paths: &[&str]| match spec.privileged || spec.has_unmasked_proc {
            true => Vec::new(),
            false => paths.iter().map(ToString::to_string).collect(),
        };
        let mount = |mount: &crate::Mount| cri::Mount {
            container_path: mount.container.clone(),
            host_path: mount.host.display().to_string(),
            readonly: mount.read_only,
            recursive_read_only: mount.is_recursive,
            selinux_relabel: mount.may_relabel && self.features.lock().selinux,
            uid_mappings: id_mappings(pod),
            gid_mappings: id_mappings(pod),
            image: mount
                .image
                .as_ref()
                .map(|(image, _)| cri::ImageSpec { image: crate::reference::stored_name(image) }),
            image_sub_path: mount.image.clone().map(|(_, path)| path).unwrap_or_default(),
            propagation: match mount.propagation {
                Propagation::Private => cri::MountPropagation::PropagationPrivate,
                Propagation::HostToContainer => cri::MountPropagation::PropagationHostToContainer,
                Propagation::Bidirectional => cri::MountPropagation::PropagationBidirectional,
            }
            .into(),
        };
        let device = |device: &crate::Device| cri::Device {
            container_path: device.container.clone(),
            host_path: device.host.clone(),
            permissions: device.permissions.clone(),
        };
        let mut annotations: HashMap<String, String> = spec.annotations.clone().into_iter().collect();
        annotations.insert(IMAGE.into(), spec.image.clone());
        annotations.extend(spec.stop_signal.map(|signal| (STOP_SIGNAL.into(), signal.to_string())));
        let groups_policy = if spec.has_strict_groups {
            cri::SupplementalGroupsPolicy::Strict
        } else {
            cri::SupplementalGroupsPolicy::Merge
        };
        cri::ContainerConfig {
            metadata: Some(cri::ContainerMetadata { name: spec.name.clone(), attempt: spec.attempt }),
            image: Some(cri::ImageSpec { image: spec.image.clone() }),
            command: spec.command.clone(),
            args: spec.args.clone(),
            working_dir: spec.working_dir.clone(),
            envs: spec
                .env
                .iter()
                .map(|(key, value)| cri::KeyValue { key: key.clone(), value: value.clone() })
                .collect(),
            mounts: spec.mounts.iter().map(mount).collect(),
            labels,
            annotations,
            devices: spec.devices.iter().chain(&tun_permission(pod, spec)).map(device).collect(),
            cdi_devices: spec.cdi_devices.iter().map(|name| cri::CdiDevice { name: name.clone() }).collect(),
            log_path: spec.log_file.clone(),
            stdin: spec.stdin,
            stdin_once: spec.stdin_once,
            tty: spec.tty,
            linux: Some(cri::LinuxContainerConfig {
                resources: Some(cri::LinuxContainerResources {
                    oom_score_adj: spec.oom_score_adj,
                    unified: oom_group(),
                    ..resources(spec.limits)
                }),
                security_context: Some(cri::LinuxContainerSecurityContext {
                    capabilities: Some(cri::Capability {
                        add_capabilities: spec.add_capabilities.clone(),
                        drop_capabilities: spec.drop_capabilities.clone(),
                    }),
                    privileged: spec.privileged,
                    namespace_options: Some(Self::container_namespaces(pod, spec)),
                    run_as_user: spec.run_as_user.map(|value| cri::Int64Value { value }),
                    run_as_username: spec.run_as_username.clone(),
                    run_as_group: spec.run_as_group.map(|value| cri::Int64Value { value }),
                    readonly_rootfs: spec.read_only_root,
                    supplemental_groups: spec.groups.clone(),
                    no_new_privs: spec.no_new_privileges,
                    masked_paths: paths(&MASKED),
                    readonly_paths: paths(&READ_ONLY),
                    seccomp: Some(seccomp),
                    apparmor: app_armor,
                    selinux_options: selinux(spec.selinux.as_ref()),
                    supplemental_groups_policy: groups_policy.into(),
                }),
            }),
        }
    }
}
