//! The cluster as the scheduler sees it. It follows the events of the state, at a cost that does not depend on the
//! number of nodes.

use crate::columns::{Columns, Slot};
use crate::pass::Passes;
use crate::pod::{PodTerm, Template};
use crate::preemption::Budget;
use crate::queue::{Cure, Queue};
use crate::tallies::{Namespaces, Tallies};
use crate::{NodeInfo, PodInfo};
use compact_str::CompactString;
use objects::scheduling::{self, Profile, Settings};
use objects::selector::Selector;
use objects::views::Pod;
use objects::{Key, KindId, Record, Revision, registry};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The kinds that the model follows. Its settings are read at each `sync` too.
pub const KINDS: [KindId; 15] = [
    registry::NAMESPACE,
    registry::NODE,
    registry::REPLICA_SET,
    registry::STATEFUL_SET,
    registry::REPLICATION_CONTROLLER,
    registry::PERSISTENT_VOLUME_CLAIM,
    registry::PERSISTENT_VOLUME,
    registry::STORAGE_CLASS,
    registry::CSI_DRIVER,
    registry::CSI_NODE,
    registry::CSI_CAPACITY,
    registry::POD_DISRUPTION_BUDGET,
    registry::RUNTIME_CLASS,
    registry::JOB,
    registry::POD,
];

#[derive(Debug, Default)]
pub struct Model {
    /// The revision up to which events are applied.
    position: Option<Revision>,
    /// The object that is being read or placed. After a panic, it is the likely cause.
    pub(crate) working_on: Option<Key>,
    /// Objects that are treated as absent.
    excluded: std::collections::BTreeSet<Key>,
    pub(crate) columns: Columns,
    pub(crate) tallies: Tallies,
    pub(crate) passes: Passes,
    pub(crate) queue: Queue,
    pods: BTreeMap<Key, Entry>,
    pub(crate) namespaces: Namespaces,
    pub(crate) storage: crate::volumes::Storage,
    pub(crate) reservations: crate::reservations::Reservations,
    /// Selectors of replicated workloads, for the spread that pods get by default.
    sets: BTreeMap<Key, Option<Selector>>,
    pub(crate) budgets: BTreeMap<Key, Budget>,
    pub settings: Settings,
    settings_revision: Option<Revision>,
    /// The number of placed pods of each priority.
    pub(crate) priorities: BTreeMap<i64, i64>,
    /// The placed pods that use each claim.
    users: BTreeMap<Key, BTreeSet<Key>>,
    /// The members of each gang, by namespace and name.
    pub(crate) gangs: BTreeMap<(CompactString, String), BTreeSet<Key>>,
    /// The members of gangs that have succeeded, with the gang's name and their controller's UID.
    pub(crate) succeeded: BTreeMap<Key, (String, CompactString)>,
    /// The Jobs that run a gang. They also count the members that were deleted after they succeeded.
    pub(crate) gang_jobs: BTreeMap<Key, crate::gang::Progress>,
    /// The pods that opted in to rebalancing, and the last one that was examined.
    pub(crate) movable: BTreeSet<Key>,
    pub(crate) examined: Option<Key>,
    /// Gated pods that have not been reported yet.
    pub(crate) gated: BTreeSet<Key>,
    pub(crate) news: News,
    /// The template of the last pod that came, so that the pods of a workload share one before any is placed.
    latest: Option<Arc<Template>>,
}

