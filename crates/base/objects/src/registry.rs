//! The registry of kinds: one entry says everything the generic machinery asks about a kind.
//!
//! A new kind is one file under `kinds/` that defines its `Kind`, and its number and list entry here. Routes,
//! discovery, schemas and default roles follow from the entry.

use crate::kinds::{self, core, lifecycle, node, pod, rbac, workload};
use crate::schema::{self, define};
use crate::strategy::{Strategy, Tier};
use crate::validate::NameRule;
use crate::{FieldErrors, KindId, Timestamp};
use k8s_openapi::api as k;
use serde_json::Value;

/// One column of a `Table`. Priority 0 is always shown, 1 with `-o wide`.
#[derive(Debug)]
pub struct Column {
    pub name: &'static str,
    pub ty: &'static str,
    pub priority: u8,
    /// The JSONPath of a custom resource's column.
    pub path: &'static str,
}

pub struct Kind {
    pub id: KindId,
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    /// Empty for the name of the kind followed by `List`.
    pub list_kind: &'static str,
    pub plural: &'static str,
    pub singular: &'static str,
    pub short_names: &'static [&'static str],
    pub categories: &'static [&'static str],
    pub namespaced: bool,
    /// The name of its schema in `schema::definitions`.
    pub schema: &'static str,
    /// Adds that schema to the definitions.
    pub define: schema::Define,
    pub name_rule: NameRule,
    /// `/status` exists, and writes to the object itself leave `status` alone.
    pub has_status: bool,
    /// `/scale` exists.
    pub has_scale: bool,
    /// The desired replicas, the present replicas, and a selector in text form if the kind has one.
    pub scale_paths: [&'static str; 3],
    /// Further subresources, for discovery: name, kind, its group and version, verbs.
    pub subresources: &'static [(&'static str, &'static str, &'static str, &'static [&'static str])],
    /// Field-selector paths besides `metadata.name` and `metadata.namespace`.
    pub selectable: &'static [&'static str],
    pub columns: &'static [Column],
    /// The cells of `columns`, without the name in front.
    pub row: fn(&Value, Timestamp) -> Vec<Value>,
    pub default: fn(&mut Value),
    pub validate: fn(&Value, &mut FieldErrors),
    /// What whoever writes it is told besides: fields that are kept and that nothing acts on.
    pub warn: fn(&Value) -> Vec<String>,
    pub validate_update: fn(new: &Value, old: &Value, &mut FieldErrors),
    /// What a write to `/status` must keep to.
    pub validate_status: fn(new: &Value, old: &Value, &mut FieldErrors),
    /// A PUT must name the revision it assumes: for what several writers contend for.
    pub needs_revision: bool,
    /// Fields whose change counts as a new generation; empty: generation is not kept.
    pub generation_of: &'static [&'static str],
    /// Served for clients that look, but nothing acts on it yet: writes are refused with this.
    pub read_only: Option<&'static str>,
    /// A question that is answered when it is created, and never stored.
    pub create_only: bool,
    /// The feature level (`state::FEATURE_LEVEL`) from which on every master knows it: none is created before.
    pub since: u32,
    /// Stored, and not served by the API.
    pub internal: bool,
    /// The path of its pod template; empty if it has none.
    pub template: &'static str,
    pub tier: Tier,
    pub strategy: Strategy,
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind)
    }
}

impl Kind {
    /// Whether kubectl would take `alias` for this kind: a plural, singular or short name, with an optional group.
    pub fn has_alias(&self, alias: &str) -> bool {
        let (name, group) = alias.split_once('.').unwrap_or((alias, self.group));
        let name = name.to_lowercase();
        group == self.group
            && (self.plural == name || self.singular == name || self.short_names.contains(&name.as_str()))
    }

    /// `pods`, or `deployments.apps` outside the core group: the name in messages.
    pub fn resource(&self) -> String {
        match self.group {
            "" => self.plural.to_string(),
            group => format!("{}.{group}", self.plural),
        }
    }

