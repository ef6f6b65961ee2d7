//! `balsa rollout`: shows, promotes and aborts the rollout of a Deployment.

use crate::user::{Scope, key, request_id};
use anyhow::{Result, bail};
use cli_support::connection::{call, objects_client};
use objects::rollout::{ABORT, CONDITION, PROMOTE, Policy, STEP};
use objects::views::{ConditionStatus, Deployment, Object};
use objects::{Value, ValueExt, json, registry};
use protos::objects as pb;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(250);
const REVISION: &str = "deployment.kubernetes.io/revision";

#[derive(clap::Args)]
pub(crate) struct Target {
    #[command(flatten)]
    scope: Scope,
    /// NAME or deployment/NAME.
    deployment: String,
}

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Follow a rollout until it completes, fails or waits for promotion.
    ///
    /// Exits with 1 if the rollout failed or was rolled back.
    #[command(after_help = "Examples:\n  balsa rollout status web\n  balsa rollout status deployment/web --no-wait")]
    Status {
        #[command(flatten)]
        target: Target,
        /// Print the current state and exit.
        #[arg(long)]
        no_wait: bool,
        /// Fail if the rollout is still in progress after this many seconds. Defaults to no limit.
        #[arg(long, value_name = "SECONDS")]
        timeout: Option<u64>,
    },
    /// Move a canary or blue-green rollout to its next step.
    #[command(after_help = "Examples:\n  balsa rollout promote web\n  balsa rollout promote web --full")]
    Promote {
        #[command(flatten)]
        target: Target,
        /// Skip all remaining steps.
        #[arg(long)]
        full: bool,
    },
    /// Stop a rollout and return to the last revision that completed.
    #[command(after_help = "Examples:\n  balsa rollout abort web")]
    Abort {
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, PartialEq)]
enum State {
    InProgress(String),
    Waiting(String),
    Complete,
    Failed(String),
}

fn state(deployment: Deployment) -> State {
    let number = |n: Option<i64>| n.unwrap_or(0);
    let status = deployment.status();
    let (step, progress) = (status.conditions().find(CONDITION), status.conditions().find("Progressing"));
    let (wanted, message) = (number(deployment.spec().replicas()), step.message().to_string());
    let [all, updated, available] =
        [status.replicas(), status.updated_replicas(), status.available_replicas()].map(number);
    match () {
        () if number(deployment.status().observed_generation()) < number(deployment.metadata().generation()) => {
            State::InProgress("Waiting for the change to be observed".into())
        }
        () if step.status() == ConditionStatus::False => State::Failed(message),
        () if progress.reason() == "ProgressDeadlineExceeded" => State::Failed(progress.message().into()),
        () if step.reason() == "WaitingForPromotion" => State::Waiting(message),
        () if deployment.annotation(STEP).is_some() => State::InProgress(message),
        () if [all, updated, available] == [wanted; 3] => State::Complete,
        () if deployment.spec().paused() => {
            State::Waiting("The rollout is paused; run `kubectl rollout resume` to continue".into())
        }
        () => State::InProgress(format!(
            "{updated} of {wanted} replicas are updated, {} are old, and {available} are available",
            all - updated
        )),
    }
}

/// The annotation that promotes the current step.
fn promotion(deployment: &Value, full: bool) -> Result<(&'static str, String)> {
    let Some((revision, step)) = deployment.annotation(STEP).and_then(|step| step.split_once('/')) else {
        bail!("there is no canary or blue-green step to promote; run `balsa rollout status` to see the rollout");
    };
    Ok((PROMOTE, format!("{revision}/{}", if full { "all" } else { step })))
}

fn abortion(deployment: Deployment) -> Result<(&'static str, String)> {
    let policy = Policy::of(&deployment.tree());
    let revision = deployment.annotation(REVISION).filter(|revision| *revision != "1");
    let has_old_pods = deployment.status().replicas() > deployment.status().updated_replicas();
    match (state(deployment), revision) {
        (State::Complete, _) => {
            bail!("no rollout is in progress; run `kubectl rollout undo` to return to an earlier revision")
        }
        (_, None) => bail!("there is no earlier revision to return to"),
        _ if !has_old_pods && !policy.auto_rollback && policy.steps.is_empty() => {
            bail!("no pod of an earlier revision is left; run `kubectl rollout undo` instead")
        }
        (_, Some(revision)) => Ok((ABORT, revision.into())),
    }
}

