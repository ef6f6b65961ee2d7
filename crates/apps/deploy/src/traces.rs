//! Finds out whether a failed version has changed its volumes.
//!
//! Every change sets a `ctime`, by the clock of the node that has also started the pod. So nothing needs to be recorded before
//! an update, and a release that succeeds costs nothing.

use crate::apply::Executor;
use crate::kind::Kind;
use crate::object::{self, name};
use crate::warn;
use anyhow::{Context, Result, ensure};
use compose::release::VERSION;
use inventory::{Inventory, pods};
use objects::views::Pod;
use objects::{Timestamp, Value, ValueExt, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// When the first pod of each version of each workload started, as far as this command has seen. A pod can be deleted later.
#[derive(Default)]
pub(crate) struct FirstStarts(RefCell<BTreeMap<(String, String), Timestamp>>);

impl FirstStarts {
    pub(crate) fn note(&self, cluster: &Inventory, namespace: &str) {
        for pod in cluster.all("Pod", namespace) {
            let (Some(workload), Some(version)) = (pod.label(compose::NAME), pod.annotation(VERSION)) else { continue };
            let Some(started) = Pod::of(pod).status().start_time() else { continue };
            let mut all = self.0.borrow_mut();
            let first = all.entry((workload.into(), version.into())).or_insert(started);
            *first = started.min(*first);
        }
    }

    fn of(&self, workload: &Value) -> Option<Timestamp> {
        self.0.borrow().get(&(name(workload).into(), object::version(workload)?.into())).copied()
    }
}

/// An empty volume has nothing that the old version could misread.
async fn is_unchanged(executor: &Executor<'_>, workload: &Value) -> Result<bool> {
    let started = executor.first_starts.of(workload).context("none of its pods has reported a start")?;
    let access = executor.project.cluster.rest.access();
    for claim in object::claims(workload) {
        let last_change = volume_copy::last_change(&access, &executor.project.namespace, claim).await?;
        if last_change.is_some_and(|changed| changed >= started) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn stop(executor: &Executor<'_>, workload: &Value) -> Result<()> {
    executor.lock.require().await?;
    executor.project.cluster.rest.merge(&object::path(workload), &json!({"spec": {"replicas": 0}})).await?;
    let started = std::time::Instant::now();
    loop {
        let cluster = executor.project.read(&[Kind::Pod]).await?;
        if executor.project.live(&cluster).pods(name(workload)).all(pods::has_finished) {
            return Ok(());
        }
        ensure!(started.elapsed() < executor.timeout, "its pod does not stop");
        crate::apply::pause(started).await;
    }
}

/// A version that is still running could write after the check, so it is stopped and checked again. The first check spares a
/// working database that restart.
async fn is_harmless(executor: &Executor<'_>, workload: &Value) -> Result<bool> {
    if !is_unchanged(executor, workload).await? {
        return Ok(false);
    }
    stop(executor, workload).await?;
    is_unchanged(executor, workload).await
}

/// The names of the `suspects` that have changed nothing. They are left stopped.
pub(crate) async fn harmless(executor: &Executor<'_>, suspects: &[&Value]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for workload in suspects {
        match is_harmless(executor, workload).await {
            Ok(true) => _ = names.insert(name(workload).to_string()),
            Ok(false) => {}
            Err(error) => warn(&format!("cannot tell whether {} has changed its volume: {error:#}", name(workload))),
        }
    }
    names
}
