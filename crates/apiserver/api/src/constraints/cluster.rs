//! Rules for storage, networking, limits, certificates and extensions.

use super::rule::{Check::*, Format::*, *};
use objects::{Quantity, Value};

pub(super) const RULES: &[Rule] = &[
    tolerate("policy.PodDisruptionBudgetStatus", "conditions", UniqueBy("type")),
    tolerate("admissionregistration.ValidatingAdmissionPolicyStatus", "conditions", UniqueBy("type")),
    tolerate("meta.Condition", "type status reason lastTransitionTime", Required),
    tolerate("meta.Condition", "type", Is(Qualified)),
    tolerate("meta.Condition", "status", CONDITION_STATUS),
    tolerate("meta.Condition", "observedGeneration", Is(NonNegative)),
    tolerate("meta.Condition", "reason", Needs(has_plain_reason, "must be a word in CamelCase, of at most 1024 bytes")),
    tolerate("meta.Condition", "message", Is(MaxBytes(32 << 10))),
    tolerate("core.Secret", "data", Needs(has_its_ssh_key, "ssh-privatekey must not be empty")),
    warn("core.NodeSpec", "externalID", Needs(|_| false, "is deprecated and unused")),
    tolerate("node.Scheduling", "tolerations", UniqueBy("")),
    // Storage.
    reject("core.CSIPersistentVolumeSource", "driver", Is(Driver)),
    reject("core.PersistentVolumeSource", "csi", Needs(names_its_secrets, "each Secret needs a name and a namespace")),
    tolerate("core.PersistentVolumeSpec", "volumeAttributesClassName", Is(NotEmpty)),
    tolerate(
        "core.PersistentVolumeSpec",
        "volumeAttributesClassName",
        Needs(|spec| spec["csi"].is_object(), "needs a CSI volume"),
    ),
    reject("core.PersistentVolumeClaimSpec", "dataSourceRef", Needs(names_its_source, "must have a kind and a name")),
    tolerate("core.TypedObjectReference", "apiGroup", Holds(has_source_group, "must be the API group of the kind")),
    reject("core.PersistentVolumeClaimStatus", "allocatedResources allocatedResourceStatuses", Keys(Resource)),
    reject("core.PersistentVolumeClaimStatus", "allocatedResources capacity", Is(NonNegative)),
    tolerate("core.PersistentVolumeClaimStatus", "allocatedResourceStatuses", Is(OneOf(RESIZE_STATES))),
    tolerate("core.TopologySelectorLabelRequirement", "values", UniqueBy("")),
    tolerate("core.TopologySelectorTerm", "matchLabelExpressions", Required),
    tolerate("core.TopologySelectorTerm", "matchLabelExpressions", UniqueBy("key")),
    tolerate("storage.StorageClass", "parameters", Keys(NotEmpty)),
    tolerate("storage.StorageClass", "allowedTopologies", UniqueBy("")),
    reject("storage.CSIDriverSpec", "tokenRequests", UniqueBy("audience")),
    tolerate(
        "storage.CSIDriverSpec",
        "nodeAllocatableUpdatePeriodSeconds",
        Needs(updates_slowly, "must be at least 10"),
    ),
    reject("storage.CSINodeSpec", "drivers", UniqueBy("name")),
    reject("storage.CSINodeDriver", "name nodeID", Required),
    reject("storage.CSINodeDriver", "name", Is(Driver)),
    reject("storage.CSINodeDriver", "nodeID", Is(MaxBytes(256))),
    reject("storage.CSINodeDriver", "topologyKeys", Is(Qualified)),
    tolerate("storage.CSINodeDriver", "topologyKeys", UniqueBy("")),
    reject("storage.VolumeNodeResources", "count", Is(NonNegative)),
    reject("storage.CSIStorageCapacity", "capacity", Is(NonNegative)),
    reject("storage.CSIStorageCapacity", "storageClassName", Is(Subdomain)),
    reject("storage.VolumeAttachmentSpec", "attacher", Is(Driver)),
    reject("storage.VolumeAttachmentSpec", "nodeName", Is(Subdomain)),
    reject("storage.VolumeAttachmentSpec", "source", Needs(has_one_source, "must have exactly one field")),
    reject("storage.VolumeAttachmentSource", "persistentVolumeName", Is(Subdomain)),
    reject("storage.VolumeError", "errorCode", Is(NonNegative)),
    tolerate("storage.VolumeError", "message", Is(MaxBytes(1_024))),
    reject("storage.VolumeAttributesClass", "driverName", Is(Qualified)),
    reject("storage.VolumeAttributesClass", "parameters", Keys(NotEmpty)),
    // Networking.
    tolerate("core.EndpointAddress", "nodeName", Is(NotEmpty)),
    tolerate("discovery.EndpointHints", "forNodes forZones", UniqueBy("name")),
    tolerate("discovery.ForNode", "name", Required),
    tolerate("discovery.ForNode", "name", Is(Subdomain)),
    tolerate("discovery.ForZone", "name", Is(LabelValue)),
    tolerate("networking.IngressClassParametersReference", "apiGroup", Is(Subdomain)),
    tolerate("networking.IngressClassParametersReference", "kind name", Is(PathSegment)),
    tolerate("networking.IngressClassParametersReference", "namespace", Is(Label)),
    reject("networking.ParentReference", "group", Is(Subdomain)),
    reject("networking.ParentReference", "resource namespace name", Is(PathSegment)),
    // Limits and quotas.
    reject("core.LimitRangeItem", "min max default defaultRequest maxLimitRequestRatio", Keys(Resource)),
    reject("core.LimitRangeItem", "maxLimitRequestRatio", Needs(has_usable_ratios, "must be at least 1")),
    tolerate("core.LimitRangeItem", "maxLimitRequestRatio", Needs(has_reachable_ratios, "must be at most max/min")),
    tolerate(
        "core.LimitRangeItem",
        "type",
        Holds(limits_its_type, "storage must be limited for claims, and only for them"),
    ),
    tolerate("core.LimitRangeSpec", "limits", UniqueBy("type")),
    reject("core.ResourceQuotaStatus", "hard used", Keys(Resource)),
    reject("core.ResourceQuotaStatus", "hard used", Is(NonNegative)),
    reject("core.ScopedResourceSelectorRequirement", "operator", Holds(has_usable_operator, OPERATORS)),
    tolerate("core.ScopedResourceSelectorRequirement", "operator", Holds(has_operator_of_scope, "must be Exists")),
    tolerate(
        "core.ResourceQuotaSpec",
        "scopes scopeSelector",
        Needs(scopes_apply, "does not apply to each resource in hard"),
    ),
    // Certificates.
    tolerate("certificates.CertificateSigningRequestSpec", "signerName", Needs(has_signer, "must be DOMAIN/NAME")),
    tolerate("certificates.CertificateSigningRequestSpec", "usages", UniqueBy("")),
    tolerate("certificates.CertificateSigningRequestSpec", "usages", Is(OneOf(KEY_USAGES))),
    reject("certificates.CertificateSigningRequestStatus", "conditions", UniqueBy("type")),
    reject("certificates.CertificateSigningRequestCondition", "type status", Required),
    reject("certificates.CertificateSigningRequestCondition", "status", CONDITION_STATUS),
    reject("certificates.CertificateSigningRequestCondition", "status", Holds(is_no_false_decision, "must be True")),
    // Admission and aggregation.
    reject("admissionregistration.Rule", "apiVersions resources", Is(NotEmpty)),
    tolerate("admissionregistration.NamedRuleWithOperations", "resourceNames", UniqueBy("")),
    reject("admissionregistration.NamedRuleWithOperations", "resourceNames", Is(PathSegment)),
    tolerate("admissionregistration.MatchCondition", "name", Required),
    tolerate("admissionregistration.MatchCondition", "name", Is(Qualified)),
    tolerate("admissionregistration.MutatingWebhook", "matchConditions", UniqueBy("name")),
    tolerate("admissionregistration.MutatingWebhook", "admissionReviewVersions", UniqueBy("")),
    tolerate("admissionregistration.ValidatingWebhook", "matchConditions", UniqueBy("name")),
    tolerate("admissionregistration.ValidatingWebhook", "admissionReviewVersions", UniqueBy("")),
    tolerate("admissionregistration.MutatingAdmissionPolicySpec", "matchConditions", UniqueBy("name")),
    tolerate("admissionregistration.MutatingAdmissionPolicySpec", "reinvocationPolicy", Required),
    tolerate("admissionregistration.ValidatingAdmissionPolicySpec", "matchConditions", UniqueBy("name")),
    reject("admissionregistration.MutatingAdmissionPolicyBindingSpec", "policyName", Is(Subdomain)),
    reject("admissionregistration.ValidatingAdmissionPolicyBindingSpec", "policyName", Is(Subdomain)),
    tolerate("admissionregistration.ValidatingAdmissionPolicyBindingSpec", "validationActions", UniqueBy("")),
    tolerate("admissionregistration.MutatingAdmissionPolicySpec", "matchConstraints", NO_DELETIONS),
    tolerate("admissionregistration.MutatingAdmissionPolicyBindingSpec", "matchResources", NO_DELETIONS),
    reject("admissionregistration.ParamKind", "kind", Is(Identifier)),
    reject("admissionregistration.ParamKind", "apiVersion", Needs(has_api_version, "must be VERSION or GROUP/VERSION")),
    reject("admissionregistration.Mutation", "jsonPatch", Needs(has_one_patch, "excludes applyConfiguration")),
    tolerate("admissionregistration.Variable", "name", Holds(is_variable, "must be a CEL identifier")),
    tolerate(
        "admissionregistration.Validation",
        "message",
        Needs(|of| !text(&of["message"]).trim().contains('\n'), "must be one line of text"),
    ),
    reject("admissionregistration.ParamRef", "name", Is(PathSegment)),
    tolerate("apiregistration.APIServiceCondition", "status", Required),
    tolerate("apiregistration.APIServiceCondition", "status", CONDITION_STATUS),
    tolerate("apiregistration.APIServiceSpec", "caBundle insecureSkipTLSVerify", Needs(is_remote, "needs a service")),
];