    pub fn api_version(&self) -> String {
        api_version(self.group, self.version)
    }

    /// Whether Kubernetes lacks this built-in kind, so that it has no protobuf form and no entry in `fields`.
    pub fn is_of_balsa(&self) -> bool {
        self.group == crate::problem::GROUP
    }

    /// The cells of `columns`.
    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        match self.id.is_custom() {
            true => self.columns.iter().map(|column| crate::json_path::cell(column, object, now)).collect(),
            false => (self.row)(object, now),
        }
    }

    /// The selector of the pods that `/scale` counts, in text form.
    pub fn scale_selector(&self, object: &Value) -> String {
        match self.id.is_custom() {
            true => crate::ValueExt::text(object, self.scale_paths[2]).into(),
            false => workload::selector_text(&workload::selector_of(object)),
        }
    }
}

pub fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_string() } else { format!("{group}/{version}") }
}

/// A kind as served under one group and version. `to`/`from` convert between that form and the
/// stored one; most kinds are served as stored.
#[derive(Debug, Clone, Copy)]
pub struct Served {
    pub kind: &'static Kind,
    pub group: &'static str,
    pub version: &'static str,
    pub schema: &'static str,
    /// Stored form to this form, and back.
    pub convert: Option<(fn(&mut Value), fn(&mut Value))>,
    /// What this form asks of writes beyond the kind's own rules; there is no old object at creation.
    pub validate: Option<StrictRule>,
    /// How this form calls a field of the stored one; `None`: the same.
    pub field: fn(&str) -> Option<String>,
}

pub type StrictRule = fn(new: &Value, old: Option<&Value>, &mut FieldErrors);

impl Served {
    /// A kind as it is stored.
    pub fn stored(kind: &'static Kind) -> Served {
        Served {
            kind,
            group: kind.group,
            version: kind.version,
            schema: kind.schema,
            convert: None,
            validate: None,
            field: |_| None,
        }
    }

    /// Findings on the stored form, told in the words of this one.
    pub fn in_its_words(&self, mut errors: FieldErrors) -> FieldErrors {
        for error in &mut errors.0 {
            if let Some(path) = (self.field)(&error.path) {
                error.path = path;
            }
        }
        errors
    }

    pub fn api_version(&self) -> String {
        api_version(self.group, self.version)
    }
}

