//! Keeps the host name that a Deployment selects equal to that of its volumes' node, if the Deployment asks for it.

use crate::{Context, Definition, Plan};
use api::move_plan::Member;
use objects::storage::SELECTED_NODE;
use objects::views::Deployment;
use objects::volumes::moves::{FOLLOWS, HOSTNAME, follows_volumes};
use objects::{Event, Key, Record, registry};
use state::View;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "volume-followers",
    watches: &[(registry::DEPLOYMENT, changed_follower), (registry::PERSISTENT_VOLUME_CLAIM, followers_of_claim)],
    other_keys: |view| followers("", view),
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "volume-mover";

fn followers(namespace: &str, view: &View) -> Vec<Key> {
    let deployments = view.list(registry::DEPLOYMENT, namespace, None);
    deployments.filter(|one| one.annotation(FOLLOWS).is_some()).map(|one| one.key.clone()).collect()
}

/// A Deployment's generation also changes with its annotations.
fn changed_follower(event: &state::Event, _: &View) -> Vec<Key> {
    let is_changed = |new: &&Arc<Record>| {
        event.old.as_ref().is_none_or(|old| old.header.generation != new.header.generation)
            && new.annotation(FOLLOWS).is_some()
    };
    event.new.iter().filter(is_changed).map(|new| new.key.clone()).collect()
}

/// The switch of a move changes the node of the claim too.
fn followers_of_claim(event: &state::Event, view: &View) -> Vec<Key> {
    let place = |claim: &Arc<Record>| (claim.annotation(SELECTED_NODE).map(String::from), claim.header.phase.clone());
    if event.new.is_none() || event.old.as_ref().map(place) == event.new.as_ref().map(place) {
        return Vec::new();
    }
    followers(&event.key.namespace, view)
}

/// The host name of the node that has all the built-in volumes of a Deployment.
fn host_of_volumes<'a>(deployment: &Record, view: &'a View) -> Option<&'a str> {
    let volumes = deployment.view::<Deployment>().spec().template().spec().volumes();
    let names = volumes.iter().map(|volume| volume.persistent_volume_claim().claim_name());
    let keys = names.map(|name| Key::new(registry::PERSISTENT_VOLUME_CLAIM, &deployment.key.namespace, name));
    let mut nodes = BTreeSet::from_iter(keys.filter_map(|key| Some(Member::of(view.get(&key)?, view)?.node())));
    if nodes.len() > 1 {
        return None;
    }
    let node = nodes.pop_first()?;
    view.get(&Key::new(registry::NODE, "", node))?.view::<objects::views::Object>().label(HOSTNAME)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key).filter(|one| follows_volumes(one.view())) else { return plan };
    let selected = record.view::<Deployment>().spec().template().spec().node_selector().get(HOSTNAME);
    let Some(host) = host_of_volumes(record, view).filter(|host| selected.is_some_and(|own| own != *host)) else {
        return plan;
    };
    let mut deployment = record.value();
    Deployment::edit(&mut deployment).spec().template().spec().node_selector().insert(HOSTNAME, host);
    plan.update(record, deployment);
    let message = format!("Selecting the host {host}, which has its volumes");
    plan.tell(record, COMPONENT, Event::normal("FollowingVolumes", message), context);
    plan
}
