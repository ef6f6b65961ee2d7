//! What the API adds to objects on their way in, besides plain defaults.

pub(crate) mod delegation;
pub mod hooks;
pub(crate) mod label_keys;
pub(crate) mod move_requests;
pub(crate) mod pod_security;
pub mod quota;
pub(crate) mod restrictions;
pub(crate) mod tolerations;

use authz::{Attributes, Identity, Verdict};
use objects::resources::sizes;
use objects::views::{Pod, PriorityClass, ServiceAccount};
use objects::{Key, Kind, Status, Value, ValueExt, json, registry};
use state::View;

/// Namespaces that are there from the start and may not be deleted.
pub const SYSTEM_NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// In `kube-system`, what no cluster goes on without: the Secret with its authority, without which nobody is given a
/// certificate any more, and the ConfigMap with what each node has of the pod network.
pub const AUTHORITY: &str = trust::NAME;
pub const NETWORK: &str = objects::network::NAME;

/// Whether an object must stay for as long as the cluster does.
pub(crate) fn is_needed(key: &Key) -> bool {
    let in_system = key.namespace == "kube-system";
    let is_one = [
        (registry::SECRET, AUTHORITY),
        (registry::SECRET, objects::token::SIGNING_SECRET),
        (registry::CONFIG_MAP, NETWORK),
    ]
    .contains(&(key.kind, &key.name));
    let is_system_namespace = key.kind == registry::NAMESPACE && SYSTEM_NAMESPACES.contains(&key.name.as_str());
    is_system_namespace || in_system && is_one
}

pub(crate) fn check_new_pod(pod: &Value, view: &View) -> Result<(), Status> {
    pod_security::enforce(Pod::of(pod), view)?;
    admit_exclusive_claims(pod, view)
}

/// Draws UIDs until the ID that follows from it has no claim, no objects and no history.
pub(crate) fn draw_kind_id(crd: &mut Value, view: &View, rng: &mut stdx::Rng) -> Result<(), Status> {
    const DEFINITIONS_MAX: usize = 2_000;
    if view.list(registry::DEFINITION, "", None).count() >= DEFINITIONS_MAX {
        return Err(Status::forbidden(
            registry::must(registry::DEFINITION),
            crd.text("metadata.name"),
            &format!("a cluster can have at most {DEFINITIONS_MAX} definitions"),
        ));
    }
    let is_free = |uid: &String| {
        let id = objects::kinds::definition::id_of(uid);
        view.get(&Key::new(registry::KIND_ID_CLAIM, "", &id.0.to_string())).is_none()
            && view.list(id, "", None).next().is_none()
            && !view.has_history(id)
    };
    let uid = std::iter::repeat_with(|| rng.uuid()).take(1_000).find(is_free);
    crd.set("metadata.uid", uid.ok_or_else(|| Status::unavailable("no kind ID is free; try again in five minutes"))?);
    Ok(())
}

/// The validation that needs more than the kind's own rules: schemas and expressions.
pub(crate) fn validate_schemas(
    kind: &Kind,
    object: &mut Value,
    old: Option<&Value>,
    view: &View,
    errors: &mut objects::FieldErrors,
) -> Result<(), Status> {
    if let Some(version) =
        crate::conversion::definition(kind, view)?.as_ref().and_then(|definition| definition.version(kind.version))
    {
        version.schema().fill(object);
        version.schema().validate(object, old, errors);
        if !errors.is_empty() && version.schema().embeds_malformed(object) {
            let invalid = Status::invalid(kind, object.text("metadata.name"), std::mem::take(errors));
            return Err(Status { code: 400, reason: "BadRequest", ..invalid });
        }
        let observed = kind.scale_paths[1];
        if kind.has_scale && old.is_none_or(|old| old.at(observed) != object.at(observed)) {
            objects::validate::non_negative(object, "", observed, errors);
        }
        if kind.has_scale
            && !object.at(kind.scale_paths[0]).is_null()
            && !object.at(kind.scale_paths[0]).as_i64().is_some_and(|n| (0..=i32::MAX.into()).contains(&n))
        {
            errors.invalid(
                format!(".{}", kind.scale_paths[0]),
                object.at(kind.scale_paths[0]),
                "should be a non-negative integer",
            );
        }
    }
    if kind.id == registry::SECRET {
        trust::validate(object, errors);
    }
    if kind.id == registry::DEFINITION {
        crd::check_definition(object, old, errors);
    }
    crate::hooks::check_expressions(kind, object, errors);
    Ok(())
}