impl Target {
    fn place(&self) -> Result<(client::Access, pb::Key)> {
        let name = match self.deployment.split_once('/') {
            None => self.deployment.as_str(),
            Some((kind, name)) if registry::by_alias(kind).is_some_and(|kind| kind.id == registry::DEPLOYMENT) => name,
            Some(_) => {
                bail!("{}: only Deployments are supported; use `kubectl rollout` for other kinds", self.deployment)
            }
        };
        let access = self.scope.at.access()?;
        let key = key(registry::must(registry::DEPLOYMENT), self.scope.namespace(&access), name);
        Ok((access, key))
    }

    fn get(&self) -> Result<Value> {
        let (access, key) = self.place()?;
        let request = pb::GetRequest { key: Some(key), ..Default::default() };
        let found = call(&access, async |channel| objects_client(channel).get(request.clone()).await)?;
        Ok(serde_json::from_slice(&found.json)?)
    }

    /// The annotation names its revision and step, so it cannot affect a later one.
    fn annotate(&self, (annotation, value): (&str, String)) -> Result<()> {
        let (access, key) = self.place()?;
        let patch = json!({"metadata": {"annotations": {annotation: value}}}).to_string().into();
        let request = pb::PatchRequest { key: Some(key), patch, request_id: request_id(), ..Default::default() };
        call(&access, async |channel| objects_client(channel).patch(request.clone()).await).map(drop)
    }

    /// Waits for the controller, so that a command that follows sees the result of this one.
    fn observed(&self) -> Result<Value> {
        let started = Instant::now();
        loop {
            let deployment = self.get()?;
            if Deployment::of(&deployment).status().observed_generation()
                == Deployment::of(&deployment).metadata().generation()
                || started.elapsed() > 20 * POLL
            {
                return Ok(deployment);
            }
            std::thread::sleep(POLL / 5);
        }
    }

    fn follow(&self, no_wait: bool, timeout: Option<u64>) -> Result<()> {
        let (started, mut last) = (Instant::now(), String::new());
        loop {
            let deployment = self.get()?;
            let (line, is_final) = match state(Deployment::of(&deployment)) {
                State::Failed(why) => bail!("{why}"),
                State::Complete => {
                    (format!("Revision {} is fully rolled out", deployment.annotation(REVISION).unwrap_or("1")), true)
                }
                State::Waiting(line) => (line, true),
                State::InProgress(line) => (line, no_wait),
            };
            if line != last {
                println!("{line}");
            }
            if is_final {
                return Ok(());
            }
            if let Some(seconds) = timeout.filter(|seconds| started.elapsed().as_secs() >= *seconds) {
                bail!("the rollout is still in progress after {seconds} s");
            }
            last = line;
            std::thread::sleep(POLL);
        }
    }
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    let (target, annotation, done) = match &verb {
        Verb::Status { target, no_wait, timeout } => return target.follow(*no_wait, *timeout),
        Verb::Promote { target, full } => (target, promotion(&target.observed()?, *full)?, "promoted"),
        Verb::Abort { target } => (target, abortion(Deployment::of(&target.observed()?))?, "aborted"),
    };
    target.annotate(annotation)?;
    println!("deployment.apps/{} {done}", Object::of(&target.observed()?).name());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployment(counts: [i64; 3], annotations: Value, condition: Value) -> Value {
        let status = json!({"observedGeneration": 2, "replicas": counts[0], "updatedReplicas": counts[1], "availableReplicas": counts[2], "conditions": [condition]});
        json!({"metadata": {"generation": 2, "annotations": annotations}, "spec": {"replicas": 4}, "status": status})
    }

    #[test]
    fn a_step_is_promoted_or_aborted_by_its_revision() {
        let waiting = json!({"type": CONDITION, "status": "Unknown", "reason": "WaitingForPromotion", "message": "m"});
        let canary = deployment([4, 1, 4], json!({STEP: "3/1", REVISION: "3"}), waiting);
        assert_eq!(state(Deployment::of(&canary)), State::Waiting("m".into()));
        assert_eq!([false, true].map(|full| promotion(&canary, full).unwrap().1), ["3/1", "3/all"]);
        assert_eq!(abortion(Deployment::of(&canary)).unwrap(), (ABORT, "3".into()));
    }

    #[test]
    fn a_finished_rollout_has_nothing_to_promote_or_abort() {
        let complete = deployment([4; 3], json!({REVISION: "3"}), Value::Null);
        assert_eq!(state(Deployment::of(&complete)), State::Complete);
        assert!(promotion(&complete, false).is_err() && abortion(Deployment::of(&complete)).is_err());
        let undone = deployment([4; 3], Value::Null, json!({"type": CONDITION, "status": "False", "message": "why"}));
        assert_eq!(state(Deployment::of(&undone)), State::Failed("why".into()));
    }
}