/// What has happened since the parked pods were last looked through.
#[derive(Clone, Debug, Default)]
pub(crate) struct News {
    cures: BTreeSet<Cure>,
    arrivals: BTreeSet<Arc<Template>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Standing {
    /// As stored: bound if it has a slot.
    Stored,
    /// Its binding is on its way.
    Assumed,
    /// It holds room on its slot while its victims leave, and still waits.
    Nominated,
}

#[derive(Debug)]
struct Entry {
    uid: CompactString,
    revision: Revision,
    pod: Arc<PodInfo>,
    slot: Option<Slot>,
    standing: Standing,
}

pub(crate) fn is_finished(pod: &Record) -> bool {
    matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// Whether an update of a pod, such as a new status, leaves its projection as it is.
fn is_same_pod(old: &Record, new: &Record) -> bool {
    let (a, b) = (&old.header, &new.header);
    // After a change of the spec, which may be a resize, the requests also depend on the status.
    let is_nominated = |pod: &Record| pod.view::<Pod>().status().nominated_node_name().is_some();
    (b.node_name.is_some() || !(is_nominated(old) || is_nominated(new)))
        && b.generation == 1
        && (&a.uid, a.generation, &a.labels, &a.owners, a.deletion.is_some())
            == (&b.uid, b.generation, &b.labels, &b.owners, b.deletion.is_some())
        && old.annotation(scheduling::REBALANCE) == new.annotation(scheduling::REBALANCE)
}

/// Stores or removes an entry, and returns whether that changed the map.
fn set<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> bool {
    let has_changed = map.get(&key) != value.as_ref();
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
    has_changed
}

impl Model {
    /// An empty model that treats these objects as absent.
    pub fn excluding(keys: impl IntoIterator<Item = Key>) -> Model {
        Model { excluded: keys.into_iter().collect(), ..Model::default() }
    }

    /// Reads an excluded object after all.
    pub fn include(&mut self, key: &Key, view: &View) {
        if self.excluded.remove(key) {
            self.update(key, None, view);
        }
    }

    /// The object that was being read or placed when a call panicked.
    pub fn suspect(&self) -> Option<&Key> {
        self.working_on.as_ref()
    }

    /// Brings the model to `view`.
    pub fn sync(&mut self, view: &View) {
        let position = self.position.replace(view.revision());
        let settings_revision = view.get(&scheduling::key()).map(|record| record.header.revision);
        if std::mem::replace(&mut self.settings_revision, settings_revision) != settings_revision
            && std::mem::replace(&mut self.settings, Settings::of(view)).profiles != self.settings.profiles
        {
            self.reset();
        }
        for kind in KINDS {
            // Each changed key, with its record at the position if that is known.
            let mut changed: BTreeMap<Key, Option<Arc<Record>>> = BTreeMap::new();
            match position.and_then(|position| view.events_after(kind, position).ok()) {
                Some(events) => events
                    .iter()
                    .for_each(|event| _ = changed.entry(event.key.clone()).or_insert_with(|| event.old.clone())),
                None => changed.extend(
                    view.list(kind, "", None)
                        .map(|record| record.key.clone())
                        .chain(self.known(kind))
                        .map(|key| (key, None)),
                ),
            }
            changed.iter().for_each(|(key, old)| self.update(key, old.as_deref(), view));
        }
    }

    fn known(&self, kind: KindId) -> Vec<Key> {
        let named = |name: &CompactString| Key::new(kind, "", name);
        match kind {
            registry::NODE => self.columns.slots.keys().map(named).collect(),
            registry::NAMESPACE => self.namespaces.keys().map(named).collect(),
            registry::POD => self.pods.keys().chain(self.succeeded.keys()).cloned().collect(),
            registry::JOB => self.gang_jobs.keys().cloned().collect(),
            _ => self
                .sets
                .keys()
                .chain(self.budgets.keys())
                .chain(self.storage.keys())
                .filter(|key| key.kind == kind)
                .cloned()
                .collect(),
        }
    }

    fn update(&mut self, key: &Key, old: Option<&Record>, view: &View) {
        if !self.excluded.contains(key) {
            self.working_on = Some(key.clone());
            self.read(key, old, view);
            self.working_on = None;
        }
    }

    fn read(&mut self, key: &Key, old: Option<&Record>, view: &View) {
        let record = view.get(key).map(|record| &**record);
        match key.kind {
            registry::POD => {
                set(&mut self.succeeded, key.clone(), record.and_then(crate::gang::succeeded_in));
                self.update_pod(key, old, record.filter(|pod| !is_finished(pod)), view);
            }
            registry::NODE => {
                self.note(Cure::Cluster, |model| model.columns.set_node(&key.name, record.map(NodeInfo::of)))
            }
            registry::NAMESPACE => {
                if set(&mut self.namespaces, key.name.clone(), record.map(|namespace| namespace.header.labels.to_map()))
                {
                    self.tallies.drop_selections();
                    self.news.cures.insert(Cure::Cluster);
                }
            }
            // The pods that wait are read again, with the handler that their class has now.
            registry::RUNTIME_CLASS => {
                let waiting =
                    self.pods.iter().filter(|(_, entry)| entry.slot.is_none() && !entry.pod.features.is_empty());
                for pod in waiting.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                    self.remove(&pod);
                    self.read(&pod, None, view);
                }
            }
            registry::JOB => {
                let progress = record.and_then(crate::gang::Progress::of);
                self.note(Cure::Cluster, |model| set(&mut model.gang_jobs, key.clone(), progress));
            }
            registry::POD_DISRUPTION_BUDGET => {
                if set(&mut self.budgets, key.clone(), record.map(Budget::of)) {
                    self.passes.drop_costs();
                }
            }
            registry::PERSISTENT_VOLUME => {
                self.update_reservation(key, record);
                self.note(Cure::Storage, |model| model.storage.update(key, record));
            }
            registry::PERSISTENT_VOLUME_CLAIM
            | registry::STORAGE_CLASS
            | registry::CSI_DRIVER
            | registry::CSI_NODE
            | registry::CSI_CAPACITY => self.note(Cure::Storage, |model| model.storage.update(key, record)),
            // Selectors change only with the spec.
            _ if old.zip(record).is_some_and(|(old, new)| {
                new.header.generation > 0
                    && (&old.header.uid, old.header.generation) == (&new.header.uid, new.header.generation)
            }) => {}
            _ => drop(set(
                &mut self.sets,
                key.clone(),
                record.map(|set| Selector::from_object(&objects::kinds::workload::selector_of(&set.value()))),
            )),
        }
    }

    fn note(&mut self, cure: Cure, change: impl FnOnce(&mut Model) -> bool) {
        if change(self) {
            self.news.cures.insert(cure);
        }
    }

    fn update_pod(&mut self, key: &Key, old: Option<&Record>, record: Option<&Record>, view: &View) {
        let Some(record) = record else { return self.remove(key) };
        let (header, known) = (&record.header, self.pods.get(key).filter(|entry| entry.uid == record.header.uid));
        if known.is_some_and(|entry| entry.revision == header.revision) {
            return;
        }
        let is_reusable =
            |entry: &&Entry| old.is_some_and(|old| old.header.revision == entry.revision && is_same_pod(old, record));
        let pod = known.filter(is_reusable).map(|entry| entry.pod.clone()).unwrap_or_else(|| {
            let pod = PodInfo::of(record, view);
            let template = self
                .latest
                .take()
                .filter(|latest| *latest == pod.template)
                .unwrap_or_else(|| self.tallies.shared(&pod.template));
            self.latest = Some(template.clone());
            Arc::new(PodInfo { template, ..pod })
        });
        let (slot, standing) = match (&header.node_name, known) {
            (Some(node), _) => (Some(self.columns.slot(node)), Standing::Stored),
            // A binding that is on its way is either applied or reported as refused.
            (None, Some(entry)) if entry.standing == Standing::Assumed => (entry.slot, entry.standing),
            (None, Some(entry)) if entry.standing == Standing::Nominated && entry.pod.template == pod.template => {
                (entry.slot, entry.standing)
            }
            (None, _) => (None, Standing::Stored),
        };
        let entry = Entry { uid: header.uid.clone(), revision: header.revision, pod, slot, standing };
        let is_same = |known: &&mut Entry| {
            (&known.uid, known.slot, known.pod.gated, &known.pod.template)
                == (&entry.uid, slot, entry.pod.gated, &entry.pod.template)
        };
        match self.pods.get_mut(key).filter(is_same) {
            Some(known) => {
                *known = entry;
                if slot.is_some() && standing != Standing::Nominated {
                    self.queue.remove(key);
                }
            }
            None => self.replace(entry),
        }
    }

    fn replace(&mut self, mut entry: Entry) {
        // A slot without a node is freed with its last pod.
        let node = entry.slot.map(|slot| self.columns.places[slot].name.clone());
        self.remove(&entry.pod.key);
        entry.slot = node.map(|node| self.columns.slot(&node));
        let (pod, slot, is_unbound) =
            (entry.pod.clone(), entry.slot, entry.slot.is_none() || entry.standing == Standing::Nominated);
        self.pods.insert(pod.key.clone(), entry);
        slot.inspect(|slot| self.count(&pod, *slot, 1));
        if let Some(gang) = pod.gang.as_ref().filter(|_| !pod.leaving) {
            self.gangs.entry((pod.namespace.clone(), gang.name.clone())).or_default().insert(pod.key.clone());
        }
        self.movable.extend(pod.may_move.then(|| pod.key.clone()));
        if is_unbound {
            self.enqueue(&pod);
        }
    }

    fn enqueue(&mut self, pod: &PodInfo) {
        match (self.is_ours(pod) && !pod.leaving, pod.gated) {
            (true, false) => self.queue.push(pod),
            (true, true) => drop(self.gated.insert(pod.key.clone())),
            (false, _) => drop(self.queue.remove(&pod.key)),
        }
    }

    /// Counts a pod that the state does not have.
    pub(crate) fn add_placed(&mut self, pod: PodInfo, node: &str) {
        let slot = Some(self.columns.slot(node));
        let pod = Arc::new(pod);
        self.replace(Entry {
            uid: CompactString::default(),
            revision: Revision(0),
            pod,
            slot,
            standing: Standing::Stored,
        });
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        let Some(entry) = self.pods.remove(key) else { return };
        entry.slot.inspect(|slot| self.count(&entry.pod, *slot, -1));
        self.queue.remove(key);
        self.gated.remove(key);
        self.movable.remove(key);
        if let Some(name) = entry.pod.gang.as_ref().map(|gang| (key.namespace.clone(), gang.name.clone()))
            && self.gangs.get_mut(&name).is_some_and(|members| members.remove(key) && members.is_empty())
        {
            self.gangs.remove(&name);
        }
    }

    /// Adds a pod to a slot with `sign` 1, and removes it with -1.
    fn count(&mut self, pod: &Arc<PodInfo>, slot: Slot, sign: i32) {
        self.columns.count(slot, pod, sign.into());
        self.tallies.count(&pod.template, slot, sign, &self.namespaces);
        let n = self.priorities.get(&pod.priority).unwrap_or(&0) + i64::from(sign);
        set(&mut self.priorities, pod.priority, (n > 0).then_some(n));
        if sign < 0 {
            for used in &pod.claims {
                if self.users.get_mut(&used.claim).is_some_and(|users| users.remove(&pod.key) && users.is_empty()) {
                    self.users.remove(&used.claim);
                }
            }
            self.news.cures.insert(Cure::Departure);
            return;
        }
        for used in &pod.claims {
            self.users.entry(used.claim.clone()).or_default().insert(pod.key.clone());
        }
        self.news.arrivals.extend(self.queue.is_awaited(Cure::Arrival).then(|| pod.template.clone()));
    }

    /// Changes only where a pod is counted.
    pub(crate) fn relocate(&mut self, key: &Key, to: Option<Slot>) {
        let Some(entry) = self.pods.get_mut(key) else { return };
        let (pod, from) = (entry.pod.clone(), std::mem::replace(&mut entry.slot, to));
        if from != to {
            from.inspect(|slot| self.count(&pod, *slot, -1));
            to.inspect(|slot| self.count(&pod, *slot, 1));
        }
    }

    /// Exchanges what is known of a pod, and leaves it without a node. Returns what was known.
    pub(crate) fn exchange(&mut self, pod: Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        self.relocate(&pod.key, None);
        Some(std::mem::replace(&mut self.pods.get_mut(&pod.key)?.pod, pod))
    }

    pub(crate) fn stand(&mut self, key: &Key, slot: Option<Slot>, standing: Standing) {
        self.relocate(key, slot);
        self.pods.entry(key.clone()).and_modify(|entry| entry.standing = standing);
    }

    /// Takes a placement for granted until the view shows it, or `forget` is called. Returns the node's name.
    pub(crate) fn assume_on(&mut self, key: &Key, slot: Slot) -> String {
        self.stand(key, Some(slot), Standing::Assumed);
        self.queue.remove(key);
        self.columns.places[slot].name.to_string()
    }

    /// A binding or a preemption was refused: the pod waits again, unless it has been bound meanwhile.
    pub fn forget(&mut self, key: &Key) {
        if let Some(pod) = self
            .pods
            .get(key)
            .filter(|entry| entry.slot.is_none() || entry.standing != Standing::Stored)
            .map(|entry| entry.pod.clone())
        {
            self.stand(key, None, Standing::Stored);
            self.enqueue(&pod);
        }
    }

    /// The pods that hold room by a nomination, and have a lower priority than this.
    pub(crate) fn nominated_below(&self, priority: i64) -> Vec<(Key, Slot)> {
        let lower =
            self.pods.values().filter(|entry| entry.standing == Standing::Nominated && entry.pod.priority < priority);
        lower.filter_map(|entry| Some((entry.pod.key.clone(), entry.slot?))).collect()
    }

    /// In a model that has placed nothing, lets the stored nominations hold room against `key`, as they do on the leader.
    pub fn assume_nominations(&mut self, key: &Key) {
        let Some(own) = self.pod(key) else { return };
        let holds =
            |entry: &&Entry| entry.slot.is_none() && entry.pod.key != *key && entry.pod.priority >= own.priority;
        let slot_of =
            |entry: &Entry| Some((entry.pod.key.clone(), *self.columns.slots.get(entry.pod.nominated.as_ref()?)?));
        for (other, slot) in self.pods.values().filter(holds).filter_map(slot_of).collect::<Vec<_>>() {
            self.stand(&other, Some(slot), Standing::Nominated);
        }
    }

    /// Forgets every nomination and verdict, as a new leader must.
    pub fn reset(&mut self) {
        let unbound =
            self.pods.iter().filter(|(_, entry)| entry.slot.is_none() || entry.standing == Standing::Nominated);
        unbound.map(|(key, _)| key.clone()).collect::<Vec<_>>().iter().for_each(|key| self.forget(key));
    }

    /// Counts a victim as leaving before the view shows it. A pod that only held room waits again instead.
    pub(crate) fn evict(&mut self, key: &Key) -> bool {
        let Some(entry) = self.pods.get(key) else { return false };
        if entry.standing == Standing::Nominated {
            self.forget(key);
            return false;
        }
        let template = self.tallies.shared(&Arc::new(Template { leaving: true, ..(*entry.pod.template).clone() }));
        let pod = Arc::new(PodInfo { template, ..(*entry.pod).clone() });
        self.replace(Entry { pod, revision: Revision(0), uid: entry.uid.clone(), ..*entry });
        true
    }

    /// Reads a pod again whose eviction or binding was refused, or has an unknown outcome.
    pub fn reload(&mut self, key: &Key, view: &View) {
        self.update(key, None, view);
    }

    /// Wakes the parked pods that the changes since the last call could help.
    pub(crate) fn wake(&mut self) {
        let News { cures, arrivals } = std::mem::take(&mut self.news);
        cures.into_iter().for_each(|cure| self.queue.wake(cure, |_| true));
        let concerns = |pod: &PodInfo, other: &Arc<Template>| {
            let spreads = |selector: &Selector| pod.namespace == other.namespace && selector.matches(&other.labels);
            pod.affinity.iter().any(|term| term.matches(other, &self.namespaces))
                || pod.spread.iter().filter_map(|one| one.selector.as_ref()).any(spreads)
        };
        if !arrivals.is_empty() {
            self.queue.wake(Cure::Arrival, |key| arrivals.iter().any(|other| concerns(&self.pods[key].pod, other)));
        }
    }

    /// Whether a round would decide anything.
    pub fn has_work(&mut self) -> bool {
        self.wake();
        self.queue.has_active() || !self.gated.is_empty()
    }

    /// Whether a pod has no node yet and wants one from us, whatever the chances.
    pub fn waits(&self, pod: &Key) -> bool {
        self.queue.contains(pod)
    }

    /// Whether a pod waits, and nothing has happened since its last try that could change the result.
    pub fn is_parked(&self, pod: &Key) -> bool {
        self.waits(pod) && !self.queue.is_active(pod)
    }

    pub(crate) fn is_ours(&self, pod: &PodInfo) -> bool {
        self.settings.profiles.contains_key(&pod.scheduler)
    }

    pub(crate) fn profile(&self, pod: &PodInfo) -> Profile {
        self.settings.profiles.get(&pod.scheduler).copied().unwrap_or_default()
    }

    pub(crate) fn pod(&self, key: &Key) -> Option<Arc<PodInfo>> {
        self.pods.get(key).map(|entry| entry.pod.clone())
    }

    /// Where a pod is bound, assumed or nominated.
    pub(crate) fn node_of(&self, key: &Key) -> Option<Slot> {
        self.pods.get(key)?.slot
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.columns.slots.values().filter_map(|slot| self.columns.places[*slot].node.as_ref())
    }

    fn place_of(&self, node: &str) -> Option<&crate::columns::Place> {
        self.columns.slots.get(node).map(|slot| &self.columns.places[*slot])
    }

    pub(crate) fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.place_of(name)?.node.as_ref()
    }

