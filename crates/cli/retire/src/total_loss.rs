//! `balsa volume restore --lost`: retires every node that is not ready, and restores every claim whose data is missing.

use crate::host::{Host, is_ready};
use crate::steps::{Steps, wait};
use crate::{Membership, Options};
use anyhow::{Result, ensure};
use cli_support::println;
use cli_support::progress::Progress;
use objects::views::Object;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use volume_commands::api::{Api, Name};
use volume_commands::list;
use volume_commands::restore::{self, Selection};

/// A restored cluster takes a while to notice that its nodes are gone, and a new worker to report its volumes.
const SETTLE_MAX: Duration = Duration::from_secs(120);

/// Whether a node is ready, every ready node responds, and every claim that such a node lacks is `Lost`.
fn has_settled(api: &Api) -> Result<bool> {
    let mut sizes = BTreeMap::new();
    for node in api.list(&inventory::resource("Node"))?.iter().filter(|node| is_ready(node)) {
        let name = Object::of(node).name();
        let Some(reported) = list::sizes_on(api, name) else { return Ok(false) };
        sizes.insert(name.to_string(), reported);
    }
    let claims = list::claims(api, "")?;
    let mut bound = claims.iter().filter(|claim| claim.phase == "Bound");
    Ok(!sizes.is_empty()
        && bound.all(|claim| sizes.get(&claim.node).is_none_or(|on_node| on_node.get(&claim.handle).is_some())))
}

/// Also those that an interrupted run has deleted before their claims were restored.
fn lost_nodes(api: &Api) -> Result<BTreeSet<String>> {
    let nodes = api.list(&inventory::resource("Node"))?;
    let mut lost = BTreeSet::from_iter(
        nodes.iter().filter(|node| !is_ready(node)).map(|node| Object::of(node).name().to_string()),
    );
    let stranded = list::claims(api, "")?.into_iter().filter(|claim| !claim.node.is_empty() && !claim.is_node_ready);
    lost.extend(stranded.map(|claim| claim.node));
    Ok(lost)
}

fn read_host(api: &Api, name: &str) -> Result<Host> {
    let mut host = Host::read(api, name)?;
    // The new master can have the name or the address of a lost host.
    host.master.take_if(|master| master.reachable != Some(false));
    Ok(host)
}

pub fn run(api: &Api, is_confirmed: bool, membership: &dyn Membership) -> Result<()> {
    let progress = Progress::start("Waiting for the nodes to report their volumes");
    ensure!(
        wait(SETTLE_MAX, || has_settled(api))?,
        "no node is ready, or a ready one does not report its volumes; start a worker, and check `balsa get nodes`"
    );
    drop(progress);
    let mut hosts = Vec::new();
    for name in lost_nodes(api)? {
        let host = read_host(api, &name)?;
        let plan = crate::plan_for_lost(api, &host)?;
        ensure!(
            plan.blockers.is_empty(),
            "{name} cannot be retired until the blockers are resolved; nothing was changed"
        );
        hosts.push((host, plan));
    }
    if !hosts.is_empty() {
        volume_commands::confirm("These hosts are retired, and must stay switched off.", is_confirmed)?;
    }
    let options = Options::default();
    let retire = |(host, plan): &(Host, _)| Steps { api, membership, args: &options, host }.retire_lost(plan);
    let mut results = Vec::from_iter(hosts.iter().map(retire));
    for claim in list::claims(api, "")?.into_iter().filter(|claim| claim.phase == "Lost" && claim.is_node_ready) {
        let name = Name { namespace: claim.namespace, name: claim.name };
        if claim.n_backups == 0 && !claim.unprotected.is_empty() && claim.secret.is_empty() {
            println!("{name} has no backup. To start with an empty volume, delete the claim and its pods.");
            results.push(Ok(()));
        } else {
            results.push(restore::in_place(api, &[name], &Selection::default()));
        }
    }
    if results.is_empty() {
        println!("No node and no volume is lost.");
    }
    volume_commands::all_of(results)
}
