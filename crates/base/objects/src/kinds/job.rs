//! Job: pods that run to completion.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/job.

use super::node::condition;
use super::workload::{self, number};
use super::{age, job_policy};
use crate::meaning::meaning;
use crate::registry::{self, BASE, Kind, TEXT, column, wide};
use crate::strategy::{Strategy, Tier};
use crate::views::{CompletionMode, Condition, ConditionStatus, Job, Object};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema, time, validate};

const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
/// The value of `spec.managedBy` that selects the built-in controller.
pub const BUILT_IN: &str = "kubernetes.io/job-controller";
/// Keeps the lists of indexes in the status small.
const INDEXES_MAX: i64 = 100_000;

pub const KIND: Kind = Kind {
    id: registry::JOB,
    group: "batch",
    kind: "Job",
    plural: "jobs",
    singular: "job",
    categories: &["all"],
    schema: "io.k8s.api.batch.v1.Job",
    define: schema::define::<k8s_openapi::api::batch::v1::Job>,
    has_status: true,
    selectable: &["status.successful"],
    columns: &[
        column("Status", TEXT),
        column("Completions", TEXT),
        column("Duration", TEXT),
        column("Age", TEXT),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    row,
    default,
    validate,
    warn: workload::warn,
    validate_update,
    validate_status: |new, old, errors| {
        let time = Object::of(new).status().member("completionTime");
        if time.is_set()
            && time != Object::of(old).status().member("completionTime")
            && super::node::condition(new, "Complete") != "True"
        {
            errors.invalid("status.completionTime", &time.tree(), "can be set only with the condition Complete=True");
        }
        ["active", "succeeded", "failed"]
            .iter()
            .for_each(|count| validate::non_negative(&Object::of(new).status().tree(), "status", count, errors));
    },
    generation_of: &["spec"],
    template: "spec.template",
    tier: Tier::Application,
    strategy: Strategy { prepare_create: generate_selector, ..Strategy::DEFAULT },
    ..BASE
};

/// The `Complete` or `Failed` condition of a Job that has finished.
pub fn outcome(job: &Value) -> Option<Condition<'_>> {
    let is_final =
        |one: &Condition| ["Complete", "Failed"].contains(&one.type_()) && one.status() == ConditionStatus::True;
    Job::of(job).status().conditions().iter().find(is_final)
}

fn row(job: &Value, now: Timestamp) -> Vec<Value> {
    let ongoing =
        ["Suspended", "FailureTarget", "SuccessCriteriaMet"].into_iter().find(|ty| condition(job, ty) == "True");
    let deleting = (Job::of(job).metadata().deletion_timestamp().is_some()).then_some("Terminating");
    let status = outcome(job).map(|one| one.type_()).or(deleting).or(ongoing).unwrap_or("Running");
    let completions = match (Job::of(job).spec().completions(), number(job, "spec.parallelism")) {
        (Some(completions), _) => completions.to_string(),
        (None, ..=1) => "1".into(),
        (None, parallelism) => format!("1 of {parallelism}"),
    };
    let end = outcome(job).and_then(|one| one.last_transition_time()).unwrap_or(now);
    let duration = Job::of(job).status().start_time().map(|start| time::human(end.since_ms(start)));
    let cells = [
        status.into(),
        format!("{}/{completions}", number(job, "status.succeeded")).into(),
        duration.unwrap_or_default().into(),
        age(job, now),
    ];
    cells.into_iter().chain(workload::wide_cells(job)).collect()
}

fn generate_selector(job: &mut Value) {
    if Job::of(job).spec().manual_selector() == Some(true) {
        return;
    }
    let (name, uid) = (Value::from(Job::of(job).name()), Value::from(Job::of(job).uid()));
    for (label, value) in
        [("job-name", &name), ("batch.kubernetes.io/job-name", &name), ("controller-uid", &uid), (UID_LABEL, &uid)]
    {
        Job::edit(job)
            .spec()
            .template()
            .metadata()
            .labels()
            .members_mut()
            .entry(label)
            .or_insert_with(|| value.clone());
    }
    Job::edit(job).spec().selector().match_labels().members_mut().entry(UID_LABEL).or_insert(uid);
}

fn default(job: &mut Value) {
    if Job::of(job).spec().parallelism().is_none() {
        Job::edit(job).spec().completions().set_default(1);
        Job::edit(job).spec().parallelism().set(1);
    }
    let backoff_limit = if Job::of(job).spec().backoff_limit_per_index().is_none() { 6 } else { i32::MAX };
    Job::edit(job).spec().backoff_limit().set_default(backoff_limit);
    Job::edit(job).spec().completion_mode().set_default(CompletionMode::NonIndexed);
    Job::edit(job).spec().suspend().set_default(false);
    Job::edit(job).spec().manual_selector().set_default(false);
    let has_policy = Job::of(job).spec().pod_failure_policy().is_set();
    Job::edit(job).spec().pod_replacement_policy().set_default(if has_policy {
        "Failed"
    } else {
        "TerminatingOrFailed"
    });
    for rule in super::net::each(job, "spec.podFailurePolicy.rules") {
        super::net::each(rule, "onPodConditions")
            .for_each(|pattern| super::net::default_text(pattern, "status", "True"));
    }
    let labels = Job::of(job).spec().template().metadata().labels().to_value();
    if !labels.is_null() {
        Job::edit(job).metadata().labels().set_default(labels);
    }
    Job::edit(job).status().set_default(json!({}));
    workload::default_template_at(job, "spec.template");
}