pub const NAMESPACE: KindId = KindId(1);
pub const NODE: KindId = KindId(2);
pub const POD: KindId = KindId(3);
pub const CONFIG_MAP: KindId = KindId(4);
pub const SECRET: KindId = KindId(5);
pub const SERVICE_ACCOUNT: KindId = KindId(6);
pub const EVENT: KindId = KindId(7);
pub const REPLICA_SET: KindId = KindId(8);
pub const DEPLOYMENT: KindId = KindId(9);
pub const LEASE: KindId = KindId(10);
pub const PRIORITY_CLASS: KindId = KindId(11);
pub const ROLE: KindId = KindId(12);
pub const CLUSTER_ROLE: KindId = KindId(13);
pub const ROLE_BINDING: KindId = KindId(14);
pub const CLUSTER_ROLE_BINDING: KindId = KindId(15);
pub const SERVICE: KindId = KindId(16);
pub const ENDPOINTS: KindId = KindId(17);
pub const ENDPOINT_SLICE: KindId = KindId(18);
pub const INGRESS: KindId = KindId(19);
pub const INGRESS_CLASS: KindId = KindId(20);
pub const NETWORK_POLICY: KindId = KindId(21);
pub const IP_ADDRESS: KindId = KindId(22);
pub const NODE_PORT_CLAIM: KindId = KindId(23);
pub const STATEFUL_SET: KindId = KindId(24);
pub const DAEMON_SET: KindId = KindId(25);
pub const CONTROLLER_REVISION: KindId = KindId(26);
pub const REPLICATION_CONTROLLER: KindId = KindId(27);
pub const POD_TEMPLATE: KindId = KindId(28);
pub const JOB: KindId = KindId(29);
pub const CRON_JOB: KindId = KindId(30);
pub const POD_DISRUPTION_BUDGET: KindId = KindId(31);
pub const PERSISTENT_VOLUME: KindId = KindId(32);
pub const PERSISTENT_VOLUME_CLAIM: KindId = KindId(33);
pub const STORAGE_CLASS: KindId = KindId(34);
pub const AUTOSCALER: KindId = KindId(35);
pub const DEFINITION: KindId = KindId(36);
pub const KIND_ID_CLAIM: KindId = KindId(37);
pub const SUBNET_CLAIM: KindId = KindId(62);
pub const MUTATING_WEBHOOKS: KindId = KindId(38);
pub const VALIDATING_WEBHOOKS: KindId = KindId(39);
pub const ADMISSION_POLICY: KindId = KindId(40);
pub const ADMISSION_POLICY_BINDING: KindId = KindId(41);
pub const RESOURCE_QUOTA: KindId = KindId(42);
pub const LIMIT_RANGE: KindId = KindId(43);
pub const API_SERVICE: KindId = KindId(44);
pub const SIGNING_REQUEST: KindId = KindId(45);
pub const RUNTIME_CLASS: KindId = KindId(46);
pub const CSI_DRIVER: KindId = KindId(47);
pub const CSI_NODE: KindId = KindId(48);
pub const CSI_CAPACITY: KindId = KindId(49);
pub const VOLUME_ATTACHMENT: KindId = KindId(50);
pub const VOLUME_ATTRIBUTES_CLASS: KindId = KindId(51);
pub const SERVICE_CIDR: KindId = KindId(54);
pub const MUTATING_POLICY: KindId = KindId(59);
pub const MUTATING_POLICY_BINDING: KindId = KindId(60);
pub const IMAGE_RECORD: KindId = KindId(63);
pub const PROBLEM: KindId = KindId(64);
pub const PAST_PROBLEM: KindId = KindId(65);
// 46 to 61 are in `kinds::inert`, and `KindId::CUSTOM` is the range of custom resources.

// Questions. They are never stored, so their numbers are in no log.
pub const SELF_SUBJECT_REVIEW: KindId = KindId(0x8000);
pub const SELF_SUBJECT_ACCESS_REVIEW: KindId = KindId(0x8001);
pub const SELF_SUBJECT_RULES_REVIEW: KindId = KindId(0x8002);
pub const SUBJECT_ACCESS_REVIEW: KindId = KindId(0x8003);
pub const LOCAL_SUBJECT_ACCESS_REVIEW: KindId = KindId(0x8004);
pub const TOKEN_REVIEW: KindId = KindId(0x8005);
pub const BINDING: KindId = KindId(0x8006);

pub(crate) const fn column(name: &'static str, ty: &'static str) -> Column {
    Column { name, ty, priority: 0, path: "" }
}
pub(crate) const fn wide(name: &'static str) -> Column {
    Column { name, ty: "string", priority: 1, path: "" }
}
pub(crate) const TEXT: &str = "string";
pub(crate) const INT: &str = "integer";
pub(crate) const PROXY_VERBS: &[&str] = &["create", "delete", "get", "patch", "update"];

fn no_default(_: &mut Value) {}
fn no_update_rule(_: &Value, _: &Value, _: &mut FieldErrors) {}

fn no_warning(_: &Value) -> Vec<String> {
    Vec::new()
}

