//! What the runtime is asked to start: a pod's sandbox and its containers, with everything they are given.

use crate::assigned::paths::log_dir;
use crate::assigned::sources::{Missing, Sources};
use crate::pod::{NotStarted, Reason, Task, Wait, fence};
use crate::volumes::Place;
use crate::{
    Assignment, network::names, node, pod::environment, pod::last_words, pod::specs, volumes, volumes::claims,
};
use objects::features::Feature;
use objects::resources::Limits;
use objects::views::{Container, Pod, Volume};
use objects::{Value, ValueExt};
use podlife::{Sandbox, State, World};
use runtime::cgroup_tree::Settings;
use runtime::{ContainerSpec, Mount, SandboxSpec};
use std::collections::BTreeSet;
use std::path::Path;

/// The host IDs of user namespaces. Neither /etc/subuid nor systemd uses this range by default.
const HOST_IDS: std::ops::Range<u32> = 0x7000_0000..0x7ffe_0000;

/// One attempt at a container, while its steps prepare it.
struct Start<'w> {
    container: Value,
    attempt: u32,
    sandbox: &'w Sandbox,
    /// Separated by commas.
    host_ips: String,
    pod_ips: String,
    allocatable: Value,
}

/// What the step `mount_volumes` provides.
struct Volumes {
    mounts: Vec<Mount>,
    block_devices: Vec<runtime::Device>,
}

impl Start<'_> {
    fn sources<'a>(&'a self, assignment: &'a Assignment) -> Sources<'a> {
        Sources { assignment, host_ip: &self.host_ips, pod_ip: &self.pod_ips, allocatable: &self.allocatable }
    }
}