fn validate(job: &Value, errors: &mut FieldErrors) {
    if job.at("spec.manualSelector") != true {
        let uid = job.at("metadata.uid");
        if *job.at("spec.selector") != json!({"matchLabels": {UID_LABEL: uid}}) {
            errors.invalid(
                "spec.selector",
                job.at("spec.selector"),
                "`selector` not auto-generated; remove it, or set manualSelector",
            );
        }
    }
    workload::validate_selector(job, errors);
    validate_spec(job, "spec", errors);
    let last = format!("{}-{}", job.text("metadata.name"), number(job, "spec.completions") - 1);
    if job.text("spec.completionMode") == "Indexed"
        && number(job, "spec.completions") > 0
        && !validate::is_dns_label(&last)
    {
        errors.invalid(
            "metadata.name",
            job.at("metadata.name"),
            &format!("will not be able to create a pod with the invalid DNS label {last}"),
        );
    }
}

/// Validates the Job spec at `path`, which may lack its defaults.
pub(super) fn validate_spec(object: &Value, path: &str, errors: &mut FieldErrors) {
    let spec = object.at(path);
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        validate::non_negative(spec, path, field, errors);
    }
    validate::one_of(spec, path, "completionMode", &["Indexed", "NonIndexed"], errors);
    if spec.text("completionMode") == "Indexed" {
        if spec.at("completions").is_null() && !spec.at("parallelism").is_null() {
            errors.required(format!("{path}.completions"), "when completion mode is Indexed");
        }
        if spec.at("backoffLimitPerIndex").is_null() {
            validate::in_range(spec, path, "parallelism", (0, INDEXES_MAX), errors);
        } else if spec.at("completions").as_i64() > Some(INDEXES_MAX) {
            if spec.at("maxFailedIndexes").is_null() {
                let why = format!("when completions is above {INDEXES_MAX} and backoffLimitPerIndex is set");
                errors.required(format!("{path}.maxFailedIndexes"), &why);
            }
            for field in ["parallelism", "maxFailedIndexes"] {
                validate::in_range(spec, path, field, (0, INDEXES_MAX / 10), errors);
            }
        }
    } else {
        for field in ["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"]
            .into_iter()
            .filter(|field| !spec.at(field).is_null())
        {
            errors.invalid(format!("{path}.{field}"), spec.at(field), "requires indexed completion mode");
        }
    }
    if let Some(most) = spec.at("maxFailedIndexes").as_i64() {
        if spec.at("backoffLimitPerIndex").is_null() {
            errors.required(format!("{path}.backoffLimitPerIndex"), "when maxFailedIndexes is specified");
        }
        if spec.at("completions").as_i64().is_some_and(|completions| most > completions) {
            errors.invalid(
                format!("{path}.maxFailedIndexes"),
                &json!(most),
                "must be less than or equal to completions",
            );
        }
    }
    if !spec.at("managedBy").is_null() && (!spec.text("managedBy").contains('/') || spec.text("managedBy").len() > 63) {
        errors.invalid(
            format!("{path}.managedBy"),
            spec.at("managedBy"),
            "must be a domain-prefixed path of at most 63 bytes, such as \"acme.io/foo\"",
        );
    }
    let has_policy = !spec.at("podFailurePolicy").is_null();
    validate::one_of(
        spec,
        path,
        "podReplacementPolicy",
        if has_policy { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] },
        errors,
    );
    workload::validate_template(
        object,
        &format!("{path}.template"),
        if has_policy { &["Never"] } else { &["Never", "OnFailure"] },
        errors,
    );
    job_policy::validate(spec, path, errors);
}

fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    for field in
        ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        validate::immutable(new, old, &format!("spec.{field}"), errors);
    }
    let is_elastic =
        new.text("spec.completionMode") == "Indexed" && new.at("spec.completions") == new.at("spec.parallelism");
    if new.at("spec.completions") != old.at("spec.completions") && !is_elastic {
        errors.invalid(
            "spec.completions",
            new.at("spec.completions"),
            "can only be modified in an indexed Job, together with spec.parallelism",
        );
    }
    // A queue manager may place a Job while it is suspended.
    let may_move = old.at("spec.suspend") == true && number(old, "status.active") == 0;
    let fixed = |job: &Value| {
        let mut template = job.at("spec.template").clone();
        for path in ["metadata", "spec.nodeSelector", "spec.tolerations", "spec.schedulingGates"]
            .into_iter()
            .filter(|_| may_move)
        {
            template.remove_at(path);
        }
        if may_move {
            template.object("spec.affinity").remove("nodeAffinity");
        }
        meaning(&template)
    };
    if fixed(new) != fixed(old) {
        let changed = crate::json::differences(&fixed(old), &fixed(new));
        errors.invalid("spec.template", &json!(changed), "field is immutable; delete the Job and create it again");
    }
}