/// What most entries share; an entry overrides what differs.
pub(crate) const BASE: Kind = Kind {
    id: KindId(0),
    group: "",
    version: "v1",
    kind: "",
    list_kind: "",
    plural: "",
    singular: "",
    short_names: &[],
    categories: &[],
    namespaced: true,
    schema: "",
    define: |_| {},
    name_rule: NameRule::Subdomain,
    has_status: false,
    has_scale: false,
    scale_paths: ["spec.replicas", "status.replicas", ""],
    subresources: &[],
    selectable: &[],
    columns: &[column("Age", TEXT)],
    row: core::age_row,
    default: no_default,
    validate: core::validate_nothing,
    warn: no_warning,
    validate_update: no_update_rule,
    validate_status: no_update_rule,
    needs_revision: false,
    generation_of: &[],
    read_only: None,
    create_only: false,
    since: 1,
    internal: false,
    template: "",
    tier: Tier::Cluster,
    strategy: Strategy::DEFAULT,
};

/// What all custom kinds share. It also stands in for a kind whose definition is not at hand.
pub const CUSTOM: Kind = Kind {
    id: KindId(KindId::CUSTOM.start),
    kind: "CustomResource",
    plural: "customresources",
    singular: "customresource",
    columns: &[Column { name: "Age", ty: "date", priority: 0, path: ".metadata.creationTimestamp" }],
    needs_revision: true,
    ..BASE
};

/// What questions share.
const QUESTION: Kind = Kind { group: "authorization.k8s.io", namespaced: false, create_only: true, ..BASE };