/// Pods and claims are checked when they are created or resized.
pub(crate) fn check_limit_ranges(kind: &Kind, object: &Value, old: Option<&Value>, view: &View) -> Result<(), Status> {
    let is_checked = (kind.id == registry::POD && old.is_none_or(|old| sizes(old) != sizes(object)))
        || (kind.id == registry::PERSISTENT_VOLUME_CLAIM
            && old.is_none_or(|old| old.at("spec.resources") != object.at("spec.resources")));
    let ranges = view.list(registry::LIMIT_RANGE, object.text("metadata.namespace"), None).take_while(|_| is_checked);
    let found: Vec<String> =
        ranges.flat_map(|range| objects::kinds::limit_range::violations(&range.parsed(), kind, object)).collect();
    if found.is_empty() {
        Ok(())
    } else {
        Err(Status::forbidden(kind, object.text("metadata.name"), &found.join(", ")))
    }
}

/// Approving a signing request, and issuing its certificate, each need a permission for its signer.
pub(crate) fn may_decide(
    identity: &Identity,
    subresource: &str,
    request: &Value,
    old: &Value,
    view: &View,
) -> Result<(), Status> {
    let (signer, verb) = (old.text("spec.signerName"), if subresource == "approval" { "approve" } else { "sign" });
    let allows = |name: &str| {
        matches!(
            authz::authorize(
                view,
                identity,
                &Attributes {
                    verb,
                    group: "certificates.k8s.io",
                    resource: "signers".into(),
                    name,
                    ..Attributes::default()
                }
            ),
            Verdict::Yes(_)
        )
    };
    if request.at("status") == old.at("status")
        || allows(signer)
        || allows(&format!("{}/*", signer.split('/').next().unwrap_or("")))
    {
        return Ok(());
    }
    Err(Status::forbidden(
        registry::must(registry::SIGNING_REQUEST),
        old.text("metadata.name"),
        &format!("user not permitted to {verb} requests with signerName {signer:?}"),
    ))
}

/// A policy can show the content of its parameters, so its author must be allowed to read them.
pub(crate) fn may_read_parameters(identity: &Identity, kind: &Kind, object: &Value, view: &View) -> Result<(), Status> {
    let (policy, reference) = match kind.id {
        registry::ADMISSION_POLICY | registry::MUTATING_POLICY => (object.clone(), &Value::Null),
        registry::ADMISSION_POLICY_BINDING | registry::MUTATING_POLICY_BINDING
            if object.at("spec.paramRef").is_object() =>
        {
            let of = if kind.id == registry::MUTATING_POLICY_BINDING {
                registry::MUTATING_POLICY
            } else {
                registry::ADMISSION_POLICY
            };
            let policy = view.get(&Key::new(of, "", object.text("spec.policyName")));
            (policy.map_or(json!({"spec": {"paramKind": {}}}), |policy| policy.value()), object.at("spec.paramRef"))
        }
        _ => return Ok(()),
    };
    let Some(named) = policy.at("spec").get("paramKind") else { return Ok(()) };
    let (group, plural) = crd::kind_named(view, named.text("apiVersion"), named.text("kind"))
        .map_or(("*", "*"), |kind| (kind.group, kind.plural));
    match authz::authorize(
        view,
        identity,
        &Attributes {
            verb: "get",
            group,
            resource: plural.into(),
            namespace: reference.text("namespace"),
            name: reference.text("name"),
            path: "",
        },
    ) {
        Verdict::Yes(_) => Ok(()),
        Verdict::No(why) => Err(Status::forbidden(kind, object.text("metadata.name"), &why)),
    }
}

/// What is asked of valid objects, new or changed, in view of the others.
pub(crate) fn check_cluster_settings(kind: &Kind, object: &Value, view: &View) -> Result<(), Status> {
    let name = object.text("metadata.name");
    if Key::new(kind.id, object.text("metadata.namespace"), name) == objects::network::key() {
        let mut errors = objects::FieldErrors::default();
        objects::network::validate(object, view, &mut errors);
        if !errors.is_empty() {
            return Err(Status::invalid(kind, name, errors));
        }
    }
    if kind.id == registry::PRIORITY_CLASS && object.at("globalDefault") == true {
        let others = view.list(kind.id, "", None).filter(|record| record.key.name != name);
        if let Some(other) = others.filter(|record| record.value().at("globalDefault") == true).last() {
            let why =
                format!("PriorityClass {} is already marked as default. Only one default can exist", other.key.name);
            return Err(Status::forbidden(kind, name, &why).at("globalDefault"));
        }
    }
    Ok(())
}

/// Rights of a role, each a verb of a resource or of one object, that are compared with those of who gives them.
const RIGHTS_MAX: usize = 10_000;

