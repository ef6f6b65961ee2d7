//! The faults `kill-pod` and `drain`.

use crate::world::World;
use crate::{api, application};
use anyhow::{Result, bail};
use chaos::lines::FaultLine;
use chaos::{Fault, Planned, Target};
use objects::views::{Node, OwnerReference, Pod, PodPhase};
use objects::{Value, json};
use protos::objects as pb;
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Code;

/// The application's running pods that match a label selector.
pub(crate) async fn running(world: &World, selector: &str) -> Result<Vec<Value>, String> {
    let request = pb::ListRequest {
        key: api::key("", "pods", application::namespace(world), ""),
        label_selector: selector.into(),
        ..Default::default()
    };
    let mut pods =
        api::list(world, &request).await.map_err(|status| format!("cannot list the pods: {}", status.message()))?;
    pods.retain(|pod| {
        let pod = Pod::of(pod);
        pod.status().phase() == PodPhase::Running && pod.metadata().deletion_timestamp().is_none()
    });
    Ok(pods)
}

/// The workers that a rule's `selector` and `except` leave.
pub(crate) async fn eligible_workers(world: &World, fault: &Planned) -> Result<Vec<String>, String> {
    let (rule, mut workers) = (&world.scenario.faults[fault.rule], world.workers.clone());
    for (selector, is_wanted) in [(&rule.selector, true), (&rule.except, false)] {
        let Some(selector) = selector else { continue };
        let pods = running(world, selector).await?;
        workers.retain(|name| pods.iter().any(|pod| Pod::of(pod).spec().node_name() == name) == is_wanted);
        if workers.is_empty() {
            return Err("`selector` and `except` leave no worker".into());
        }
    }
    Ok(workers)
}

/// The leader, and the running pods that a `kill-pod` hits.
pub(crate) async fn choose(world: &World, fault: &Planned) -> Result<(Option<String>, Vec<String>), String> {
    let selector = world.scenario.faults[fault.rule].selector.as_deref().unwrap_or_default();
    let mut names: Vec<String> = running(world, selector).await?.iter().map(|pod| Pod::of(pod).name().into()).collect();
    if names.is_empty() {
        return Err(format!("no running pod matches the selector {selector:?}"));
    }
    if fault.target == Target::Word("pod".into()) {
        names = vec![names.swap_remove((fault.draw % names.len() as u64) as usize)];
    }
    Ok((world.leader().await, names))
}

/// Injects the fault for as long as `lasts` takes. Returns the results of injecting and of reverting it.
pub(crate) async fn inject(
    world: &World,
    line: &FaultLine,
    lasts: impl Future<Output = ()>,
) -> (Result<()>, Result<()>) {
    if line.planned.fault == Fault::KillPod {
        for name in &line.members {
            if let Err(status) =
                api::delete(world, api::key("", "pods", application::namespace(world), name), Some(0)).await
            {
                return (Err(api::failed(&format!("delete pod {name}"))(status)), Ok(()));
            }
        }
        lasts.await;
        return (Ok(()), Ok(()));
    }
    let (mut cordoned, mut evictions) = (Vec::new(), Evictions::default());
    let injected = match cordon(world, line, &mut cordoned).await {
        Ok(()) => tokio::select! {
            () = lasts => Ok(()),
            failed = evict(world, &line.members, &mut evictions) => failed,
        },
        failed => failed,
    };
    let mut reverted = Ok(());
    for name in cordoned {
        let uncordoned =
            api::merge(world, api::key("", "nodes", "", name), &json!({"spec": {"unschedulable": null}})).await;
        reverted = reverted.and(uncordoned.map_err(api::failed(&format!("uncordon {name}"))));
    }
    (injected.and_then(|()| evictions.check()), reverted)
}

#[derive(Default)]
struct Evictions {
    n_accepted: usize,
    /// The pods whose eviction a disruption budget rejected.
    blocked: BTreeSet<String>,
}

impl Evictions {
    /// A drain that could move nothing has tested nothing.
    fn check(&self) -> Result<()> {
        if let Some(first) = self.blocked.first().filter(|_| self.n_accepted == 0) {
            bail!("disruption budgets rejected every eviction ({} pods, such as {first})", self.blocked.len());
        }
        Ok(())
    }
}

/// A node that was cordoned before the run stays so.
async fn cordon<'a>(world: &World, line: &'a FaultLine, cordoned: &mut Vec<&'a str>) -> Result<()> {
    let mut open = Vec::new();
    for name in &line.members {
        let node = api::get(world, api::key("", "nodes", "", name))
            .await
            .map_err(api::failed(&format!("read node {name}")))?;
        open.extend((!Node::of(&node).spec().unschedulable()).then_some(name.as_str()));
    }
    let remedies = open.iter().map(|name| format!("{} uncordon {name}", world.kubectl)).collect();
    world.recorder.fault_stands(line, remedies).map_err(anyhow::Error::msg)?;
    for name in open {
        cordoned.push(name);
        let patched =
            api::merge(world, api::key("", "nodes", "", name), &json!({"spec": {"unschedulable": true}})).await;
        patched.map_err(api::failed(&format!("cordon {name}")))?;
    }
    Ok(())
}

/// A pod without a controller would not be replaced, and a DaemonSet's would return at once.
fn is_evicted(pod: Pod) -> bool {
    let is_replacing = |owner: OwnerReference| owner.controller() == Some(true) && owner.kind() != "DaemonSet";
    pod.metadata().owner_references().iter().any(is_replacing)
        && pod.metadata().deletion_timestamp().is_none()
        && !["Succeeded", "Failed"].contains(&pod.status().phase().as_str())
}

/// Keeps evicting, as disruption budgets allow. Returns only with an error.
async fn evict(world: &World, nodes: &[String], evictions: &mut Evictions) -> Result<()> {
    loop {
        for node in nodes {
            let field_selector = format!("spec.nodeName={node}");
            let request = pb::ListRequest { key: api::key("", "pods", "", ""), field_selector, ..Default::default() };
            for pod in api::list(world, &request)
                .await
                .map_err(api::failed("list the pods"))?
                .iter()
                .filter(|pod| is_evicted(Pod::of(pod)))
            {
                let (namespace, name) = (Pod::of(pod).namespace(), Pod::of(pod).name());
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace}});
                match api::create(world, api::key("", "pods", namespace, name), "eviction", &eviction).await {
                    Ok(_) => evictions.n_accepted += 1,
                    Err(status) => match status.code() {
                        Code::ResourceExhausted => drop(evictions.blocked.insert(format!("{namespace}/{name}"))),
                        Code::NotFound | Code::Aborted => {}
                        _ => bail!("cannot evict pod {namespace}/{name}: {}", status.message()),
                    },
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_fails_if_budgets_block_all_of_it() {
        let passes = |(n_accepted, blocked): (usize, &[&str])| {
            Evictions { n_accepted, blocked: blocked.iter().map(ToString::to_string).collect() }.check().is_ok()
        };
        assert_eq!([(0, &[][..]), (1, &["n/p"]), (0, &["n/p"])].map(passes), [true, true, false]);
    }

    #[test]
    fn a_drain_evicts_only_pods_that_are_replaced_elsewhere() {
        let owned = |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
        assert_eq!(
            [owned("ReplicaSet"), owned("DaemonSet"), json!({})].map(|pod| is_evicted(Pod::of(&pod))),
            [true, false, false]
        );
    }
}
