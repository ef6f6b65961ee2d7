//! The VolumeBinding and VolumeRestrictions filters: a pod goes where its claims are bound, or can be bound.
//!
//! The scheduler only binds the pod. The volume controller then binds each waiting claim on the pod's node.

use crate::verdict::Reason;
use crate::{Model, NodeInfo, PodInfo};
use objects::storage::{Claim, ClaimUse, Class, LOCAL_DRIVER, Volume, best_match};
use objects::{Key, Record, registry};
use std::collections::{BTreeMap, BTreeSet};

type Projected<T> = BTreeMap<Key, T>;

#[derive(Debug, Default)]
pub(crate) struct Storage {
    claims: Projected<Claim>,
    volumes: Projected<Volume>,
    classes: Projected<Class>,
}

/// Returns whether the projection changed.
fn update<T: PartialEq>(known: &mut Projected<T>, key: &Key, new: Option<T>) -> bool {
    let has_changed = known.get(key) != new.as_ref();
    match new {
        Some(new) => known.insert(key.clone(), new),
        None => known.remove(key),
    };
    has_changed
}

impl Storage {
    pub(crate) fn update(&mut self, key: &Key, record: Option<&Record>) -> bool {
        match key.kind {
            registry::PERSISTENT_VOLUME_CLAIM => update(&mut self.claims, key, record.map(Claim::of)),
            registry::PERSISTENT_VOLUME => update(&mut self.volumes, key, record.map(Volume::of)),
            _ => update(&mut self.classes, key, record.map(Class::of)),
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.claims.keys().chain(self.volumes.keys()).chain(self.classes.keys())
    }

    fn claim(&self, key: &Key) -> Option<&Claim> {
        self.claims.get(key)
    }

    fn class(&self, claim: &Claim) -> Option<&Class> {
        self.classes.get(&Key::new(registry::STORAGE_CLASS, "", &claim.class))
    }
}

/// What a pod's claims require of its node.
#[derive(Default)]
pub(crate) struct Needs<'a> {
    /// Why no node can take the pod.
    obstacle: Option<Reason>,
    bound: Vec<&'a Volume>,
    waiting: Vec<(&'a Claim, &'a Class)>,
    /// Nodes on which other pods use the same claims, which cannot be on two nodes.
    nodes: BTreeSet<&'a str>,
    /// The volumes that the waiting claims of placed pods will not take.
    free: Vec<&'a Volume>,
}

pub(crate) fn needs<'a>(model: &'a Model, pod: &'a PodInfo) -> Needs<'a> {
    let mut needs = Needs::default();
    needs.obstacle = pod.claims.iter().find_map(|used| needs.add(model, used).err());
    if !needs.waiting.is_empty() {
        needs.free = model.storage.volumes.values().filter(|volume| volume.claim.is_none()).collect();
        let own = |claim: &Claim| pod.claims.iter().any(|used| used.claim == claim.key);
        let pending = model
            .claim_users()
            .filter_map(|(node, _, used)| Some((&used.claim, (model.node(node)?, model.storage.claim(&used.claim)?))));
        for (node, claim) in pending
            .filter(|(_, (_, claim))| claim.volume.is_empty() && !own(claim))
            .collect::<BTreeMap<_, _>>()
            .into_values()
        {
            take(&mut needs.free, claim, node);
        }
    }
    needs
}

/// Takes the volume that a claim would be bound to on a node. Returns whether there is one.
fn take(free: &mut Vec<&Volume>, claim: &Claim, node: &NodeInfo) -> bool {
    let best = best_match(claim, free.iter().copied().filter(|volume| volume.allows(&node.name, &node.labels)));
    best.inspect(|best| free.retain(|volume| volume.name != best.name)).is_some()
}

impl<'a> Needs<'a> {
    fn add(&mut self, model: &'a Model, used: &'a ClaimUse) -> Result<(), Reason> {
        let (storage, name) = (&model.storage, &used.claim.name);
        let problem = |what: &str| Reason::Claim(format!("persistentvolumeclaim {name:?} {what}"));
        let claim = storage.claim(&used.claim).ok_or_else(|| problem("not found"))?;
        if claim.is_deleting {
            return Err(problem("is being deleted"));
        }
        if used.owner.is_some() && used.owner != claim.controller {
            return Err(problem("was not created for this pod"));
        }
        for (node, other, _) in model.claim_users().filter(|(_, _, theirs)| theirs.claim == used.claim) {
            if claim.has_only("ReadWriteOncePod") {
                return Err(problem("has the ReadWriteOncePod access mode and is used by another pod"));
            }
            // A pod that is terminating on an unreachable node does not hold its ReadWriteOnce claim.
            let is_lost = other.leaving
                && model
                    .node(node)
                    .is_none_or(|node| node.taints.iter().any(|taint| taint.key == "node.kubernetes.io/unreachable"));
            if !claim.is_bound || (claim.has_only("ReadWriteOnce") && !is_lost) {
                self.nodes.insert(node);
            }
        }
        if claim.is_bound {
            let volume = storage.volumes.get(&Key::new(registry::PERSISTENT_VOLUME, "", &claim.volume));
            self.bound.push(volume.ok_or_else(|| problem("is bound to a volume that does not exist"))?);
            return Ok(());
        }
        let is_reserved = storage.volumes.values().any(|volume| volume.is_reserved_for(claim));
        match storage.class(claim).filter(|class| class.waits && claim.volume.is_empty() && !is_reserved) {
            Some(class) => self.waiting.push((claim, class)),
            None => return Err(Reason::Claim("pod has unbound immediate PersistentVolumeClaims".into())),
        }
        self.nodes.extend(claim.selected_node.as_deref().filter(|node| model.node(node).is_some()));
        Ok(())
    }
}

impl Needs<'_> {
    pub(crate) fn check(&self, node: &NodeInfo) -> Option<Reason> {
        let needs = self;
        let mut free = needs.free.clone();
        let mut can_bind = |(claim, class): &(&Claim, &Class)| {
            let is_supported =
                class.provisioner != LOCAL_DRIVER || (node.has_volumes && claim.unsupported_locally().is_none());
            take(&mut free, claim, node) || (is_supported && class.can_provision_on(&node.labels))
        };
        match () {
            () if needs.obstacle.is_some() => needs.obstacle.clone(),
            () if !needs.bound.iter().all(|volume| volume.allows(&node.name, &node.labels)) => {
                Some(Reason::VolumeAffinity)
            }
            () if needs.nodes.iter().any(|other| *other != node.name) => Some(Reason::VolumeElsewhere),
            () if !needs.waiting.iter().all(&mut can_bind) => Some(Reason::NoVolume),
            () => None,
        }
    }
}
