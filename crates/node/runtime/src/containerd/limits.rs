//! Sets up the cgroups around containerd's containers, and changes the limits of running ones.

use super::{ContainerdRuntime, SLOW, bare, cri, failed, request, spec, within};
use crate::cgroup_tree::{self, Qos, Settings, Tree};
use crate::{Error, NodeLimits, SandboxSpec, cgroup, counters};
use objects::resources::Limits;

/// A write to a cgroup can wait for the kernel to reclaim memory, and systemd is called as a program.
pub(super) async fn off_thread(work: impl FnOnce() -> Result<(), Error> + Send + 'static) -> Result<(), Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}

/// Below its usage, a lower limit would make the kernel kill a process.
fn check_usage(group: &str, limits: Limits) -> Result<(), Error> {
    let used = counters::of_cgroup(cgroup::root(), cgroup::layout(cgroup::root()), group);
    match used.zip(limits.memory_limit) {
        Some((used, limit)) if used.working_set > limit => {
            Err(Error::Failed(format!("cannot decrease a memory limit to {limit} bytes, because more is in use")))
        }
        _ => Ok(()),
    }
}

impl ContainerdRuntime {
    pub(super) fn tree(&self) -> Tree {
        Tree { node: self.options.cgroup_parent.clone() }
    }

    /// The cgroup of a pod that has a sandbox.
    pub(super) fn pod_cgroup(&self, uid: &str) -> Option<String> {
        self.cgroups.lock().get(uid).cloned()
    }

    /// The cgroup that a pod has, or gets with its sandbox.
    pub(super) fn cgroup_for(&self, pod: &SandboxSpec) -> String {
        self.pod_cgroup(&pod.uid).unwrap_or_else(|| self.tree().pod(pod.qos, &pod.uid))
    }

    /// Whether some pod has no cgroup of its own, as with the systemd driver before feature level 3.
    pub async fn has_pods_without_cgroups(&self) -> Result<bool, Error> {
        self.sandboxes().await?;
        Ok(self.cgroups.lock().values().any(|group| *group == self.options.cgroup_parent))
    }

    pub(super) async fn limit_pod(&self, group: String, settings: Settings) -> Result<(), Error> {
        if group == self.options.cgroup_parent {
            return Ok(());
        }
        off_thread(move || cgroup_tree::apply(&group, settings)).await
    }

    pub(super) async fn remove_cgroup(&self, group: String) {
        if group == self.options.cgroup_parent {
            return;
        }
        let socket = self.options.socket.clone();
        let remove = move || {
            super::leftovers::kill_unstarted_in(&group, &socket);
            cgroup_tree::remove(&group)
        };
        if let Err(error) = off_thread(remove).await {
            tracing::warn!(%error, "failed to remove the cgroup of a pod");
        }
    }

    /// Removes the empty cgroups of pods without a sandbox, which a worker leaves if it exits while it starts or removes
    /// one. No pod may be starting during this call.
    pub async fn remove_unused_cgroups(&self) {
        if let Err(error) = self.sandboxes().await {
            return tracing::warn!(%error, "cannot check for unused cgroups");
        }
        let (tree, used) = (self.tree(), self.cgroups.lock().clone());
        let remove = move || {
            for relative in cgroup::below(&tree.node) {
                let group = format!("{}/{}", tree.node, relative.display());
                let is_unused = tree.uid_of(&group).is_some_and(|uid| !used.contains_key(&uid));
                if is_unused && matches!(cgroup::is_populated(&group), Ok(false)) {
                    cgroup_tree::remove(&group)?;
                }
            }
            Ok(())
        };
        if let Err(error) = off_thread(remove).await {
            tracing::warn!(%error, "failed to remove an unused cgroup");
        }
    }

    pub(super) async fn limit_classes(&self, node: NodeLimits) -> Result<(), Error> {
        let tree = self.tree();
        let weighted =
            |cpu_request_milli| Settings { limits: Limits { cpu_request_milli, ..Limits::default() }, pids: None };
        let groups = [
            (tree.top(), weighted(node.all.limits.cpu_request_milli)),
            (tree.class(Qos::Guaranteed), node.all),
            (tree.class(Qos::Burstable), weighted(node.burstable_cpu_milli)),
            (tree.class(Qos::BestEffort), weighted(0)),
        ];
        off_thread(move || {
            let applied = groups.map(|(group, settings)| cgroup_tree::apply(&group, settings));
            // With cgroup v1, a cgroup copies the setting of its parent when it is created.
            let classes = [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort];
            let swapped = classes.map(|qos| cgroup_tree::set_swap(&tree.class(qos), node.may_swap));
            applied.into_iter().chain(swapped).collect()
        })
        .await
    }

    pub(super) async fn resize_pod(
        &self,
        uid: &str,
        pod: Settings,
        containers: &[(String, Limits)],
    ) -> Result<(), Error> {
        let group = self.pod_cgroup(uid).ok_or_else(|| Error::NotFound("the pod has no sandbox".into()))?;
        for (id, limits) in containers {
            check_usage(&cgroup_tree::container(&group, bare(id)), *limits)?;
        }
        if group != self.options.cgroup_parent {
            check_usage(&group, pod.limits)?;
        }
        // With cgroup v1, a container's CPU limit must not exceed its pod's at any time. This call raises the pod's
        // limit, and the second one lowers it.
        let before = self.limit_pod(group.clone(), pod).await;
        for (id, limits) in containers {
            let call = cri::UpdateContainerResourcesRequest {
                container_id: bare(id).into(),
                linux: Some(spec::resources(*limits)),
            };
            within(SLOW, self.client().update_container_resources(request(call, SLOW))).await.map_err(failed)?;
        }
        match before {
            Ok(()) => Ok(()),
            Err(_) => self.limit_pod(group, pod).await,
        }
    }
}