const CONDITION_STATUS: Check = Is(OneOf(&["True", "False", "Unknown"]));
const NO_DELETIONS: Check = Needs(matches_no_deletion, "the operation DELETE has no object to mutate");
const OPERATORS: &str = "must be In or NotIn with values, or Exists or DoesNotExist without";
const RESIZE_STATES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizePending",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
];
#[rustfmt::skip]
const KEY_USAGES: &[&str] = &[
    "any", "cert sign", "client auth", "code signing", "content commitment", "crl sign", "data encipherment",
    "decipher only", "digital signature", "email protection", "encipher only", "ipsec end system", "ipsec tunnel",
    "ipsec user", "key agreement", "key encipherment", "microsoft sgc", "netscape sgc", "ocsp signing", "s/mime",
    "server auth", "signing", "timestamping",
];

fn names_its_secrets(volume: &Value) -> bool {
    // Kubernetes does not check `nodeStageSecretRef`.
    let fields =
        ["controllerExpandSecretRef", "controllerPublishSecretRef", "nodeExpandSecretRef", "nodePublishSecretRef"];
    let is_named =
        |secret: &Value| Subdomain.problem(&secret["name"]).or(Label.problem(&secret["namespace"])).is_none();
    fields.iter().filter_map(|field| volume["csi"].get(field)).all(is_named)
}

