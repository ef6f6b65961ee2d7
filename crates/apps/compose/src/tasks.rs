//! Services with a schedule, which become CronJobs. Pure.

use super::extensions::SCHEDULE;
use super::object;
use anyhow::{Context, Result, anyhow, ensure};
use objects::views::{CronJob, Job};
use objects::{Value, json};
use serde::Deserialize;

/// Runs that are kept with their logs, of those that succeeded and of those that failed.
const HISTORY: u32 = 3;
/// For `restart: on-failure` without a number.
pub(crate) const RETRIES: u32 = 3;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    cron: String,
    time_zone: Option<String>,
    timeout: Option<String>,
}

pub(crate) struct Schedule {
    cron: String,
    time_zone: Option<String>,
    timeout_s: Option<u64>,
}

pub(crate) fn is_scheduled(service: &Value) -> bool {
    service.get(SCHEDULE).is_some_and(|schedule| !schedule.is_null())
}

fn parse(value: &Value) -> Result<Schedule> {
    let written = match value {
        Value::String(cron) => Written { cron: cron.clone(), ..Written::default() },
        Value::Object(_) => Written::deserialize(value)?,
        _ => return Err(anyhow!("must be a cron schedule such as \"0 3 * * *\", or a mapping with `cron`")),
    };
    objects::schedule::Schedule::parse(&written.cron, written.time_zone.as_deref()).map_err(|why| anyhow!(why))?;
    let timeout = written.timeout.as_deref().map(cli_support::text::duration).transpose();
    let timeout = timeout.map_err(|why| anyhow!("timeout {why}"))?;
    Ok(Schedule {
        cron: written.cron,
        time_zone: written.time_zone,
        timeout_s: timeout.map(|timeout| timeout.as_secs().max(1)),
    })
}

impl Schedule {
    /// `None` for a service without a schedule.
    pub(crate) fn of(service: &Value) -> Result<Option<Schedule>> {
        let Some(value) = service.get(SCHEDULE).filter(|value| !value.is_null()) else { return Ok(None) };
        let publishes = service.get("ports").and_then(Value::as_array).is_some_and(|ports| !ports.is_empty());
        ensure!(!publishes, "{SCHEDULE}: a scheduled service cannot publish ports; remove `ports`");
        ensure!(
            !super::running::is_global(service),
            "{SCHEDULE}: a scheduled service cannot be global; remove `deploy.mode`"
        );
        parse(value).context(SCHEDULE).map(Some)
    }

    /// A run that is due while another is still running is delayed until that has ended.
    pub(crate) fn cron_job(&self, job: &Value) -> Value {
        let job = Job::of(job);
        let mut template = json!({"spec": job.spec()});
        Job::edit(&mut template).spec().active_deadline_seconds().set_or_remove(self.timeout_s);
        let spec = json!({
            "schedule": self.cron, "concurrencyPolicy": "Forbid", "jobTemplate": template,
            "successfulJobsHistoryLimit": HISTORY, "failedJobsHistoryLimit": HISTORY,
        });
        let mut cron_job = object("batch/v1", "CronJob", job.name(), spec);
        CronJob::edit(&mut cron_job).metadata().set(job.metadata().to_value());
        CronJob::edit(&mut cron_job).metadata().annotations().remove_key(objects::compose::REPLACE_DELETED_PODS);
        CronJob::edit(&mut cron_job).spec().time_zone().set_or_remove(self.time_zone.as_deref());
        cron_job
    }
}
