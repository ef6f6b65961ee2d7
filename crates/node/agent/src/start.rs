//! What the runtime is asked to start: a pod's sandbox and its containers, with everything they are given.

use crate::paths::{log_dir, log_file};
use crate::pod::{Refused, Task};
use crate::sources::{Missing, Sources};
use crate::volumes::Place;
use crate::{environment, last_words, network::names, node, specs, volumes, volumes::claims};
use objects::{Value, ValueExt};
use podlife::World;
use runtime::{Mount, SandboxSpec};
use std::path::Path;

impl Task<'_> {
    /// Why there can be none is told where one is asked for.
    pub(crate) fn sandbox_spec(&self, attempt: u32) -> Result<SandboxSpec, String> {
        specs::sandbox(&self.assignment.pod, attempt, log_dir(self.shared, &self.uid), self.dns())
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
        let host = specs::Host { seccomp_profiles: &profiles, memory_bytes: node.machine.memory_bytes };
        let mut spec = specs::container(&self.assignment.pod, &container, attempt, env, &host).map_err(config)?;
        self.image(name, &image, container.text("imagePullPolicy")).await?;
        if environment::must_not_be_root(&self.assignment.pod, &container) && spec.run_as_user.is_none() {
            let user = self.inspect(&image).await?.unwrap_or_default().user;
            environment::check_not_root(&user).map_err(config)?;
        }
        // containerd rejects a group without a user.
        if spec.run_as_group.is_some() && spec.run_as_user.is_none() {
            let user = self.inspect(&image).await?.unwrap_or_default().user;
            match user.parse() {
                Ok(uid) => spec.run_as_user = Some(uid),
                Err(_) => spec.run_as_username = user,
            }
        }
        let target = world.latest(container.text("targetContainerName"));
        let running = target.filter(|target| matches!(target.state, podlife::State::Running { .. }));
        (spec.mounts, spec.process_namespace_of) = (mounts, running.map(|target| target.id.clone()));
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