/// Every built-in kind. The order is that of `kubectl api-resources` within a group.
pub static KINDS: &[Kind] = &[
    Kind {
        id: NAMESPACE,
        kind: "Namespace",
        plural: "namespaces",
        singular: "namespace",
        short_names: &["ns"],
        namespaced: false,
        schema: "io.k8s.api.core.v1.Namespace",
        define: define::<k::core::v1::Namespace>,
        tier: Tier::Observed,
        strategy: lifecycle::NAMESPACE,
        name_rule: NameRule::Label,
        has_status: true,
        subresources: &[("finalize", "Namespace", "v1", &["update"])],
        selectable: &["status.phase"],
        columns: &[column("Status", TEXT), column("Age", TEXT)],
        row: core::namespace_row,
        default: core::default_namespace,
        validate: core::validate_namespace,
        validate_status: core::validate_namespace_status,
        ..BASE
    },
    Kind {
        id: NODE,
        kind: "Node",
        plural: "nodes",
        singular: "node",
        short_names: &["no"],
        namespaced: false,
        schema: "io.k8s.api.core.v1.Node",
        define: define::<k::core::v1::Node>,
        strategy: node::STRATEGY,
        subresources: &[
            ("metrics", "Node", "v1", &["get"]),
            ("proxy", "NodeProxyOptions", "v1", &["get"]),
            ("stats", "Node", "v1", &["get"]),
        ],
        has_status: true,
        selectable: &["spec.unschedulable"],
        columns: &[
            column("Status", TEXT),
            column("Roles", TEXT),
            column("Age", TEXT),
            column("Version", TEXT),
            wide("Internal-IP"),
            wide("External-IP"),
            wide("OS-Image"),
            wide("Kernel-Version"),
            wide("Container-Runtime"),
        ],
        row: node::row,
        default: node::default,
        validate: node::validate,
        warn: node::warn,
        validate_update: node::validate_update,
        validate_status: node::validate_status,
        ..BASE
    },
    Kind {
        id: POD,
        kind: "Pod",
        plural: "pods",
        singular: "pod",
        short_names: &["po"],
        categories: &["all"],
        schema: "io.k8s.api.core.v1.Pod",
        define: define::<k::core::v1::Pod>,
        tier: Tier::Application,
        strategy: lifecycle::POD,
        has_status: true,
        subresources: &[
            ("attach", "PodAttachOptions", "v1", &["create", "get"]),
            ("binding", "Binding", "v1", &["create"]),
            ("ephemeralcontainers", "Pod", "v1", &["get", "patch", "update"]),
            ("eviction", "Eviction", "policy/v1", &["create"]),
            ("exec", "PodExecOptions", "v1", &["create", "get"]),
            ("log", "Pod", "v1", &["get"]),
            ("portforward", "PodPortForwardOptions", "v1", &["create", "get"]),
            ("proxy", "PodProxyOptions", "v1", PROXY_VERBS),
            ("resize", "Pod", "v1", &["get", "patch", "update"]),
        ],
        selectable: &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.nominatedNodeName",
        ],
        columns: &[
            column("Ready", TEXT),
            column("Status", TEXT),
            column("Restarts", TEXT),
            column("Age", TEXT),
            wide("IP"),
            wide("Node"),
            wide("Nominated Node"),
            wide("Readiness Gates"),
        ],
        row: pod::row,
        default: pod::default_pod,
        validate: pod::validate_pod,
        warn: kinds::pod_warnings::of_pod,
        validate_update: pod::validate_pod_update,
        generation_of: &["spec"],
        ..BASE
    },
    Kind {
        id: CONFIG_MAP,
        kind: "ConfigMap",
        plural: "configmaps",
        singular: "configmap",
        short_names: &["cm"],
        schema: "io.k8s.api.core.v1.ConfigMap",
        define: define::<k::core::v1::ConfigMap>,
        tier: Tier::Application,
        columns: &[column("Data", TEXT), column("Age", TEXT)],
        row: core::config_map_row,
        validate: |config_map, errors| {
            core::validate_config_map(config_map, errors);
            crate::monitoring::validate(config_map, errors);
            crate::edge::validate(config_map, errors);
            crate::scheduling::validate_settings(config_map, errors);
        },
        validate_update: core::validate_config_map_update,
        ..BASE
    },
    Kind {
        id: SECRET,
        kind: "Secret",
        plural: "secrets",
        singular: "secret",
        schema: "io.k8s.api.core.v1.Secret",
        define: define::<k::core::v1::Secret>,
        tier: Tier::Confidential,
        selectable: &["type"],
        columns: &[column("Type", TEXT), column("Data", TEXT), column("Age", TEXT)],
        row: core::secret_row,
        default: core::default_secret,
        warn: core::warn_secret,
        validate: core::validate_secret,
        validate_update: core::validate_secret_update,
        ..BASE
    },
    Kind {
        id: SERVICE_ACCOUNT,
        kind: "ServiceAccount",
        plural: "serviceaccounts",
        singular: "serviceaccount",
        short_names: &["sa"],
        schema: "io.k8s.api.core.v1.ServiceAccount",
        define: define::<k::core::v1::ServiceAccount>,
        tier: Tier::Application,
        strategy: Strategy { returns_deleted: true, ..Strategy::DEFAULT },
        subresources: &[("token", "TokenRequest", "authentication.k8s.io/v1", &["create"])],
        ..BASE
    },
    kinds::service::KIND,
    kinds::endpoints::KIND,
    Kind {
        id: EVENT,
        kind: "Event",
        plural: "events",
        singular: "event",
        short_names: &["ev"],
        schema: "io.k8s.api.core.v1.Event",
        define: define::<k::core::v1::Event>,
        tier: Tier::Observed,
        selectable: &[
            "involvedObject.kind",
            "involvedObject.namespace",
            "involvedObject.name",
            "involvedObject.uid",
            "involvedObject.apiVersion",
            "involvedObject.resourceVersion",
            "involvedObject.fieldPath",
            "reason",
            "reportingComponent",
            "source",
            "type",
        ],
        columns: &[
            column("Last Seen", TEXT),
            column("Type", TEXT),
            column("Reason", TEXT),
            column("Object", TEXT),
            wide("Subobject"),
            wide("Source"),
            column("Message", TEXT),
            wide("First Seen"),
            wide("Count"),
        ],
        row: core::event_row,
        name_rule: NameRule::PathSegment,
        default: core::default_event,
        validate: core::validate_event,
        strategy: Strategy::CREATES_ON_UPDATE,
        ..BASE
    },
    Kind {
        id: REPLICA_SET,
        group: "apps",
        kind: "ReplicaSet",
        plural: "replicasets",
        singular: "replicaset",
        short_names: &["rs"],
        categories: &["all"],
        schema: "io.k8s.api.apps.v1.ReplicaSet",
        define: define::<k::apps::v1::ReplicaSet>,
        tier: Tier::Application,
        has_status: true,
        has_scale: true,
        selectable: &["status.replicas"],
        columns: &[
            column("Desired", INT),
            column("Current", INT),
            column("Ready", INT),
            column("Age", TEXT),
            wide("Containers"),
            wide("Images"),
            wide("Selector"),
        ],
        template: "spec.template",
        row: workload::replica_set_row,
        default: workload::default_replica_set,
        validate: workload::validate_replica_set,
        warn: workload::warn,
        validate_update: workload::validate_selector_kept,
        validate_status: workload::validate_replica_set_status,
        generation_of: &["spec"],
        ..BASE
    },
    Kind {
        id: DEPLOYMENT,
        group: "apps",
        kind: "Deployment",
        plural: "deployments",
        singular: "deployment",
        short_names: &["deploy"],
        categories: &["all"],
        schema: "io.k8s.api.apps.v1.Deployment",
        define: define::<k::apps::v1::Deployment>,
        tier: Tier::Application,
        has_status: true,
        has_scale: true,
        columns: &[
            column("Ready", TEXT),
            column("Up-to-date", TEXT),
            column("Available", TEXT),
            column("Age", TEXT),
            wide("Containers"),
            wide("Images"),
            wide("Selector"),
        ],
        template: "spec.template",
        row: workload::deployment_row,
        default: workload::default_deployment,
        validate: workload::validate_deployment,
        warn: |deployment| [workload::warn(deployment), crate::rollout::warnings(deployment)].concat(),
        validate_update: workload::validate_selector_kept,
        validate_status: workload::validate_deployment_status,
        // Annotations are copied to the ReplicaSets.
        generation_of: &["spec", "metadata.annotations"],
        ..BASE
    },
    Kind {
        id: LEASE,
        group: "coordination.k8s.io",
        kind: "Lease",
        plural: "leases",
        singular: "lease",
        schema: "io.k8s.api.coordination.v1.Lease",
        define: define::<k::coordination::v1::Lease>,
        columns: &[column("Holder", TEXT), column("Age", TEXT)],
        row: core::lease_row,
        validate: core::validate_lease,
        strategy: Strategy::CREATES_ON_UPDATE,
        needs_revision: true,
        ..BASE
    },
    Kind {
        id: PRIORITY_CLASS,
        group: "scheduling.k8s.io",
        kind: "PriorityClass",
        plural: "priorityclasses",
        singular: "priorityclass",
        short_names: &["pc"],
        namespaced: false,
        schema: "io.k8s.api.scheduling.v1.PriorityClass",
        define: define::<k::scheduling::v1::PriorityClass>,
        columns: &[
            column("Value", INT),
            column("Global-Default", "boolean"),
            column("Age", TEXT),
            column("PreemptionPolicy", TEXT),
        ],
        row: core::priority_class_row,
        default: core::default_priority_class,
        validate: core::validate_priority_class,
        validate_update: core::validate_priority_class_update,
        generation_of: &["value"],
        ..BASE
    },
    Kind {
        id: ROLE,
        group: "rbac.authorization.k8s.io",
        kind: "Role",
        plural: "roles",
        singular: "role",
        schema: "io.k8s.api.rbac.v1.Role",
        define: define::<k::rbac::v1::Role>,
        tier: Tier::Administration,
        name_rule: NameRule::PathSegment,
        columns: &[column("Created At", "date")],
        row: rbac::role_row,
        validate: rbac::validate_role,
        strategy: Strategy::CREATES_ON_UPDATE,
        ..BASE
    },
    Kind {
        id: CLUSTER_ROLE,
        group: "rbac.authorization.k8s.io",
        kind: "ClusterRole",
        plural: "clusterroles",
        singular: "clusterrole",
        namespaced: false,
        schema: "io.k8s.api.rbac.v1.ClusterRole",
        define: define::<k::rbac::v1::ClusterRole>,
        name_rule: NameRule::PathSegment,
        columns: &[column("Created At", "date")],
        row: rbac::role_row,
        validate: rbac::validate_cluster_role,
        strategy: Strategy::CREATES_ON_UPDATE,
        ..BASE
    },
    Kind {
        id: ROLE_BINDING,
        group: "rbac.authorization.k8s.io",
        kind: "RoleBinding",
        plural: "rolebindings",
        singular: "rolebinding",
        schema: "io.k8s.api.rbac.v1.RoleBinding",
        define: define::<k::rbac::v1::RoleBinding>,
        tier: Tier::Administration,
        name_rule: NameRule::PathSegment,
        columns: rbac::BINDING_COLUMNS,
        row: rbac::binding_row,
        default: rbac::default_binding,
        validate: rbac::validate_role_binding,
        strategy: Strategy::CREATES_ON_UPDATE,
        validate_update: rbac::validate_binding_update,
        ..BASE
    },
    Kind {
        id: CLUSTER_ROLE_BINDING,
        group: "rbac.authorization.k8s.io",
        kind: "ClusterRoleBinding",
        plural: "clusterrolebindings",
        singular: "clusterrolebinding",
        namespaced: false,
        schema: "io.k8s.api.rbac.v1.ClusterRoleBinding",
        define: define::<k::rbac::v1::ClusterRoleBinding>,
        name_rule: NameRule::PathSegment,
        columns: rbac::BINDING_COLUMNS,
        row: rbac::binding_row,
        default: rbac::default_binding,
        validate: rbac::validate_cluster_role_binding,
        strategy: Strategy::CREATES_ON_UPDATE,
        validate_update: rbac::validate_binding_update,
        ..BASE
    },
    kinds::endpoint_slice::KIND,
    kinds::ingress::KIND,
    kinds::ingress_class::KIND,
    kinds::network_policy::KIND,
    kinds::claim::IP_ADDRESS,
    kinds::claim::NODE_PORT_CLAIM,
    kinds::stateful_set::KIND,
    kinds::daemon_set::KIND,
    kinds::controller_revision::KIND,
    kinds::replication_controller::KIND,
    kinds::pod_template::KIND,
    kinds::job::KIND,
    kinds::cron_job::KIND,
    kinds::disruption_budget::KIND,
    kinds::persistent_volume::KIND,
    kinds::volume_claim::KIND,
    kinds::storage_class::KIND,
    kinds::autoscaler::KIND,
    kinds::definition::KIND,
    kinds::claim::KIND_ID_CLAIM,
    kinds::claim::SUBNET_CLAIM,
    crate::images::RECORD,
    kinds::admission::MUTATING_WEBHOOKS,
    kinds::admission::VALIDATING_WEBHOOKS,
    kinds::admission::POLICY,
    kinds::admission::BINDING,
    kinds::quota::KIND,
    kinds::limit_range::KIND,
    kinds::api_service::KIND,
    kinds::signing_request::KIND,
    kinds::runtime_class::KIND,
    kinds::csi::CSI_DRIVER,
    kinds::csi::CSI_NODE,
    kinds::csi::CSI_CAPACITY,
    kinds::csi::VOLUME_ATTACHMENT,
    kinds::csi::VOLUME_ATTRIBUTES_CLASS,
    kinds::inert::FLOW_SCHEMA,
    kinds::inert::PRIORITY_LEVEL,
    kinds::service_cidr::KIND,
    kinds::inert::DEVICE_CLASS,
    kinds::inert::RESOURCE_CLAIM,
    kinds::inert::RESOURCE_CLAIM_TEMPLATE,
    kinds::inert::RESOURCE_SLICE,
    kinds::mutating_policy::POLICY,
    kinds::mutating_policy::BINDING,
    kinds::inert::COMPONENT_STATUS,
    kinds::problem::OPEN,
    kinds::problem::PAST,
    Kind {
        id: LOCAL_SUBJECT_ACCESS_REVIEW,
        kind: "LocalSubjectAccessReview",
        plural: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        namespaced: true,
        schema: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        define: define::<k::authorization::v1::LocalSubjectAccessReview>,
        ..QUESTION
    },
    Kind {
        id: TOKEN_REVIEW,
        group: "authentication.k8s.io",
        kind: "TokenReview",
        plural: "tokenreviews",
        singular: "tokenreview",
        schema: "io.k8s.api.authentication.v1.TokenReview",
        define: define::<k::authentication::v1::TokenReview>,
        ..QUESTION
    },
    Kind {
        id: BINDING,
        kind: "Binding",
        plural: "bindings",
        singular: "binding",
        schema: "io.k8s.api.core.v1.Binding",
        create_only: true,
        ..BASE
    },
    Kind {
        id: SELF_SUBJECT_REVIEW,
        group: "authentication.k8s.io",
        kind: "SelfSubjectReview",
        plural: "selfsubjectreviews",
        singular: "selfsubjectreview",
        schema: "io.k8s.api.authentication.v1.SelfSubjectReview",
        define: define::<k::authentication::v1::SelfSubjectReview>,
        ..QUESTION
    },
    Kind {
        id: SELF_SUBJECT_ACCESS_REVIEW,
        kind: "SelfSubjectAccessReview",
        plural: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        schema: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
        define: define::<k::authorization::v1::SelfSubjectAccessReview>,
        ..QUESTION
    },
    Kind {
        id: SELF_SUBJECT_RULES_REVIEW,
        kind: "SelfSubjectRulesReview",
        plural: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        schema: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
        define: define::<k::authorization::v1::SelfSubjectRulesReview>,
        ..QUESTION
    },
    Kind {
        id: SUBJECT_ACCESS_REVIEW,
        kind: "SubjectAccessReview",
        plural: "subjectaccessreviews",
        singular: "subjectaccessreview",
        schema: "io.k8s.api.authorization.v1.SubjectAccessReview",
        define: define::<k::authorization::v1::SubjectAccessReview>,
        ..QUESTION
    },
];

