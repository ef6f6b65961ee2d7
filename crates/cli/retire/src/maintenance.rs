//! The steps of `balsa node drain` after the node is empty, and those of `balsa node resume`.

use crate::cordon::Record;
use crate::drain::{self, WAIT_MAX_MS};
use crate::host::{self, Host, is_healthy};
use crate::steps::{Steps, wait};
use anyhow::{Result, bail, ensure};
use cli_support::{connection, eprintln, println};
use objects::kinds::service::ANNOUNCED_BY;
use objects::maintenance::REPLACE_FIRST;
use objects::node_failure::controller_of;
use objects::views::{Object, Pod};
use objects::{Value, json};
use protos::cluster::TransferLeaderRequest;
use protos::cluster::cluster_client::ClusterClient;
use std::time::Duration;
use volume_commands::api::{Api, Name, node_path};

const HANDOVER_MAX: Duration = Duration::from_secs(30);
const RETURN_MAX: Duration = Duration::from_millis(WAIT_MAX_MS.unsigned_abs());
/// For the scheduler to bind the pods that have waited for the node.
const BINDING: Duration = Duration::from_secs(1);

impl Steps<'_> {
    /// The virtual IP address follows the leader.
    fn hand_over_leadership(&self) -> Result<()> {
        let Some(master) = &self.host.master else { return Ok(()) };
        let status = connection::present_status(&self.api.access)?;
        let has_successor =
            status.members.iter().any(|other| other.voter && other.id != master.id && is_healthy(other));
        if status.leader != master.name || !has_successor {
            return Ok(());
        }
        let transferred = connection::call(&self.api.access, async |channel| {
            ClusterClient::new(channel).transfer_leader(TransferLeaderRequest::default()).await
        })?;
        println!("{} is now the leader.", transferred.leader);
        Ok(())
    }

    /// The masters move the addresses, because the node has the label that excludes it.
    fn await_addresses(&self) -> Result<()> {
        let mut kept = Vec::new();
        wait(HANDOVER_MAX, || {
            kept = self.api.list(&inventory::resource("Service"))?;
            kept.retain(|service| Object::of(service).annotation(ANNOUNCED_BY) == Some(&self.host.name));
            Ok(kept.is_empty() || self.host.other_nodes.is_empty())
        })?;
        for service in &kept {
            eprintln!("warning: no other node can announce the address of Service {}", Name::of(service));
        }
        Ok(())
    }

    pub(crate) fn drain(&self, plan: &crate::plan::Plan) -> Result<()> {
        self.empty_node(plan)?;
        self.await_addresses()?;
        self.hand_over_leadership()?;
        let name = &self.host.name;
        println!("{name} can be shut down. Afterwards, run `balsa node resume {name}`.");
        Ok(())
    }
}

/// What has not come back yet.
fn absent_role(api: &Api, host: &Host) -> Result<Option<String>> {
    if host.node.is_some() && !api.get(&node_path(&host.name))?.is_some_and(|node| host::is_ready(&node)) {
        return Ok(Some(format!("node {} is not ready", host.name)));
    }
    let Some(master) = &host.master else { return Ok(None) };
    let status = connection::present_status(&api.access)?;
    let has_returned = |member: &protos::cluster::Member| {
        member.name == master.name && member.reachable == Some(true) && member.caught_up == Some(true)
    };
    Ok((!status.members.iter().any(has_returned)).then(|| format!("the master {} has not caught up", master.name)))
}

/// Nothing says that the pod of a Job has ever been ready.
fn unready_pod(api: &Api, node: &str, record: &Record) -> Result<Option<String>> {
    let is_missing = |pod: &&Value| {
        !inventory::pods::has_finished(pod)
            && !drain::is_terminating(pod)
            && !drain::is_ready(pod)
            && !record.applications.iter().any(|application| application.excuses(pod))
    };
    let mut pods = api.pods_on(node)?;
    pods.retain(|pod| controller_of(Pod::of(pod)) != Some(("batch/v1", "Job")));
    Ok(pods.iter().find(is_missing).map(|pod| format!("pod {} is not ready", Name::of(pod))))
}

/// Prints each cause once.
fn until_none(mut cause: impl FnMut() -> Result<Option<String>>) -> Result<()> {
    let mut last = None;
    wait(RETURN_MAX, || {
        let latest = cause()?;
        if latest != last
            && let Some(latest) = &latest
        {
            eprintln!("Waiting: {latest}.");
        }
        last = latest;
        Ok(last.is_none())
    })?;
    let Some(last) = last else { return Ok(()) };
    bail!("{last} after 10 min; repair that and run this command again, or pass --no-wait")
}

/// The node counts as drained until its pods serve, so that no other host is drained meanwhile.
pub(crate) fn resume(api: &Api, host: &Host, waits: bool) -> Result<()> {
    let name = &host.name;
    ensure!(
        host.node.is_some() || host.master.is_some(),
        "no node or master is named {name}; run `balsa get nodes` and `balsa members list`"
    );
    if waits {
        until_none(|| absent_role(api, host))?;
    }
    if let Some(record) = host.node.as_ref().map(Record::of).transpose()?.flatten() {
        for pod in host.pods.iter().filter(|pod| drain::is_marked(pod)) {
            api.merge(&Name::of(pod).path("Pod"), &json!({"metadata": {"labels": {REPLACE_FIRST: null}}}))?;
        }
        api.merge(&node_path(name), &record.reopen())?;
        if waits {
            std::thread::sleep(BINDING);
            until_none(|| unready_pod(api, name, &record))?;
        }
        api.merge(&node_path(name), &Record::removal())?;
    }
    let node = api.get(&node_path(name))?.unwrap_or_default();
    if objects::views::Node::of(&node).spec().unschedulable() {
        println!("{name} is not drained. It stays cordoned until you run `kubectl uncordon {name}`.");
    } else {
        println!("{name} is in service.");
    }
    Ok(())
}