/// Refuses a role or binding that gives rights its writer does not have.
pub(crate) fn no_escalation(
    identity: &Identity,
    object: &Value,
    old: Option<&Value>,
    kind: &Kind,
    view: &View,
) -> Result<(), Status> {
    let unchanged = |field: &str| old.is_some_and(|old| old.at(field) == object.at(field));
    let (rules, override_verb, role) = match kind.id {
        // By its labels a ClusterRole may become part of others.
        registry::ROLE | registry::CLUSTER_ROLE
            if !(unchanged("rules")
                && unchanged("aggregationRule")
                && (kind.id == registry::ROLE || unchanged("metadata.labels"))) =>
        {
            let mut rules = object.items("rules").to_vec();
            if !object.at("aggregationRule").is_null() && !unchanged("aggregationRule") {
                // Whoever writes a matching role later decides what this one gives.
                rules.push(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}));
                rules.push(json!({"verbs": ["*"], "nonResourceURLs": ["*"]}));
            }
            let own = Key::new(kind.id, object.text("metadata.namespace"), object.text("metadata.name"));
            (rules, "escalate", own)
        }
        registry::ROLE_BINDING | registry::CLUSTER_ROLE_BINDING if !(unchanged("subjects") && unchanged("roleRef")) => {
            let (role, rules) = authz::bound_role(view, object);
            (rules, "bind", role)
        }
        _ => return Ok(()),
    };
    let namespace = object.text("metadata.namespace");
    let role_kind = registry::must(role.kind);
    let asked = Attributes {
        verb: override_verb,
        group: role_kind.group,
        resource: role_kind.plural.into(),
        namespace,
        name: &role.name,
        path: "",
    };
    if matches!(authz::authorize(view, identity, &asked), Verdict::Yes(_)) {
        return Ok(());
    }
    let n_rights = authz::n_rights(&rules);
    if n_rights > RIGHTS_MAX {
        let why = format!(
            "the rules grant {n_rights} permissions, but at most {RIGHTS_MAX} can be checked; grant fewer permissions \
             at a time"
        );
        return Err(Status::bad_request(why).at("rules"));
    }
    let lacking = authz::lacking(view, identity, namespace, &rules);
    // A role that is not there yet may be given any rules later.
    let unknown = override_verb == "bind" && view.get(&role).is_none();
    if lacking.is_empty() && !unknown {
        return Ok(());
    }
    let what: Vec<String> = lacking.iter().map(ToString::to_string).collect();
    let why = match unknown {
        true => format!("user {:?} may not bind {role}, which does not exist", identity.user),
        false => format!(
            "user {:?} (groups={:?}) is attempting to grant RBAC permissions not currently held: {}",
            identity.user,
            identity.groups,
            what.join(", ")
        ),
    };
    let field = if override_verb == "bind" { "roleRef" } else { "rules" };
    Err(Status::forbidden(kind, object.text("metadata.name"), &why).at(field))
}

/// Running it again changes nothing, so it runs both before and after the webhooks.
pub(crate) fn complete_pod(pod: &mut Value, view: &View, rng: &mut stdx::Rng) -> Result<(), Status> {
    if pod.text("spec.serviceAccountName").is_empty() {
        pod.set("spec.serviceAccountName", "default");
        pod.set("spec.serviceAccount", "default");
    }
    let (namespace, account) = (pod.text("metadata.namespace"), pod.text("spec.serviceAccountName"));
    // The default account is made with its namespace, moments later; any other must be there.
    if account != "default" && view.get(&Key::new(registry::SERVICE_ACCOUNT, namespace, account)).is_none() {
        let why =
            format!("error looking up service account {namespace}/{account}: serviceaccount {account:?} not found");
        let refused = Status::forbidden(registry::must(registry::POD), pod.text("metadata.name"), &why);
        return Err(refused.at("spec.serviceAccountName"));
    }
    let account = view
        .get(&Key::new(registry::SERVICE_ACCOUNT, namespace, account))
        .map(|record| record.parsed())
        .unwrap_or_default();
    let namespace = namespace.to_string();
    let mut budget = objects::budget::Budget::default();
    for range in view.list(registry::LIMIT_RANGE, &namespace, None) {
        objects::kinds::limit_range::give_defaults(&range.parsed(), pod, &mut budget).map_err(|_| {
            let why =
                format!("the defaults of LimitRange {} add more than 40 MiB; use fewer containers", range.key.name);
            Status::forbidden(registry::must(registry::POD), pod.text("metadata.name"), &why).at("spec.containers")
        })?;
        pod["status"]["qosClass"] = objects::kinds::pod::qos_class(pod.at("spec")).into();
    }
    if pod.items("spec.imagePullSecrets").is_empty() && !account.items("imagePullSecrets").is_empty() {
        pod.set("spec.imagePullSecrets", account.at("imagePullSecrets").clone());
    }
    crate::tokens::mount(pod, ServiceAccount::of(&account), view, rng);
    admit_priority(pod, view)?;
    admit_runtime_class(pod, view)?;
    move_requests::tolerate_retirement(pod, view);
    tolerations::complete(pod, &Value::Null);
    Ok(())
}