pub fn kinds() -> &'static [Kind] {
    KINDS
}

pub fn kind(id: KindId) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.id == id)
}

/// The entry of a built-in kind, or what custom kinds share for any other ID.
pub fn must(id: KindId) -> &'static Kind {
    kind(id).unwrap_or(&CUSTOM)
}

pub fn by_kind_name(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.kind == name)
}

/// Every (group, version, kind) served: each kind as stored, Event in its newer group, and the older HorizontalPodAutoscaler.
pub fn served() -> impl Iterator<Item = Served> {
    let stored = KINDS.iter().filter(|kind| !kind.internal).map(Served::stored);
    stored.chain([
        Served {
            kind: must(EVENT),
            group: "events.k8s.io",
            version: "v1",
            schema: "io.k8s.api.events.v1.Event",
            convert: Some((core::event_to_events_group, core::event_from_events_group)),
            validate: Some(core::validate_strict_event),
            field: core::events_group_field,
        },
        kinds::autoscaler_v1::served(),
    ])
}

pub fn find_served(group: &str, version: &str, plural: &str) -> Option<Served> {
    served().find(|s| s.group == group && s.version == version && s.kind.plural == plural)
}

/// Finds a kind as a person types it: plural, singular, short name or kind, with or without group.
pub fn by_alias(alias: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| !kind.internal && kind.has_alias(alias))
}
