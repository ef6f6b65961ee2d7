//! The VolumeBinding and VolumeRestrictions filters: a pod goes where its claims are bound, or can be bound.
//!
//! The scheduler only binds the pod. The volume controller then binds each waiting claim on the pod's node.

use crate::verdict::Reason;
use crate::volume_drivers::Drivers;
use crate::{Model, NodeInfo, PodInfo, Relocation};
use objects::storage::{Claim, ClaimUse, Class, LOCAL_DRIVER, Volume, best_match};
use objects::volumes::SIZED_DRIVER;
use objects::{Key, Record, registry};
use std::collections::{BTreeMap, BTreeSet};

type Projected<T> = BTreeMap<Key, T>;

#[derive(Debug, Default)]
pub(crate) struct Storage {
    claims: Projected<Claim>,
    volumes: Projected<Volume>,
    classes: Projected<Class>,
    drivers: Drivers,
    /// The claims that name no volume.
    unbound: BTreeSet<Key>,
    /// The volumes by the claim that they are bound to or reserved for.
    by_claim: BTreeMap<Option<Key>, BTreeSet<Key>>,
    /// The bytes of each node's `sized` volumes.
    sized: BTreeMap<String, i128>,
    /// The claims that restrict no pod, while a node is chosen for their volumes.
    pub(crate) ignored: BTreeSet<Key>,
}

/// Returns whether the projection changed.
pub(crate) fn update<T: PartialEq>(known: &mut Projected<T>, key: &Key, new: Option<T>) -> bool {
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
            registry::PERSISTENT_VOLUME_CLAIM => self.update_claim(key, record.map(Claim::of)),
            registry::PERSISTENT_VOLUME => self.update_volume(key, record.map(Volume::of)),
            registry::STORAGE_CLASS => update(&mut self.classes, key, record.map(Class::of)),
            _ => self.drivers.update(key, record),
        }
    }

    fn update_claim(&mut self, key: &Key, new: Option<Claim>) -> bool {
        if new.as_ref().is_some_and(|claim| claim.volume.is_empty()) {
            self.unbound.insert(key.clone());
        } else {
            self.unbound.remove(key);
        }
        update(&mut self.claims, key, new)
    }

    fn update_volume(&mut self, key: &Key, new: Option<Volume>) -> bool {
        let old = self.volumes.remove(key);
        let has_changed = old != new;
        old.inspect(|old| self.index(key, old, -1));
        if let Some(new) = new {
            self.index(key, &new, 1);
            self.volumes.insert(key.clone(), new);
        }
        has_changed
    }

    /// Adds a volume to the indexes with `sign` 1, and removes it with -1.
    fn index(&mut self, key: &Key, volume: &Volume, sign: i128) {
        let claim = volume.claim.as_ref().map(|(claim, _)| claim.clone());
        if sign > 0 {
            self.by_claim.entry(claim).or_default().insert(key.clone());
        } else if self.by_claim.get_mut(&claim).is_some_and(|volumes| volumes.remove(key) && volumes.is_empty()) {
            self.by_claim.remove(&claim);
        }
        if let (SIZED_DRIVER, Some(node)) = (volume.driver.as_str(), &volume.node) {
            let total = self.sized.remove(node).unwrap_or(0) + sign * i128::from(volume.bytes);
            self.sized.extend((total != 0).then(|| (node.clone(), total)));
        }
    }

    fn volumes_of(&self, claim: Option<&Key>) -> impl Iterator<Item = &Volume> + use<'_> {
        self.by_claim.get(&claim.cloned()).into_iter().flatten().map(|key| &self.volumes[key])
    }

    fn has_reserved_volume(&self, claim: &Claim) -> bool {
        self.volumes_of(Some(&claim.key)).any(|volume| volume.is_reserved_for(claim))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.claims.keys().chain(self.volumes.keys()).chain(self.classes.keys()).chain(self.drivers.keys())
    }

    fn claim(&self, key: &Key) -> Option<&Claim> {
        self.claims.get(key)
    }

    pub(crate) fn has_claim(&self, key: &Key) -> bool {
        self.claims.contains_key(key)
    }

    /// The driver of a claim's volume, or of the volume that it will get.
    fn driver(&self, claim: &Claim) -> Option<&str> {
        match self.volumes.get(&Key::new(registry::PERSISTENT_VOLUME, "", &claim.volume)) {
            Some(volume) => Some(&volume.driver),
            None => Some(&self.class(claim)?.provisioner),
        }
    }

    fn driver_of(&self, used: &ClaimUse) -> Option<&str> {
        self.driver(self.claim(&used.claim)?)
    }

    /// Why a node cannot hold the volumes of these bound claims. A `local` volume of unknown size needs some space.
    pub(crate) fn check_room(&self, relocation: Relocation, node: &NodeInfo) -> Option<Reason> {
        let mut needed = i128::from(relocation.local_bytes);
        for claim in relocation.claims.iter().filter_map(|key| self.claim(key)) {
            if self.class(claim).is_some_and(|class| !class.allows_topology(&node.labels)) {
                return Some(Reason::NoVolume);
            }
            let volume = self.volumes.get(&Key::new(registry::PERSISTENT_VOLUME, "", &claim.volume));
            match volume {
                Some(volume) if volume.driver == SIZED_DRIVER => needed += i128::from(volume.bytes),
                _ => needed = needed.max(1),
            }
        }
        (!relocation.is_reserved && needed > self.free_bytes(node)).then_some(Reason::NoStorage)
    }

    /// The space of a node that no `sized` volume has.
    pub(crate) fn free_bytes(&self, node: &NodeInfo) -> i128 {
        i128::from(node.sized_bytes) - self.sized.get(node.name.as_str()).copied().unwrap_or(0)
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
    /// The pod's claims for each CSI driver.
    by_driver: BTreeMap<&'a str, BTreeSet<&'a Key>>,
    /// The bytes of the `sized` volumes that each node's placed pods will get.
    promised: BTreeMap<&'a str, i128>,
    /// `None` for a pod without claims.
    model: Option<&'a Model>,
}

