//! Claims, volumes and classes as the scheduler, the controllers and the workers read them, and the rule that matches a
//! claim with a volume.
//!
//! Rules: kubernetes.io/docs/concepts/storage/persistent-volumes#binding.

use crate::kinds::net::texts;
use crate::needs::NodeTerm;
use crate::selector::{Labels, Requirement, Selector};
use crate::strategy::Objects;
use crate::views::{
    ClaimPhase, FromJson, Object, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass,
    TopologySelectorLabelRequirement, TopologySelectorTerm, TypedObjectReference, VolumeMode,
};
use crate::{Key, Quantity, Record, Value, ValueExt, registry, volumes};

/// The built-in provisioner, and the CSI driver name of its volumes: directories on one node.
pub const LOCAL_DRIVER: &str = "local.balsa.dev";
/// The class that every cluster has.
pub const LOCAL_CLASS: &str = "local";
/// The provisioner of a class whose volumes are created by hand.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
pub const WAIT: &str = "WaitForFirstConsumer";
pub const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
/// On a claim, the node of its first consumer. On a built-in volume, the node that holds it.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The label of a built-in volume whose worker must `create` or `delete` its directory.
pub const TASK: &str = "balsa.dev/volume-task";
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

pub fn bytes(quantity: &Value) -> i64 {
    quantity.as_str().and_then(Quantity::parse).map_or(0, Quantity::value)
}

pub fn add_finalizer(object: &mut Value, name: &str) {
    let mut finalizers = Object::of(object).metadata().finalizers().to_vec();
    if !finalizers.iter().any(|present| present == name) {
        finalizers.push(name.into());
        Object::edit(object).metadata().finalizers().set(finalizers);
    }
}

/// The class of a claim or volume; empty if it has none.
pub fn class_name(object: &Value) -> &str {
    object
        .annotation(BETA_CLASS)
        .unwrap_or(PersistentVolumeClaim::of(object).spec().storage_class_name().unwrap_or_default())
}

/// The newest class that is marked as the default.
pub fn default_class(objects: &dyn Objects) -> Option<&Record> {
    let defaults = objects.all(registry::STORAGE_CLASS).filter(|class| is_marked_as_default(&class.value()));
    defaults.max_by_key(|class| (class.header.created, class.key.name != LOCAL_CLASS)).map(|class| &**class)
}

pub fn is_marked_as_default(class: &Value) -> bool {
    [DEFAULT_CLASS, "storageclass.beta.kubernetes.io/is-default-class"]
        .iter()
        .any(|key| class.annotation(key) == Some("true"))
}

/// Sets the class of a claim that names none. The empty name means that the claim wants no class.
pub fn assign_default_class(claim: &mut Value, objects: &dyn Objects) {
    if claim.annotation(BETA_CLASS).is_none()
        && let Some(class) = default_class(objects)
    {
        PersistentVolumeClaim::edit(claim).spec().storage_class_name().set_default(class.key.name.as_str());
    }
}

/// One volume of a pod that is backed by a claim.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimUse {
    pub volume: String,
    pub claim: Key,
    /// For a generic ephemeral volume, the UID of the pod, which must own the claim.
    pub owner: Option<String>,
}

/// Whether a claim backs any volume of a pod.
pub fn may_have_claims(pod: &Record) -> bool {
    pod.view::<Pod>().spec().volumes().iter().any(has_claim)
}

fn has_claim(volume: crate::views::Volume) -> bool {
    volume.ephemeral().is_set() || volume.persistent_volume_claim().is_set()
}

pub fn claims_of(pod: Pod) -> Vec<ClaimUse> {
    let claim = |volume: crate::views::Volume| {
        let is_ephemeral = volume.ephemeral().is_set();
        let name = if is_ephemeral {
            format!("{}-{}", pod.name(), volume.name())
        } else {
            volume.persistent_volume_claim().claim_name().into()
        };
        let claim = Key::new(registry::PERSISTENT_VOLUME_CLAIM, pod.namespace(), &name);
        ClaimUse { volume: volume.name().into(), claim, owner: is_ephemeral.then(|| pod.uid().into()) }
    };
    pod.spec().volumes().iter().filter(|volume| has_claim(*volume)).map(claim).collect()
}

/// Whether the data of a volume is on one node's disk.
pub fn is_node_local(volume: &Value) -> bool {
    let spec = PersistentVolume::of(volume).spec();
    spec.node_affinity().is_set()
        && (spec.local().is_set() || spec.host_path().is_set() || volumes::is_built_in(spec.csi().driver()))
}

