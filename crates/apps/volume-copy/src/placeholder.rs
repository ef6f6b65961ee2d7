//! The pod that holds a claim during a copy. It is scheduled, admitted and mounted like any other, and runs nothing.

use super::Transfer;
use anyhow::{Context, Result, bail, ensure};
use cli_support::rest::{self, JSON, Rest};
use inventory::Inventory;
use inventory::causes;
use inventory::target::REQUEST_MAX;
use inventory::{hold, pods, target};
use objects::compose::{COPY_IMAGE, CopyCommand};
use objects::storage::SELECTED_NODE;
use objects::views::{Container, LimitRange, Object, PersistentVolumeClaim, Pod, PodSpec, VolumeMode};
use objects::{Value, ValueExt, json};
use std::collections::BTreeSet;

const CLAIM: &str = "PersistentVolumeClaim";
/// The pod of a command that was killed gives up the claim after a week.
const LIFE_MAX_S: u64 = 7 * 86_400;

pub(super) struct Placeholder {
    rest: Rest,
    pub(super) name: String,
    claim: Value,
    pod: Value,
}

pub fn is_placeholder(pod: &Value) -> bool {
    Pod::of(pod).spec().containers().iter().any(|container| container.image() == COPY_IMAGE)
}

/// No container of the pod can start, as after a failed copy.
fn is_blocked(pod: &Value) -> bool {
    let pod = Pod::of(pod);
    let statuses = pod.status().init_container_statuses().iter().chain(pod.status().container_statuses());
    let reasons = Vec::from_iter(statuses.map(|status| status.state().waiting().reason()));
    reasons.contains(&"CreateContainerConfigError") && !reasons.contains(&"")
}

/// A new volume must be on a node that suits the claim's workloads, and that has the other claims of their pods.
fn place(spec: &mut Value, (namespace, claim): (&str, &str), cluster: &Inventory) {
    let workloads = cluster.of_kinds(&pods::WORKLOADS).filter(|one| {
        !is_placeholder(one)
            && Object::of(one)
                .metadata()
                .owner_references()
                .iter()
                .all(|owner| !pods::WORKLOADS.contains(&owner.kind()))
    });
    let workloads = Vec::from_iter(workloads.map(|one| hold::released(one).unwrap_or_else(|| one.clone())));
    let (mut pending, mut related) = (vec![claim.to_string()], BTreeSet::from([claim.to_string()]));
    while let Some(name) = pending.pop() {
        for workload in &workloads {
            let beside = pods::claims_beside(workload, &name);
            let (Some(own), false) = (pods::spec(workload), beside.is_empty()) else { continue };
            let placement = [
                ("nodeSelector", *own.node_selector()),
                ("affinity.nodeAffinity", *own.affinity().node_affinity()),
                ("tolerations", *own.tolerations()),
            ];
            for (field, value) in placement.into_iter().filter(|(_, value)| value.is_set()) {
                spec.default_to(field, value.to_value());
            }
            pending.extend(beside.into_iter().filter(|other| related.insert(other.clone())));
        }
    }
    if let Some(node) = related.iter().find_map(|name| cluster.get(CLAIM, namespace, name)?.annotation(SELECTED_NODE)) {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        PodSpec::edit(spec)
            .affinity()
            .node_affinity()
            .set(json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}));
    }
}

fn pod(claim: &Value, command: CopyCommand, user: Option<&Value>, cluster: &Inventory) -> Value {
    let claim = PersistentVolumeClaim::of(claim);
    let security = json!({
        "runAsNonRoot": true, "runAsUser": 65_535, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut container = json!({
        "name": "copy", "image": COPY_IMAGE, "imagePullPolicy": "Never", "securityContext": security,
        "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": !command.writes()}],
    });
    let (namespace, name) = (claim.namespace(), claim.name());
    // A quota can require limits. A LimitRange supplies them, and could reject these.
    for (resource, amount) in [("cpu", "100m"), ("memory", "32Mi")] {
        let ranges = || cluster.all("LimitRange", namespace).flat_map(|range| LimitRange::of(range).spec().limits());
        let least = ranges().find_map(|range| range.default_request().member(resource).as_str());
        if cluster.all("ResourceQuota", namespace).count() > 0
            && ranges().all(|range| range.default().get(resource).is_none())
        {
            Container::edit(&mut container)
                .resources()
                .limits()
                .members_mut()
                .insert(resource.into(), least.unwrap_or(amount).into());
        }
    }
    let mut spec = json!({
        "containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}],
        "restartPolicy": "Never", "automountServiceAccountToken": false, "activeDeadlineSeconds": LIFE_MAX_S,
    });
    if claim.spec().volume_name().is_empty() {
        place(&mut spec, (namespace, name), cluster);
    } else {
        // Data must also be able to leave a cordoned node.
        PodSpec::edit(&mut spec).tolerations().set(json!([{"operator": "Exists", "effect": "NoSchedule"}]));
        user.into_iter().for_each(|pod| PodSpec::edit(&mut spec).node_name().set(Pod::of(pod).spec().node_name()));
    }
    json!({"metadata": {"generateName": "balsa-copy-"}, "spec": spec})
}