/// Helm charts write `dataSource: {}` for none.
fn names_its_source(claim: &Value) -> bool {
    let source = &claim["dataSourceRef"];
    text(&source["kind"]).is_empty() == text(&source["name"]).is_empty()
}

fn has_source_group(source: &Value) -> bool {
    match text(&source["apiGroup"]) {
        "" => source["kind"] == "PersistentVolumeClaim",
        _ => Subdomain.problem(&source["apiGroup"]).is_none(),
    }
}

fn updates_slowly(driver: &Value) -> bool {
    number(&driver["nodeAllocatableUpdatePeriodSeconds"]) >= 10
}

fn has_one_source(attachment: &Value) -> bool {
    entries(&attachment["source"]).count() == 1
}

fn millis(value: &Value) -> Option<f64> {
    Some(Quantity::parse(text(value))?.milli() as f64)
}

fn has_usable_ratios(limit: &Value) -> bool {
    entries(&limit["maxLimitRequestRatio"]).all(|(_, ratio)| millis(ratio) >= Some(1_000.0))
}

fn has_reachable_ratios(limit: &Value) -> bool {
    let span = |name: &str| Some(1_000.0 * millis(&limit["max"][name])? / millis(&limit["min"][name])?);
    entries(&limit["maxLimitRequestRatio"])
        .all(|(name, ratio)| span(name).is_none_or(|span| millis(ratio) <= Some(span)))
}