pub(crate) fn needs<'a>(model: &'a Model, pod: &'a PodInfo) -> Needs<'a> {
    let (mut needs, storage) = (Needs::default(), &model.storage);
    let claims = || pod.claims.iter().filter(|used| !storage.ignored.contains(&used.claim));
    needs.obstacle = claims().find_map(|used| needs.add(model, used).err());
    for used in claims() {
        needs.model = Some(model);
        if let Some(driver) = storage.driver_of(used).filter(|driver| storage.drivers.is_required(driver)) {
            needs.by_driver.entry(driver).or_default().insert(&used.claim);
        }
    }
    if needs.waiting.is_empty() {
        return needs;
    }
    needs.free = storage.volumes_of(None).collect();
    let wants_sized = needs.waiting.iter().any(|(_, class)| class.provisioner == SIZED_DRIVER);
    if needs.free.is_empty() && !wants_sized {
        return needs;
    }
    // The other unbound claims whose pods are placed.
    for key in storage.unbound.iter().filter(|key| pod.claims.iter().all(|used| used.claim != **key)) {
        let (claim, user) = (&storage.claims[key], model.users_of(key).last());
        let Some(node) = user.and_then(|(node, _)| model.node(node)) else { continue };
        take(&mut needs.free, claim, node);
        if storage.driver(claim) == Some(SIZED_DRIVER) && !storage.has_reserved_volume(claim) {
            *needs.promised.entry(&node.name).or_default() += i128::from(claim.bytes);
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
        for (node, other) in model.users_of(&used.claim) {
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
            let volume = volume.ok_or_else(|| problem("is bound to a volume that does not exist"))?;
            if volume.is_held {
                return Err(problem("is being moved or restored"));
            }
            self.bound.push(volume);
            return Ok(());
        }
        let is_sized = storage.class(claim).is_some_and(|class| class.provisioner == SIZED_DRIVER);
        if is_sized && claim.source.is_some() && claim.selected_node.is_none() {
            return Err(problem("waits for its data source"));
        }
        let is_reserved = storage.has_reserved_volume(claim);
        match storage.class(claim).filter(|class| class.waits && claim.volume.is_empty() && !is_reserved) {
            Some(class) => self.waiting.push((claim, class)),
            None => return Err(Reason::Claim("pod has unbound immediate PersistentVolumeClaims".into())),
        }
        self.nodes.extend(claim.selected_node.as_deref().filter(|node| model.node(node).is_some()));
        Ok(())
    }
}

impl Needs<'_> {
    /// Why the claims that wait for a node cannot get volumes on this one.
    fn check_waiting(&self, node: &NodeInfo) -> Option<Reason> {
        let (storage, name, mut free) = (&self.model?.storage, node.name.as_str(), self.free.clone());
        let mut sized: i128 = storage.sized.get(name).into_iter().chain(self.promised.get(name)).sum();
        for (claim, class) in &self.waiting {
            if take(&mut free, claim, node) {
                continue;
            }
            let provisioner = class.provisioner.as_str();
            let is_supported =
                (provisioner != LOCAL_DRIVER || node.has_volumes) && claim.unsupported_by(provisioner).is_none();
            if !is_supported || !class.can_provision_on(&node.labels) {
                return Some(Reason::NoVolume);
            }
            if provisioner == SIZED_DRIVER {
                sized += i128::from(claim.bytes);
            }
            let has_space = provisioner != SIZED_DRIVER || sized <= node.sized_bytes.into();
            if !has_space || !storage.drivers.has_capacity(provisioner, claim, node) {
                return Some(Reason::NoStorage);
            }
        }
        None
    }

    fn check_drivers(&self, node: &NodeInfo) -> Option<Reason> {
        let model = self.model?;
        for (driver, own) in &self.by_driver {
            let Some(limit) = model.storage.drivers.limit(&node.name, driver) else {
                return Some(Reason::NoVolumeDriver);
            };
            // Only a node that could be at its limit has its pods examined.
            if own.len() + model.n_claim_uses(&node.name) <= limit {
                continue;
            }
            let uses = model.pods_on(&node.name).flat_map(|pod| &pod.claims);
            let attached = uses.filter(|used| model.storage.driver_of(used) == Some(driver)).map(|used| &used.claim);
            if attached.chain(own.iter().copied()).collect::<BTreeSet<_>>().len() > limit {
                return Some(Reason::TooManyVolumes);
            }
        }
        None
    }

    pub(crate) fn check(&self, node: &NodeInfo) -> Option<Reason> {
        if self.obstacle.is_some() {
            return self.obstacle.clone();
        }
        if !self.bound.iter().all(|volume| volume.allows(&node.name, &node.labels)) {
            return Some(Reason::VolumeAffinity);
        }
        if self.nodes.iter().any(|other| *other != node.name) {
            return Some(Reason::VolumeElsewhere);
        }
        self.check_waiting(node).or_else(|| self.check_drivers(node))
    }
}