impl Task<'_> {
    /// Starts an attempt at a container. After a wait, the steps run again from the first.
    pub(super) async fn start(&mut self, name: &str, attempt: u32, world: &World) -> Result<(), NotStarted> {
        let lost = || NotStarted::Failed(Reason::Run, "the pod sandbox no longer exists".into());
        let sandbox = world.sandbox.as_ref().ok_or_else(lost)?;
        let mut start = Start {
            container: self.container(name),
            attempt,
            sandbox,
            host_ips: self.shared.node.addresses().join(","),
            pod_ips: sandbox.ips.join(","),
            allocatable: node::allocatable(&self.shared.options.node),
        };
        self.check_node().await.map_err(NotStarted::config)?;
        let env = self.resolve_environment(&mut start).map_err(NotStarted::config)?;
        let volumes = self.mount_volumes(&start).await?;
        let mut spec = self.container_spec(&start, env, world).map_err(NotStarted::config)?;
        self.get_images(Container::of(&start.container)).await?;
        self.set_user(&start.container, &mut spec).await?;
        self.add_volumes_and_devices(&start, volumes, &mut spec).await.map_err(NotStarted::config)?;
        self.run_container(&start, &spec).await
    }

    /// An ephemeral container can need a feature that its pod did not. No container runs before its NetworkPolicies apply.
    async fn check_node(&self) -> Result<(), String> {
        self.check_features(self.handler().unwrap_or(""))?;
        self.shared.network.isolate(&self.assignment.pod).await
    }

    /// Also expands the variables in the container's subpaths.
    fn resolve_environment(&self, start: &mut Start) -> Result<Vec<(String, String)>, Missing> {
        let pod = Pod::of(&self.assignment.pod);
        let has_links = pod.spec().enable_service_links().unwrap_or(true);
        let services =
            netplan::environment::variables(&self.shared.network.feed.lock().cluster, pod.namespace(), has_links);
        let sources = start.sources(&self.assignment);
        let resolve = || environment::variables_after(services, &sources, &start.container, &self.volumes());
        let env = crate::tasks::blocking(resolve)?;
        environment::expand_sub_paths(&mut start.container, &env)?;
        Ok(env)
    }

    async fn mount_volumes(&self, start: &Start<'_>) -> Result<Volumes, NotStarted> {
        let (sources, dir, options) = (start.sources(&self.assignment), self.volumes(), &self.shared.options);
        let is_published = crate::tasks::blocking(|| volumes::drivers::link(&self.shared.volumes, &sources, &dir));
        if !is_published.map_err(NotStarted::config)? {
            return Err(NotStarted::Waiting(Wait::CsiVolume));
        }
        if options.can_mount && claims::is_any_pending(&sources) {
            return Err(NotStarted::Waiting(Wait::Claim));
        }
        let block_devices =
            claims::devices(&sources, Container::of(&start.container), &dir).map_err(NotStarted::config)?;
        if options.can_mount
            && let Err(why) = claims::attach(&sources, &dir, &options.dir, &self.shared.events).await
        {
            self.note("Warning", "FailedMount", why.clone(), "");
            return Err(NotStarted::config(why));
        }
        let pod = Pod::of(&self.assignment.pod);
        let logs = runtime::host_logs::Pod { namespace: pod.namespace(), name: pod.name(), uid: &self.uid };
        crate::logs::host::prepare(&self.shared.logs, logs);
        let mounts = crate::tasks::blocking(|| self.mounts_or_offer(&sources, &start.container, start.attempt));
        let mounts = mounts.map_err(NotStarted::config)?.ok_or(NotStarted::Waiting(Wait::VolumeCopy))?;
        Ok(Volumes { mounts, block_devices })
    }

    fn container_spec(
        &self,
        start: &Start,
        env: Vec<(String, String)>,
        world: &World,
    ) -> Result<ContainerSpec, String> {
        let (options, container) = (&self.shared.options, Container::of(&start.container));
        let host = specs::Host {
            seccomp_profiles: &options.dir.join("seccomp"),
            memory_bytes: options.node.machine.memory_bytes,
        };
        let mut spec = specs::container(&self.assignment.pod, container, start.attempt, env, &host)?;
        let target = world.latest(start.container.text("targetContainerName"));
        let running = target.filter(|target| matches!(target.state, State::Running { .. }));
        spec.process_namespace_of = running.map(|target| target.id.clone());
        Ok(spec)
    }

    /// Gets the images of the pod's image volumes, those that fill its volumes, and the container's own.
    async fn get_images(&mut self, container: Container<'_>) -> Result<(), NotStarted> {
        for volume in Pod::of(&self.assignment.pod).spec().volumes().to_vec() {
            let (name, image) = (Volume::of(&volume).name(), Volume::of(&volume).image());
            if image.is_set() && !self.images.volumes.contains(name) {
                self.image(container.name(), image.reference(), image.pull_policy()).await?;
                self.images.volumes.insert(name.into());
            }
        }
        for image in super::image_contents::file_images(&self.assignment.pod).map_err(NotStarted::config)?.values() {
            self.image(container.name(), image, "IfNotPresent").await?;
        }
        self.image(container.name(), container.image(), container.image_pull_policy()).await
    }

    async fn add_volumes_and_devices(
        &mut self,
        start: &Start<'_>,
        volumes: Volumes,
        spec: &mut ContainerSpec,
    ) -> Result<(), String> {
        let container = Container::of(&start.container);
        spec.mounts = volumes.mounts;
        self.add_image_contents(&start.sources(&self.assignment), container, spec).await?;
        spec.devices.extend(volumes.block_devices);
        spec.keeps_projects = volumes::drivers::has_project_quota(&self.shared.volumes, &self.uid)?;
        for grant in self.devices(container).await? {
            node::devices::add_to(spec, grant);
        }
        Ok(())
    }

    async fn run_container(&self, start: &Start<'_>, spec: &ContainerSpec) -> Result<(), NotStarted> {
        let pod = self.sandbox_spec(start.sandbox.attempt).map_err(NotStarted::config)?;
        // The earlier steps can have taken longer than the lease.
        if !fence::may_start(&self.shared.fence, &self.assignment) {
            return Err(NotStarted::config("the pod's lease has expired".into()));
        }
        let started = self.shared.options.runtime.start_container(&start.sandbox.id, &pod, spec).await;
        started.map_err(|error| NotStarted::Failed(Reason::Run, error.to_string()))?;
        self.note("Normal", "Created", "Container created".into(), &spec.name);
        self.note("Normal", "Started", "Container started".into(), &spec.name);
        Ok(())
    }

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
    async fn set_user(&self, container: &Value, spec: &mut ContainerSpec) -> Result<(), NotStarted> {
        super::image_contents::set_user(&self.assignment.pod, container, spec).map_err(NotStarted::config)?;
        if environment::must_not_be_root(&self.assignment.pod, container) && spec.run_as_user.is_none() {
            let user = self.inspect(&spec.image).await?.unwrap_or_default().user;
            environment::check_not_root(&user).map_err(NotStarted::config)?;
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
}
