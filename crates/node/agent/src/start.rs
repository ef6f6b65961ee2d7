//! What the runtime is asked to start: a pod's sandbox and its containers, with everything they are given.

use crate::paths::{log_dir, log_file};
use crate::pod::{Refused, Task};
use crate::sources::{Missing, Sources};
use crate::volumes::Place;
use crate::{environment, last_words, network::names, node, volumes, volumes::claims};
use objects::{Quantity, Value, ValueExt};
use podlife::World;
use runtime::{ContainerSpec, Mount, SandboxSpec};
use std::path::Path;

impl Task<'_> {
    /// Why there can be none is told where one is asked for.
    pub(crate) fn sandbox_spec(&self, attempt: u32) -> Result<SandboxSpec, String> {
        let pod = &self.assignment.pod;
        let privileged = |container: &Value| container.at("securityContext").at("privileged") == true;
        let all = || pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
        let sysctl = |item: &Value| (item.text("name").to_string(), item.text("value").to_string());
        Ok(SandboxSpec {
            uid: self.uid.clone(),
            name: pod.text("metadata.name").into(),
            namespace: pod.text("metadata.namespace").into(),
            attempt,
            hostname: names::hostname(pod)?,
            host_network: pod.at("spec.hostNetwork") == true,
            host_pid: pod.at("spec.hostPID") == true,
            host_ipc: pod.at("spec.hostIPC") == true,
            share_pid: pod.at("spec.shareProcessNamespace") == true,
            privileged: all().any(privileged),
            log_dir: log_dir(self.shared, &self.uid),
            dns: self.dns(),
            sysctls: pod.items("spec.securityContext.sysctls").iter().map(sysctl).collect(),
        })
    }

    fn dns(&self) -> runtime::Dns {
        let network = self.shared.options.network.as_ref();
        let node =
            netd::resolv::Resolver::read(network.map_or(Path::new("/etc/resolv.conf"), |network| &network.resolv_conf));
        let cluster = network.and_then(|_| self.shared.feed.lock().cluster.settings.dns);
        crate::network::resolver::dns(&self.assignment.pod, &node, cluster)
    }

    pub(crate) fn place<'a>(&self, dir: &'a Path) -> Place<'a> {
        let options = &self.shared.options;
        Place {
            dir,
            can_mount_memory: nix::unistd::geteuid().is_root(),
            node_memory: options.node.memory_for_pods(),
            now: self.shared.now(),
        }
    }

    /// Everything that is mounted into an attempt at a container.
    fn mounts(&self, sources: &Sources, container: &Value, attempt: u32) -> Result<Vec<Mount>, Missing> {
        let name = container.text("name");
        if !self.shared.options.can_mount {
            if attempt == 0
                && container
                    .items("volumeMounts")
                    .iter()
                    .any(|mount| !mount.text("name").starts_with(objects::token::VOLUME_PREFIX))
            {
                let why = "the process runtime does not mount volumes; use the containerd runtime";
                self.note("Warning", "VolumesNotMounted", why.into(), name);
            }
            return Ok(Vec::new());
        }
        let dir = self.volumes();
        let log = log_dir(self.shared, &self.uid).join(log_file(name, attempt));
        let mut mounts = volumes::mounts(sources, container, &self.place(&dir))?;
        mounts.extend(names::hosts(&self.assignment.pod, container, &dir, crate::sources::primary(sources.pod_ip))?);
        let words = last_words::mount(container, &log);
        mounts.extend(words.map_err(|error| format!("failed to create the termination message file: {error}"))?);
        Ok(mounts)
    }

    /// Starts an attempt at a container, once its image is here.
    pub(crate) async fn start(&mut self, name: &str, attempt: u32, world: &World) -> Result<(), Refused> {
        let runtime = self.shared.options.runtime.clone();
        let mut container = self.container(name);
        let image = container.text("image").to_string();
        let sandbox =
            world.sandbox.as_ref().ok_or(("RunContainerError", "the pod sandbox no longer exists".to_string()))?;
        let ip = sandbox.ips.join(",");
        let node = &self.shared.options.node;
        let (address, allocatable) = (node.addresses().join(","), node::allocatable(node));
        let config = |message: String| ("CreateContainerConfigError", message);
        let sources =
            Sources { assignment: &self.assignment, host_ip: &address, pod_ip: &ip, allocatable: &allocatable };
        let (namespace, links) =
            (self.assignment.pod.text("metadata.namespace"), self.assignment.pod.at("spec.enableServiceLinks"));
        self.shared.isolate(namespace).await.map_err(config)?;
        let services = netplan::environment::variables(&self.shared.feed.lock().cluster, namespace, links != false);
        let env = environment::variables_after(services, &sources, &container).map_err(config)?;
        environment::expand_sub_paths(&mut container, &env).map_err(config)?;
        if self.shared.options.can_mount {
            let attached = claims::attach(&sources, &self.volumes(), &self.shared.options.dir).await;
            attached.inspect_err(|why| self.note("Warning", "FailedMount", why.clone(), "")).map_err(config)?;
        }
        let mounts = crate::tasks::blocking(|| self.mounts(&sources, &container, attempt)).map_err(config)?;
        let profiles = self.shared.options.dir.join("seccomp");
        let mut security = environment::security(&self.assignment.pod, &container, &profiles).map_err(config)?;
        self.image(name, &image, container.text("imagePullPolicy")).await?;
        if environment::must_not_be_root(&self.assignment.pod, &container) && security.run_as_user.is_none() {
            let user = self.inspect(&image).await?.unwrap_or_default().user;
            environment::check_not_root(&user).map_err(config)?;
        }
        // containerd rejects a group without a user.
        if security.run_as_group.is_some() && security.run_as_user.is_none() {
            let user = self.inspect(&image).await?.unwrap_or_default().user;
            match user.parse() {
                Ok(uid) => security.run_as_user = Some(uid),
                Err(_) => security.run_as_username = user,
            }
        }
        let mut scope = environment::Scope::of(&env);
        let mut words = |field: &str| -> Result<Vec<String>, Missing> {
            container.items(field).iter().map(|word| scope.expand(word.as_str().unwrap_or(""))).collect()
        };
        let amount = |path: &str| Quantity::parse(container.text(path));
        let spec = ContainerSpec {
            name: name.into(),
            attempt,
            image: image.clone(),
            command: words("command").map_err(config)?,
            args: words("args").map_err(config)?,
            working_dir: container.text("workingDir").into(),
            mounts,
            log_file: log_file(name, attempt),
            cpu_request_milli: amount("resources.requests.cpu").map(Quantity::milli),
            cpu_limit_milli: amount("resources.limits.cpu").map(Quantity::milli),
            memory_limit: amount("resources.limits.memory").map(Quantity::value),
            oom_score_adj: environment::oom_score(
                &self.assignment.pod,
                &container,
                self.shared.options.node.machine.memory_bytes,
            ),
            tty: container.at("tty") == true,
            stdin: container.at("stdin") == true,
            stdin_once: container.at("stdinOnce") == true,
            process_namespace_of: world
                .latest(container.text("targetContainerName"))
                .filter(|target| matches!(target.state, podlife::State::Running { .. }))
                .map(|target| target.id.clone()),
            env,
            ..security
        };
        let pod = self.sandbox_spec(sandbox.attempt).map_err(config)?;
        if !crate::fence::may_start(self.shared, &self.assignment) {
            return Err(config("the pod's lease has expired".into()));
        }
        let started = runtime.start_container(&sandbox.id, &pod, &spec).await;
        started.map_err(|error| ("RunContainerError", error.to_string()))?;
        self.note("Normal", "Created", "Container created".into(), name);
        self.note("Normal", "Started", "Container started".into(), name);
        Ok(())
    }
}