impl Placeholder {
    /// Cancels an earlier copy of the claim.
    pub(super) async fn create(transfer: &Transfer<'_>) -> Result<Placeholder> {
        let (rest, mut cluster) = (Rest::of(transfer.access, REQUEST_MAX)?, Inventory::default());
        let Transfer { namespace, claim: name, .. } = *transfer;
        target::connect(&rest, transfer.access).await?;
        cluster.load(&rest, &[CLAIM, "Pod"], namespace).await?;
        cluster.try_load(&rest, &[&pods::WORKLOADS[..], &["ResourceQuota", "LimitRange"]].concat(), namespace).await;
        transfer.workload.into_iter().for_each(|workload| cluster.add(workload.clone()));
        let claim = cluster
            .get(CLAIM, namespace, name)
            .with_context(|| format!("the claim {namespace}/{name} does not exist"))?;
        ensure!(
            PersistentVolumeClaim::of(claim).spec().volume_mode() != VolumeMode::Block,
            "the claim is a block volume; copy it with dd in a pod"
        );
        let is_bound = !PersistentVolumeClaim::of(claim).spec().volume_name().is_empty();
        ensure!(is_bound || transfer.command.writes(), "the claim has no volume yet, and so no data");
        let has_claim =
            |pod: &&Value| objects::storage::claims_of(Pod::of(pod)).iter().any(|used| used.claim.name == name);
        let (earlier, users): (Vec<_>, Vec<_>) =
            cluster.all("Pod", namespace).filter(has_claim).partition(|pod| is_placeholder(pod));
        let users = Vec::from_iter(users.into_iter().filter(|pod| !pods::has_finished(pod) && !hold::is_held(pod)));
        if !transfer.may_be_in_use
            && let Some(pod) = users.iter().find(|pod| !is_blocked(pod))
        {
            bail!("the pod {} uses the claim; stop its workload, or pass --in-use", Pod::of(pod).name());
        }
        for pod in earlier {
            let is_writing = pod.pointer("/spec/containers/0/volumeMounts/0/readOnly") != Some(&Value::Bool(true));
            if is_writing && !transfer.command.writes() && !pods::has_finished(pod) {
                bail!("the pod {} holds the claim for a copy into it; wait, or delete that pod", Pod::of(pod).name());
            }
            if transfer.command != CopyCommand::LastChange {
                target::remove(&rest, pod).await.context("cannot cancel an earlier copy")?;
            }
        }
        let body = pod(claim, transfer.command, users.first().copied(), &cluster).to_string().into();
        let response =
            rest.send(http::Method::POST, &inventory::resource("Pod").path(namespace, ""), JSON, body).await?;
        let pod = rest::document(&response).context("cannot create the pod that holds the claim")?;
        Ok(Placeholder { rest, name: Pod::of(&pod).name().into(), claim: claim.clone(), pod })
    }

    /// Why the claim is not mounted.
    pub(super) async fn cause(&self) -> Option<String> {
        let (mut cluster, namespace) = (Inventory::default(), Pod::of(&self.pod).namespace());
        cluster.try_load(&self.rest, &["Pod", "Event"], namespace).await;
        causes::last_warning(&self.claim, &cluster)
            .or(causes::of_pod(cluster.get("Pod", namespace, &self.name)?, &cluster))
    }

    pub(super) async fn delete(&self) -> Result<()> {
        target::remove(&self.rest, &self.pod).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_volume_joins_the_other_claims_of_its_pod() {
        let templates = json!([{"metadata": {"name": "data"}}, {"metadata": {"name": "wal"}}]);
        let spec = json!({"volumeClaimTemplates": templates, "template": {"spec": {"nodeSelector": {"disk": "ssd"}}}});
        let cluster = Inventory::from_iter([
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec}),
            json!({"kind": CLAIM, "metadata": {"name": "data-db-0", "annotations": {SELECTED_NODE: "worker-2"}}}),
        ]);
        let [first, second] = ["wal-db-0", "wal-db-1"]
            .map(|name| pod(&json!({"metadata": {"name": name}}), CopyCommand::Write, None, &cluster));
        assert!(first["spec"]["affinity"].to_string().contains("worker-2"));
        assert_eq!((&second["spec"]["affinity"], second.text("spec.nodeSelector.disk")), (&Value::Null, "ssd"));
    }

    #[test]
    fn the_pod_has_the_limits_that_no_range_supplies() {
        let range = json!({"kind": "LimitRange", "spec": {"limits": [{"default": {"memory": "1Gi"}}]}});
        let pod =
            pod(&json!({}), CopyCommand::Write, None, &Inventory::from_iter([range, json!({"kind": "ResourceQuota"})]));
        assert_eq!(pod["spec"]["containers"][0]["resources"], json!({"limits": {"cpu": "100m"}}));
    }
}