/// Whether a pod cannot run on another node, because one of its volumes that outlives it is local. `get` finds objects.
pub fn is_pinned(pod: &Value, get: impl Fn(&Key) -> Option<Value>) -> bool {
    let volume = |used: &ClaimUse| {
        get(&Key::new(
            registry::PERSISTENT_VOLUME,
            "",
            PersistentVolumeClaim::of(&get(&used.claim)?).spec().volume_name(),
        ))
    };
    claims_of(Pod::of(pod))
        .iter()
        .filter(|used| used.owner.is_none())
        .filter_map(volume)
        .any(|volume| is_node_local(&volume))
}

#[derive(Clone, Debug, PartialEq)]
pub struct Claim {
    pub key: Key,
    pub uid: String,
    pub class: String,
    /// `spec.volumeName`.
    pub volume: String,
    pub is_bound: bool,
    pub is_deleting: bool,
    pub controller: Option<String>,
    pub selected_node: Option<String>,
    pub modes: Vec<String>,
    pub bytes: i64,
    pub is_block: bool,
    selector: Option<Selector>,
    pub source: Option<DataSource>,
    /// Its first contents come from a backup.
    pub is_restore: bool,
    attributes_class: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum DataSource {
    /// These name an object in the claim's namespace.
    Claim(String),
    Snapshot(String),
    Other,
}

impl DataSource {
    fn of(claim: PersistentVolumeClaim) -> Option<DataSource> {
        let spec = claim.spec();
        // The older field has the same members, except the namespace.
        let source =
            spec.data_source_ref().present().or(TypedObjectReference::from_json(*spec.data_source()).present())?;
        let (name, is_local) = (source.name().into(), ["", claim.namespace()].contains(&source.namespace()));
        Some(match (source.api_group(), source.kind()) {
            ("", "PersistentVolumeClaim") if is_local => DataSource::Claim(name),
            (volumes::SNAPSHOT_GROUP, "VolumeSnapshot") if is_local => DataSource::Snapshot(name),
            _ => DataSource::Other,
        })
    }
}

impl Claim {
    pub fn of(record: &Record) -> Claim {
        let claim = record.value();
        Claim {
            key: record.key.clone(),
            uid: record.header.uid.to_string(),
            class: class_name(&claim).into(),
            volume: PersistentVolumeClaim::of(&claim).spec().volume_name().into(),
            is_bound: PersistentVolumeClaim::of(&claim).status().phase() == ClaimPhase::Bound,
            is_deleting: record.header.deletion.is_some(),
            controller: record.header.controller().map(|owner| owner.uid.to_string()),
            selected_node: claim.annotation(SELECTED_NODE).map(String::from),
            modes: texts(&claim, "spec.accessModes").into_iter().map(String::from).collect(),
            bytes: bytes(&PersistentVolumeClaim::of(&claim).spec().resources().requests().storage().tree()),
            is_block: PersistentVolumeClaim::of(&claim).spec().volume_mode() == VolumeMode::Block,
            selector: Selector::from_object(&PersistentVolumeClaim::of(&claim).spec().selector().tree()),
            source: DataSource::of(PersistentVolumeClaim::of(&claim)),
            is_restore: claim.annotation(volumes::backup::RESTORE_FROM).is_some(),
            attributes_class: PersistentVolumeClaim::of(&claim)
                .spec()
                .volume_attributes_class_name()
                .unwrap_or_default()
                .into(),
        }
    }

    pub fn has_only(&self, mode: &str) -> bool {
        self.modes.iter().all(|own| own == mode)
    }

