//! What the runtime is asked to start: a pod's sandbox and its containers, with everything they are given.

use crate::assigned::paths::log_dir;
use crate::assigned::sources::{Missing, Sources};
use crate::pod::{Refused, Task};
use crate::volumes::Place;
use crate::{network::names, node, pod::environment, pod::last_words, pod::specs, volumes, volumes::claims};
use objects::features::Feature;
use objects::resources::Limits;
use objects::views::{Container, Pod};
use objects::{Value, ValueExt};
use podlife::World;
use runtime::cgroup_tree::Settings;
use runtime::{Mount, SandboxSpec};
use std::collections::BTreeSet;
use std::path::Path;

/// The host IDs of user namespaces. Neither /etc/subuid nor systemd uses this range by default.
const HOST_IDS: std::ops::Range<u32> = 0x7000_0000..0x7ffe_0000;

impl Task<'_> {
    /// The handler of the pod's RuntimeClass, or the default one. `None` if the class does not exist.
    fn handler(&self) -> Option<&str> {
        if self.assignment.pod.text("spec.runtimeClassName").is_empty() {
            return Some("");
        }
        let class = self.assignment.objects.iter().find(|object| object.text("kind") == "RuntimeClass");
        class.map(|class| class.text("handler"))
    }

    pub(crate) fn support(&self) -> podlife::Support {
        let features = self.shared.node.features.borrow();
        let recursive_read_only = features.handler(self.handler().unwrap_or("")).recursive_read_only;
        podlife::Support { resizing: features.resizing, recursive_read_only }
    }

    /// A runtime ignores a field that it does not know, so a pod must not reach a runtime that lacks one of its features.
    fn check_features(&self, handler: &str) -> Result<(), String> {
        let supported = node::features(&self.shared.options, &self.shared.node.features.borrow(), handler);
        let mut needed = objects::features::of_spec(Pod::of(&self.assignment.pod));
        // The worker provides this one, and not the runtime.
        needed.retain(|feature| *feature != Feature::VolumeDrivers);
        needed.extend((!handler.is_empty()).then(|| Feature::Handler(handler.into())));
        match needed.iter().find(|feature| !supported.contains(feature)) {
            Some(feature) => Err(format!("this node does not support {feature}")),
            None => Ok(()),
        }
    }

    /// Checks that the node can run the pod, and allocates the IDs of its user namespace.
    pub(crate) fn prepare_sandbox(&mut self) -> Result<(), String> {
        let class = self.assignment.pod.text("spec.runtimeClassName");
        self.check_features(self.handler().ok_or_else(|| format!("RuntimeClass {class:?} not found"))?)?;
        if self.assignment.pod.at("spec.hostUsers") != false || self.assignment.allocations.first_host_id.is_some() {
            return Ok(());
        }
        self.assignment.allocations = self.shared.pods.allocate(&self.uid, |own, others| {
            let taken: BTreeSet<u32> = others.iter().filter_map(|other| other.first_host_id).collect();
            own.first_host_id = HOST_IDS.step_by(runtime::USER_IDS as usize).find(|first| !taken.contains(first));
        });
        self.assignment.allocations.first_host_id.map(drop).ok_or_else(|| "no range of user IDs is free".into())
    }

    pub(crate) fn cgroup(&self) -> Settings {
        Settings { limits: Limits::of_pod(&self.assignment.pod), pids: self.shared.options.host.pod_pids }
    }

    /// Why there can be none is told where one is asked for.
    pub(crate) fn sandbox_spec(&self, attempt: u32) -> Result<SandboxSpec, String> {
        Ok(SandboxSpec {
            cgroup: self.cgroup(),
            handler: self.handler().unwrap_or("").into(),
            first_host_id: self.assignment.allocations.first_host_id,
            ..specs::sandbox(
                Pod::of(&self.assignment.pod),
                attempt,
                log_dir(&self.shared.options.dir, &self.uid),
                self.dns(),
            )?
        })
    }

    /// Gets the images of the pod's image volumes.
    async fn volume_images(&mut self, container: &str) -> Result<(), Refused> {
        let volumes = self.assignment.pod.items("spec.volumes").iter().filter(|volume| !volume.at("image").is_null());
        for volume in volumes.cloned().collect::<Vec<_>>() {
            if !self.image_volumes.contains(volume.text("name")) {
                self.image(container, volume.text("image.reference"), volume.text("image.pullPolicy")).await?;
                self.image_volumes.insert(volume.text("name").into());
            }
        }
        let files = super::image_contents::file_images(&self.assignment.pod);
        for image in files.map_err(|why| ("CreateContainerConfigError", why))?.values() {
            self.image(container, image, "IfNotPresent").await?;
        }
        Ok(())
    }

    fn dns(&self) -> runtime::Dns {
        let network = self.shared.options.network.as_ref();
        let node =
            netd::resolv::Resolver::read(network.map_or(Path::new("/etc/resolv.conf"), |network| &network.resolv_conf));
        let cluster = network.and_then(|_| self.shared.network.feed.lock().cluster.settings.dns);
        crate::network::resolver::dns(Pod::of(&self.assignment.pod), &node, cluster)
    }

    pub(crate) fn place<'a>(&self, dir: &'a Path) -> Place<'a> {
        let options = &self.shared.options;
        Place {
            dir,
            can_mount_memory: nix::unistd::geteuid().is_root(),
            node_memory: options.node.memory_for_pods(),
            now: self.shared.now(),
            kubelet_dir: options.host.kubelet_dir.clone(),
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
        let mut mounts = volumes::mounts(sources, container, &self.place(&dir))?;
        let support = self.support();
        for (mount, asked) in mounts.iter_mut().zip(container.items("volumeMounts")) {
            mount.is_recursive = support.is_recursive(asked);
        }
        mounts.extend(names::hosts(
            &self.assignment.pod,
            container,
            &dir,
            crate::assigned::sources::primary(sources.pod_ip),
        )?);
        let words = last_words::mount(container, self.message_file(name, attempt));
        mounts.extend(words.map_err(|error| format!("failed to create the termination message file: {error}"))?);
        Ok(mounts)
    }

    /// `None` for the placeholder of a volume copy, whose container never starts.
    fn mounts_or_offer(
        &self,
        sources: &Sources,
        container: &Value,
        attempt: u32,
    ) -> Result<Option<Vec<Mount>>, Missing> {
        let (pod, dir) = (&self.assignment.pod, self.volumes());
        if container.text("image") == objects::compose::COPY_IMAGE {
            self.shared.volumes.offers.add(
                Pod::of(pod),
                Container::of(container),
                &self.mounts(sources, container, attempt)?,
                &dir,
            )?;
            return Ok(None);
        }
        volumes::transfers::require_finished(pod, &dir)?;
        self.mounts(sources, container, attempt).map(Some)
    }

    /// Completes the user from the image, which is present.
    async fn set_user(&self, container: &Value, spec: &mut runtime::ContainerSpec) -> Result<(), Refused> {
        let config = |message: String| ("CreateContainerConfigError", message);
        super::image_contents::set_user(&self.assignment.pod, container, spec).map_err(config)?;
        if environment::must_not_be_root(&self.assignment.pod, container) && spec.run_as_user.is_none() {
            let user = self.inspect(&spec.image).await?.unwrap_or_default().user;
            environment::check_not_root(&user).map_err(config)?;
        }
        // containerd rejects a group without a user.
        if spec.run_as_group.is_some() && spec.run_as_user.is_none() {
            let user = self.inspect(&spec.image).await?.unwrap_or_default().user;
            match user.parse() {
                Ok(uid) => spec.run_as_user = Some(uid),
                Err(_) => spec.run_as_username = user,
            }
        }
        Ok(())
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
        let (address, allocatable) = (self.shared.node.addresses().join(","), node::allocatable(node));
        let config = |message: String| ("CreateContainerConfigError", message);
        // An ephemeral container can need a feature that its pod did not.
        self.check_features(self.handler().unwrap_or("")).map_err(config)?;
        let sources =
            Sources { assignment: &self.assignment, host_ip: &address, pod_ip: &ip, allocatable: &allocatable };
        let (namespace, links) =
            (self.assignment.pod.text("metadata.namespace"), self.assignment.pod.at("spec.enableServiceLinks"));
        self.shared.network.isolate(namespace).await.map_err(config)?;
        let services =
            netplan::environment::variables(&self.shared.network.feed.lock().cluster, namespace, links != false);
        let env = environment::variables_after(services, &sources, &container).map_err(config)?;
        environment::expand_sub_paths(&mut container, &env).map_err(config)?;
        if !crate::tasks::blocking(|| volumes::drivers::link(&self.shared.volumes, &sources, &self.volumes()))
            .map_err(config)?
        {
            return Err((crate::images::PULLING, String::new()));
        }
        if self.shared.options.can_mount && claims::is_any_pending(&sources) {
            return Err((crate::images::PULLING, String::new()));
        }
        let block_devices = claims::devices(&sources, Container::of(&container), &self.volumes()).map_err(config)?;
        if self.shared.options.can_mount {
            let attached =
                claims::attach(&sources, &self.volumes(), &self.shared.options.dir, &self.shared.events).await;
            attached.inspect_err(|why| self.note("Warning", "FailedMount", why.clone(), "")).map_err(config)?;
        }
        let pod_name = self.assignment.pod.text("metadata.name");
        crate::logs::host::prepare(
            &self.shared.logs,
            runtime::host_logs::Pod { namespace, name: pod_name, uid: &self.uid },
        );
        let mounts = crate::tasks::blocking(|| self.mounts_or_offer(&sources, &container, attempt)).map_err(config)?;
        let Some(mounts) = mounts else { return Err((crate::images::PULLING, String::new())) };
        let profiles = self.shared.options.dir.join("seccomp");
        let host = specs::Host { seccomp_profiles: &profiles, memory_bytes: node.machine.memory_bytes };
        let mut spec =
            specs::container(&self.assignment.pod, Container::of(&container), attempt, env, &host).map_err(config)?;
        self.volume_images(name).await?;
        self.image(name, &image, container.text("imagePullPolicy")).await?;
        self.set_user(&container, &mut spec).await?;
        let target = world.latest(container.text("targetContainerName"));
        let running = target.filter(|target| matches!(target.state, podlife::State::Running { .. }));
        (spec.mounts, spec.process_namespace_of) = (mounts, running.map(|target| target.id.clone()));
        let sources =
            Sources { assignment: &self.assignment, host_ip: &address, pod_ip: &ip, allocatable: &allocatable };
        self.add_image_contents(&sources, Container::of(&container), &mut spec).await.map_err(config)?;
        spec.devices.extend(block_devices);
        spec.keeps_projects = volumes::drivers::has_project_quota(&self.shared.volumes, &self.uid).map_err(config)?;
        for grant in self.devices(Container::of(&container)).await.map_err(config)? {
            crate::node::devices::add_to(&mut spec, grant);
        }
        let pod = self.sandbox_spec(sandbox.attempt).map_err(config)?;
        if !crate::pod::fence::may_start(&self.shared.fence, &self.assignment) {
            return Err(config("the pod's lease has expired".into()));
        }
        let started = runtime.start_container(&sandbox.id, &pod, &spec).await;
        started.map_err(|error| ("RunContainerError", error.to_string()))?;
        self.note("Normal", "Created", "Container created".into(), name);
        self.note("Normal", "Started", "Container started".into(), name);
        Ok(())
    }
}