    /// The placed pods that use a claim, with their nodes.
    pub(crate) fn users_of(&self, claim: &Key) -> impl Iterator<Item = (&str, &PodInfo)> + use<'_> {
        let entries = self.users.get(claim).into_iter().flatten().map(|key| &self.pods[key]);
        entries.filter_map(|entry| Some((self.columns.places[entry.slot?].name.as_str(), &*entry.pod)))
    }

    pub(crate) fn n_claim_uses(&self, node: &str) -> usize {
        self.place_of(node).map_or(0, |place| place.n_claim_uses)
    }

    pub fn pods_on(&self, node: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.place_of(node).into_iter().flat_map(|place| place.pods.values())
    }

    /// The pods of a node that have any say about the pods around them.
    pub(crate) fn opinionated_on(&self, node: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.pods_on(node).filter(|pod| pod.has_affinity())
    }

    /// How much of a resource the pods of a node have asked for. The plain definition adds it up itself.
    pub(crate) fn used(&self, node: &str, resource: &str) -> i64 {
        self.pods_on(node).filter_map(|pod| pod.requests.get(resource)).sum()
    }

    pub(crate) fn scored(&self, node: &str) -> [i64; 2] {
        [0, 1].map(|i| self.pods_on(node).map(|pod| pod.scored[i]).sum())
    }

    pub(crate) fn selector_of_set(&self, set: &Key) -> Option<&Selector> {
        self.sets.get(set)?.as_ref()
    }

    pub(crate) fn term_matches(&self, term: &PodTerm, other: &PodInfo) -> bool {
        term.matches(other, &self.namespaces)
    }

    /// Whether each pod is counted on its slot alone, and each slot's sums are those of its pods.
    #[cfg(test)]
    pub(crate) fn sums_are_true(&self) -> bool {
        let is_true = |(name, slot): (&CompactString, &Slot)| {
            let load = &self.columns.loads[*slot];
            self.pods
                .iter()
                .filter(|(_, entry)| entry.slot == Some(*slot))
                .map(|(key, _)| key)
                .eq(self.columns.places[*slot].pods.keys())
                && (load.used, load.scored)
                    == (crate::columns::CORE.map(|resource| self.used(name, resource)), self.scored(name))
        };
        self.columns.slots.iter().all(is_true)
    }
}