    /// What keeps a provisioner from providing a volume for this claim, as far as the masters can tell.
    pub fn unsupported_by(&self, provisioner: &str) -> Option<&'static str> {
        if !volumes::is_built_in(provisioner) {
            return if self.is_restore { Some("balsa.dev/restore-from; use the class local or sized") } else { None };
        }
        let is_local = provisioner == LOCAL_DRIVER;
        let features = [
            (is_local && self.is_block, "volumeMode Block"),
            (self.selector.is_some(), "a selector"),
            (is_local && self.source.is_some(), "a data source"),
            (
                self.source == Some(DataSource::Other),
                "this data source; name a claim or a VolumeSnapshot in the same namespace",
            ),
            (self.source.is_some() && self.is_restore, "a data source together with balsa.dev/restore-from"),
            (!self.attributes_class.is_empty(), "volumeAttributesClassName"),
            (!is_local && self.modes.iter().any(|mode| mode.ends_with("Many")), "access modes for several nodes"),
        ];
        features.into_iter().find(|(is_used, _)| *is_used).map(|(_, name)| name)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Volume {
    pub name: String,
    /// The claim that it is bound to or reserved for, and that claim's UID, which may be empty.
    pub claim: Option<(Key, String)>,
    /// Empty unless it is a CSI or built-in volume.
    pub driver: String,
    /// The node that holds a built-in volume.
    pub node: Option<String>,
    /// No pod may start on it, because its move is about to end.
    pub is_held: bool,
    class: String,
    attributes_class: String,
    pub bytes: i64,
    modes: Vec<String>,
    is_block: bool,
    is_available: bool,
    labels: Labels,
    /// Alternatives; empty if every node can use the volume.
    terms: Vec<NodeTerm>,
}

impl Volume {
    pub fn of(record: &Record) -> Volume {
        let volume = record.value();
        let reference = |claim: ObjectReference| {
            (Key::new(registry::PERSISTENT_VOLUME_CLAIM, claim.namespace(), claim.name()), claim.uid().into())
        };
        Volume {
            name: record.key.name.to_string(),
            claim: PersistentVolume::of(&volume).spec().claim_ref().present().map(reference),
            driver: PersistentVolume::of(&volume).spec().csi().driver().into(),
            node: volume.annotation(SELECTED_NODE).map(String::from),
            is_held: volumes::moves::is_held(Object::of(&volume)),
            class: class_name(&volume).into(),
            attributes_class: PersistentVolume::of(&volume).spec().volume_attributes_class_name().into(),
            bytes: bytes(&PersistentVolume::of(&volume).spec().capacity().storage().tree()),
            modes: texts(&volume, "spec.accessModes").into_iter().map(String::from).collect(),
            is_block: PersistentVolume::of(&volume).spec().volume_mode() == VolumeMode::Block,
            is_available: record.header.deletion.is_none()
                && ![TASK, volumes::JOB].iter().any(|label| record.header.labels.contains_key(*label)),
            labels: record.header.labels.to_map(),
            terms: PersistentVolume::of(&volume)
                .spec()
                .node_affinity()
                .required()
                .node_selector_terms()
                .iter()
                .map(|term| NodeTerm::of(&term.tree()))
                .collect(),
        }
    }

    pub fn allows(&self, node: &str, labels: &Labels) -> bool {
        self.terms.is_empty() || self.terms.iter().any(|term| term.matches(node, labels))
    }

    pub fn is_reserved_for(&self, claim: &Claim) -> bool {
        self.claim.as_ref().is_some_and(|(key, uid)| *key == claim.key && (uid.is_empty() || *uid == claim.uid))
    }

    /// Why this volume does not satisfy a claim. A reservation overrides the class and the selector.
    pub fn mismatch(&self, claim: &Claim) -> Option<&'static str> {
        let is_reserved = self.is_reserved_for(claim);
        let name_each_other = is_reserved && claim.volume == self.name;
        let problems = [
            (!self.is_available, "it is being created or deleted"),
            (self.claim.is_some() && !is_reserved, "it is bound to another claim"),
            (!name_each_other && self.bytes < claim.bytes, "it is too small"),
            (self.is_block != claim.is_block, "its volumeMode is different"),
            (!claim.modes.iter().all(|mode| self.modes.contains(mode)), "it lacks an access mode"),
            (!is_reserved && claim.is_restore, "the claim is to be restored from a backup"),
            (
                !is_reserved && self.attributes_class != claim.attributes_class,
                "its volumeAttributesClassName is different",
            ),
            (!is_reserved && self.class != claim.class, "its storageClassName is different"),
            (
                !is_reserved && claim.selector.as_ref().is_some_and(|selector| !selector.matches(&self.labels)),
                "the selector does not match it",
            ),
        ];
        problems.into_iter().find(|(applies, _)| *applies).map(|(_, why)| why)
    }
}

/// The volume that is reserved for a claim, or else the smallest that satisfies it.
pub fn best_match<'a>(claim: &Claim, volumes: impl Iterator<Item = &'a Volume>) -> Option<&'a Volume> {
    volumes
        .filter(|volume| volume.mismatch(claim).is_none())
        .min_by_key(|volume| (!volume.is_reserved_for(claim), volume.modes.len(), volume.bytes))
}

#[derive(Clone, Debug, PartialEq)]
pub struct Class {
    pub provisioner: String,
    /// Its claims are bound only when a pod that uses them has a node.
    pub waits: bool,
    topologies: Vec<Selector>,
}

impl Class {
    pub fn of(record: &Record) -> Class {
        let class = record.view::<StorageClass>();
        let requirement = |one: TopologySelectorLabelRequirement| {
            Requirement::In(one.key().into(), Vec::from_iter(one.values()).into_iter().map(String::from).collect())
        };
        let topology =
            |term: TopologySelectorTerm| Selector(term.match_label_expressions().iter().map(requirement).collect());
        Class {
            provisioner: class.provisioner().into(),
            waits: class.volume_binding_mode().as_str() == WAIT,
            topologies: class.allowed_topologies().iter().map(topology).collect(),
        }
    }

    pub fn can_provision_on(&self, labels: &Labels) -> bool {
        self.provisioner != NO_PROVISIONER && self.allows_topology(labels)
    }

    pub fn allows_topology(&self, labels: &Labels) -> bool {
        self.topologies.is_empty() || self.topologies.iter().any(|topology| topology.matches(labels))
    }
}
