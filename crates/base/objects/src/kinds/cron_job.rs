//! CronJob: Jobs on a schedule.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/cron-jobs.

use super::{age, job, or_none, pod_warnings, workload};
use crate::registry::{self, BASE, INT, Kind, TEXT, column, wide};
use crate::schedule::{self, Schedule};
use crate::strategy::Tier;
use crate::views::{ConcurrencyPolicy, CronJob, Object, Workload};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema, time, validate};

const TEMPLATE: &str = "spec.jobTemplate.spec.template";
/// The name of a Job has 11 more characters, and must be a label value.
const NAME_BYTES_MAX: usize = 52;

/// The time of the last change to the schedule or its time zone. Only the API server writes it.
pub const SCHEDULE_CHANGED_AT: &str = "balsa.dev/schedule-changed-at";
/// The label of a run's pods, with the name of their CronJob. It identifies their logs and usage after the Job is gone.
pub const POD_LABEL: &str = "balsa.dev/cronjob";

pub const KIND: Kind = Kind {
    id: registry::CRON_JOB,
    group: "batch",
    kind: "CronJob",
    plural: "cronjobs",
    singular: "cronjob",
    short_names: &["cj"],
    categories: &["all"],
    schema: "io.k8s.api.batch.v1.CronJob",
    define: schema::define::<k8s_openapi::api::batch::v1::CronJob>,
    has_status: true,
    columns: &[
        column("Schedule", TEXT),
        column("Timezone", TEXT),
        column("Suspend", "boolean"),
        column("Active", INT),
        column("Last Schedule", TEXT),
        column("Age", TEXT),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    row,
    default,
    validate,
    warn: |object| {
        let mut warnings = pod_warnings::of_template(object.at(TEMPLATE), "spec.jobTemplate.spec.template.");
        warnings.extend(pod_warnings::of_name(object));
        warnings
    },
    generation_of: &["spec"],
    template: TEMPLATE,
    tier: Tier::Application,
    ..BASE
};

/// Records a change to the schedule, so that the new schedule does not apply to the past.
pub fn note_schedule_change(new: &mut Value, old: &Value, now: Timestamp) {
    let is_changed = ["spec.schedule", "spec.timeZone"].iter().any(|path| new.at(path) != old.at(path));
    let changed_at =
        if is_changed { Some(now.rfc3339()) } else { old.annotation(SCHEDULE_CHANGED_AT).map(String::from) };
    if let Some(changed_at) = changed_at {
        Object::edit(new).metadata().annotations().insert(SCHEDULE_CHANGED_AT, changed_at);
    }
}

fn row(object: &Value, now: Timestamp) -> Vec<Value> {
    let last = CronJob::of(object).status().member("lastScheduleTime").as_str().map(|last| time::age(Some(last), now));
    let suspend = if CronJob::of(object).spec().suspend() == Some(true) { "True" } else { "False" };
    let cells = [
        CronJob::of(object).spec().schedule().into(),
        or_none(CronJob::of(object).spec().time_zone().unwrap_or_default()),
        suspend.into(),
        CronJob::of(object).status().active().len().into(),
        or_none(&last.unwrap_or_default()),
        age(object, now),
    ];
    cells.into_iter().chain(workload::wide_cells(&CronJob::of(object).spec().job_template().tree())).collect()
}

fn default(object: &mut Value) {
    Workload::edit(object).spec().concurrency_policy().set_default(ConcurrencyPolicy::Allow);
    Workload::edit(object).spec().suspend().set_default(false);
    Workload::edit(object).spec().successful_jobs_history_limit().set_default(3);
    Workload::edit(object).spec().failed_jobs_history_limit().set_default(1);
    Workload::edit(object).status().set_default(json!({}));
    workload::default_template_at(object, TEMPLATE);
}

fn validate(object: &Value, errors: &mut FieldErrors) {
    if object.text("metadata.name").len() > NAME_BYTES_MAX {
        errors.invalid("metadata.name", object.at("metadata.name"), &validate::too_many_bytes(NAME_BYTES_MAX));
    }
    match object.text("spec.schedule") {
        "" => errors.required("spec.schedule", ""),
        text => {
            Schedule::parse(text, None).err().iter().for_each(|why| errors.invalid("spec.schedule", &json!(text), why))
        }
    }
    if let Some(Err(why)) = object.at("spec.timeZone").as_str().map(schedule::time_zone) {
        errors.invalid("spec.timeZone", object.at("spec.timeZone"), &why);
    }
    validate::one_of(object, "", "spec.concurrencyPolicy", &["Allow", "Forbid", "Replace"], errors);
    for field in ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        validate::non_negative(object.at("spec"), "spec", field, errors);
    }
    let template = object.at("spec.jobTemplate");
    if !template.at("spec.selector").is_null() || template.at("spec.manualSelector") == true {
        errors.invalid(
            "spec.jobTemplate.spec.selector",
            template.at("spec.selector"),
            "`selector` will be auto-generated",
        );
    }
    validate::labels(template.at("metadata.labels"), "spec.jobTemplate.metadata.labels", errors);
    validate::annotations(template.at("metadata.annotations"), "spec.jobTemplate.metadata.annotations", errors);
    job::validate_spec(object, "spec.jobTemplate.spec", errors);
}
