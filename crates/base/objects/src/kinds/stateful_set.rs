//! StatefulSet: pods with stable names and their own volumes.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/statefulset.

use super::net::each;
use super::workload::{self, number};
use super::{age, claim_templates, volume_claim};
use crate::registry::{self, BASE, Kind, TEXT, column, wide};
use crate::strategy::{Strategy, Tier};
use crate::validate::{self, NameRule};
use crate::views::{Object, PodManagementPolicy, PodTemplateSpec, StatefulSet, UpdateStrategy};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema};

pub const KIND: Kind = Kind {
    id: registry::STATEFUL_SET,
    group: "apps",
    kind: "StatefulSet",
    plural: "statefulsets",
    singular: "statefulset",
    short_names: &["sts"],
    categories: &["all"],
    schema: "io.k8s.api.apps.v1.StatefulSet",
    define: schema::define::<k8s_openapi::api::apps::v1::StatefulSet>,
    name_rule: NameRule::Label,
    has_status: true,
    has_scale: true,
    columns: &[column("Ready", TEXT), column("Age", TEXT), wide("Containers"), wide("Images")],
    row,
    default,
    validate,
    warn: workload::warn,
    validate_update,
    validate_status: |new, _, errors| {
        workload::counts(
            new,
            "status.replicas",
            &["status.readyReplicas", "status.currentReplicas", "status.updatedReplicas"],
            errors,
        );
    },
    generation_of: &["spec"],
    template: "spec.template",
    tier: Tier::Application,
    strategy: Strategy {
        admit: |set, old, objects, _| claim_templates::admit(set, old.map(StatefulSet::of), objects),
        ..Strategy::DEFAULT
    },
    ..BASE
};

const RETENTION: [&str; 2] =
    ["spec.persistentVolumeClaimRetentionPolicy.whenDeleted", "spec.persistentVolumeClaimRetentionPolicy.whenScaled"];

fn row(set: &Value, now: Timestamp) -> Vec<Value> {
    let [containers, images, _] = workload::wide_cells(set);
    vec![
        format!("{}/{}", number(set, "status.readyReplicas"), number(set, "spec.replicas")).into(),
        age(set, now),
        containers,
        images,
    ]
}

fn default(set: &mut Value) {
    StatefulSet::edit(set).spec().replicas().set_default(1);
    StatefulSet::edit(set).spec().revision_history_limit().set_default(10);
    StatefulSet::edit(set).spec().pod_management_policy().set_default(PodManagementPolicy::OrderedReady);
    StatefulSet::edit(set).spec().service_name().set_default("");
    if !StatefulSet::of(set).spec().update_strategy().member("type").is_set() {
        StatefulSet::edit(set).spec().update_strategy().type_().set(UpdateStrategy::RollingUpdate);
        StatefulSet::edit(set).spec().update_strategy().rolling_update().set_default(json!({}));
    }
    if StatefulSet::of(set).spec().update_strategy().rolling_update().is_set() {
        StatefulSet::edit(set).spec().update_strategy().rolling_update().partition().set_default(0);
    }
    RETENTION.iter().for_each(|path| set.default_to(path, "Retain"));
    for claim in each(set, "spec.volumeClaimTemplates") {
        Object::edit(claim).api_version().set("v1");
        Object::edit(claim).kind().set("PersistentVolumeClaim");
        volume_claim::default(claim);
    }
    StatefulSet::edit(set).status().set_default(json!({"replicas": 0, "availableReplicas": 0}));
    workload::default_template_at(set, "spec.template");
}

/// The volumes of a pod: one for each claim template, named by `claim_name`, and the other volumes of the pod template.
pub fn volumes(set: &Value, template: &Value, claim_name: impl Fn(&str) -> String) -> Vec<Value> {
    let names: Vec<&str> =
        StatefulSet::of(set).spec().volume_claim_templates().iter().map(|claim| claim.name()).collect();
    let claims =
        names.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": claim_name(name)}}));
    claims
        .chain(
            PodTemplateSpec::of(template)
                .spec()
                .volumes()
                .iter()
                .filter(|volume| !names.contains(&volume.name()))
                .map(|item| item.to_value()),
        )
        .collect()
}

fn validate(set: &Value, errors: &mut FieldErrors) {
    // The claims go last, so that errors name the template's own volumes by their positions.
    let (mut with_claims, claims) = (set.clone(), set.items("spec.volumeClaimTemplates"));
    let mut all = volumes(set, set.at("spec.template"), |_| "claim".into());
    all.rotate_left(claims.len());
    all.retain(|volume| {
        validate::is_dns_label(volume.text("name")) || volume.text("persistentVolumeClaim.claimName") != "claim"
    });
    with_claims.set("spec.template.spec.volumes", all);
    workload::validate_workload(&with_claims, errors);
    for (i, claim) in claims.iter().enumerate() {
        let path = format!("spec.volumeClaimTemplates[{i}]");
        validate::dns_label(claim.at("metadata.name"), &format!("{path}.metadata.name"), errors);
        volume_claim::validate_template(claim, &path, errors);
    }
    if !set.text("spec.serviceName").is_empty() {
        validate::dns_label(set.at("spec.serviceName"), "spec.serviceName", errors);
    }
    validate::one_of(set, "", "spec.podManagementPolicy", &["OrderedReady", "Parallel"], errors);
    validate::one_of(set, "", "spec.updateStrategy.type", &["OnDelete", "RollingUpdate"], errors);
    let rolling = "spec.updateStrategy.rollingUpdate";
    if set.text("spec.updateStrategy.type") == "OnDelete" && !set.at(rolling).is_null() {
        errors.invalid(rolling, set.at(rolling), "only allowed for updateStrategy 'RollingUpdate'");
    }
    let unavailable = format!("{rolling}.maxUnavailable");
    if workload::int_or_percent(set, &unavailable, true, errors) {
        errors.invalid(&unavailable, set.at(&unavailable), "cannot be 0");
    }
    for path in [&format!("{rolling}.partition"), "spec.ordinals.start", "spec.revisionHistoryLimit"] {
        validate::non_negative(set, "", path, errors);
    }
    RETENTION.iter().for_each(|path| validate::one_of(set, "", path, &["Delete", "Retain"], errors));
}

fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    claim_templates::validate_update(StatefulSet::of(new), StatefulSet::of(old), errors);
    for path in ["spec.selector", "spec.serviceName", "spec.podManagementPolicy"] {
        if crate::meaning::meaning(new.at(path)) != crate::meaning::meaning(old.at(path)) {
            errors.forbidden(
                path,
                "field is immutable; to change it, delete the StatefulSet with --cascade=orphan and create it again",
            );
        }
    }
}