/// The scheduler keeps a ReadWriteOncePod claim to one pod, but it does not see a pod that names its node.
fn admit_exclusive_claims(pod: &Value, view: &View) -> Result<(), Status> {
    use objects::storage::{Claim, claims_of, may_have_claims};
    let is_exclusive = |key: &Key| view.get(key).is_some_and(|claim| Claim::of(claim).has_only("ReadWriteOncePod"));
    for used in
        claims_of(Pod::of(pod)).iter().filter(|used| !pod.text("spec.nodeName").is_empty() && is_exclusive(&used.claim))
    {
        let mut others = view.list(registry::POD, &used.claim.namespace, None).filter(|other| {
            other.header.node_name.is_some()
                && !matches!(other.header.phase.as_deref(), Some("Succeeded" | "Failed"))
                && may_have_claims(other)
        });
        if let Some(other) =
            others.find(|other| claims_of(other.view()).iter().any(|theirs| theirs.claim == used.claim))
        {
            let why = format!("the ReadWriteOncePod claim {} is in use by pod {}", used.claim.name, other.key.name);
            return Err(
                Status::forbidden(registry::must(registry::POD), pod.text("metadata.name"), &why).at("spec.volumes")
            );
        }
    }
    Ok(())
}

fn admit_runtime_class(pod: &mut Value, view: &View) -> Result<(), Status> {
    let name = pod.text("metadata.name").to_string();
    let rejected = |(field, why): (&str, String)| {
        Status::forbidden(registry::must(registry::POD), &name, &format!("pod rejected: {why}")).at(field)
    };
    let class = match objects::features::runtime_class(Pod::of(pod)) {
        Some(key) => {
            let missing = || rejected(("spec.runtimeClassName", format!("RuntimeClass {:?} not found", key.name)));
            view.get(&key).ok_or_else(missing)?.value()
        }
        None => Value::Null,
    };
    objects::kinds::runtime_class::apply(&class, pod).map_err(rejected)
}

/// A PriorityClass, read once for each revision.
struct Priority {
    value: Option<i64>,
    is_default: bool,
    preemption_policy: String,
}

impl Priority {
    fn of(record: &objects::Record) -> std::sync::Arc<Priority> {
        record.derived(|| {
            let class = record.view::<PriorityClass>();
            Priority {
                value: class.value(),
                is_default: class.global_default(),
                preemption_policy: class.preemption_policy().into(),
            }
        })
    }
}

/// Resolves the priority class to a number, as the Priority admission plugin does.
fn admit_priority(pod: &mut Value, view: &View) -> Result<(), Status> {
    let forbidden = |pod: &Value, field: &str, why: &str| {
        Err(Status::forbidden(registry::must(registry::POD), pod.text("metadata.name"), why).at(field))
    };
    let class = pod.text("spec.priorityClassName").to_string();
    let (priority, policy) = if class.is_empty() {
        let classes = view.list(registry::PRIORITY_CLASS, "", None).map(|record| (record, Priority::of(record)));
        match classes.filter(|(_, class)| class.is_default).max_by_key(|(_, class)| class.value) {
            Some((record, class)) => {
                pod.set("spec.priorityClassName", record.key.name.as_str());
                (class.value.unwrap_or(0), class.preemption_policy.clone())
            }
            None => (0, String::new()),
        }
    } else if let Some(record) = view.get(&Key::new(registry::PRIORITY_CLASS, "", &class)) {
        let class = Priority::of(record);
        (class.value.unwrap_or(0), class.preemption_policy.clone())
    } else if let Some((_, priority)) = crate::system_objects::PRIORITIES.iter().find(|(name, _)| *name == class) {
        (*priority, String::new())
    } else {
        let why = format!("no PriorityClass with name {class} was found");
        return forbidden(pod, "spec.priorityClassName", &why);
    };
    if let Some(given) = pod.at("spec.priority").as_i64().filter(|given| *given != priority) {
        let why = format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller \
             computed {priority} from the given PriorityClass name"
        );
        return forbidden(pod, "spec.priority", &why);
    }
    pod.set("spec.priority", priority);
    let policy = if policy.is_empty() { "PreemptLowerPriority".into() } else { policy };
    if policy == "Never" && pod.text("spec.preemptionPolicy") == "PreemptLowerPriority" {
        let why = "the PriorityClass does not allow preemption; remove spec.preemptionPolicy";
        return forbidden(pod, "spec.preemptionPolicy", why);
    }
    pod.default_to("spec.preemptionPolicy", policy);
    Ok(())
}