fn limits_its_type(limit: &Value) -> bool {
    let limits_storage = ["min", "max"].iter().any(|bound| !limit[bound]["storage"].is_null());
    text(&limit["type"]).contains('/') || limits_storage == (limit["type"] == "PersistentVolumeClaim")
}

/// A term that cannot be evaluated matches nothing, so its quota would limit nothing.
fn has_usable_operator(term: &Value) -> bool {
    let operators = if items(&term["values"]).is_empty() { ["Exists", "DoesNotExist"] } else { ["In", "NotIn"] };
    operators.contains(&text(&term["operator"]))
}

fn has_operator_of_scope(term: &Value) -> bool {
    term["operator"] == "Exists" || text(&term["scopeName"]).ends_with("Class")
}

fn scopes_apply(spec: &Value) -> bool {
    let applies = |scope: &str, name: &str| match (scope, name.rsplit('.').next().unwrap_or_default()) {
        ("VolumeAttributesClass", resource) => ["persistentvolumeclaims", "storage"].contains(&resource),
        ("BestEffort", resource) => resource == "pods",
        (_, resource) => ["pods", "cpu", "memory"].contains(&resource),
    };
    let scopes = std::collections::BTreeSet::from_iter(
        items(&spec["scopeSelector"]["matchExpressions"])
            .iter()
            .map(|term| &term["scopeName"])
            .chain(items(&spec["scopes"]))
            .map(text),
    );
    entries(&spec["hard"]).all(|(name, _)| name.contains('/') || scopes.iter().all(|scope| applies(scope, name)))
}

fn is_no_false_decision(condition: &Value) -> bool {
    condition["status"] == "True" || !["Approved", "Denied", "Failed"].contains(&text(&condition["type"]))
}

fn has_api_version(kind: &Value) -> bool {
    let api_version = text(&kind["apiVersion"]);
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let is_version = objects::validate::is_identifier(version) && objects::validate::is_dns_label(version);
    is_version && (group.is_empty() || objects::validate::is_dns_subdomain(group))
}

fn is_remote(spec: &Value) -> bool {
    spec["service"].is_object()
}

fn has_one_patch(mutation: &Value) -> bool {
    mutation["applyConfiguration"].is_null()
}

fn is_variable(variable: &Value) -> bool {
    let name = text(&variable["name"]);
    name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn has_plain_reason(condition: &Value) -> bool {
    let reason = text(&condition["reason"]);
    let is_word = reason.chars().all(|c| c.is_ascii_alphanumeric() || "_,:".contains(c));
    is_word && reason.len() <= 1_024 && reason.starts_with(char::is_alphabetic) && !reason.ends_with([',', ':'])
}

fn has_its_ssh_key(secret: &Value) -> bool {
    secret["type"] != "kubernetes.io/ssh-auth" || secret["data"]["ssh-privatekey"] != ""
}

fn has_signer(request: &Value) -> bool {
    use objects::validate::is_dns_subdomain;
    let (domain, name) = text(&request["signerName"]).split_once('/').unwrap_or_default();
    is_dns_subdomain(domain) && name.split('.').all(is_dns_subdomain)
}

fn matches_no_deletion(spec: &Value) -> bool {
    let rules = ["matchConstraints", "matchResources"].iter().flat_map(|field| items(&spec[field]["resourceRules"]));
    rules.flat_map(|rule| items(&rule["operations"])).all(|operation| operation != "DELETE")
}
