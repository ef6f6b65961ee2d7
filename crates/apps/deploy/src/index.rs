//! A ConfigMap that lists the releases of a project without their contents, for users who may not read Secrets.
//!
//! Nothing is decided by it, so a failure to write it fails no release.

use crate::kind::Kind;
use crate::object::{self, LiveState, PROJECT};
use crate::project::Project;
use crate::release::{History, Release, ReleaseSpec, project_label};
use anyhow::{Context, Result};
use http::{Method, StatusCode};
use objects::views::ConfigMap;
use objects::{Value, json};

const KEY: &str = "releases";

fn name(project: &str) -> String {
    format!("balsa.history.{}", project_label(project))
}

fn config_map(history: &History, project: &str, namespace: &str) -> Result<Value> {
    let without_contents = |release: &Release| Release { contents: ReleaseSpec::default(), ..release.clone() };
    let releases = serde_json::to_string(&Vec::from_iter(history.0.iter().map(without_contents)))?;
    let metadata = json!({"namespace": namespace, "name": name(project), "annotations": {PROJECT: project}});
    Ok(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {KEY: releases}}))
}

/// Empty until a release of this version has been recorded.
pub(crate) fn read(live: LiveState) -> Result<History> {
    let Some(index) = live.get(Kind::ConfigMap, &name(live.project)) else { return Ok(History::default()) };
    let releases = serde_json::from_str(ConfigMap::of(index).data().get(KEY).unwrap_or_default());
    releases
        .map(History)
        .with_context(|| format!("cannot read the {}; the next deploy replaces it", object::subject(index)))
}

async fn try_write(project: &Project, history: &History) -> Result<()> {
    let index = config_map(history, &project.name, &project.namespace)?;
    let rest = &project.cluster.rest;
    let response =
        rest.send(Method::PUT, &object::path(&index), cli_support::rest::JSON, index.to_string().into()).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return project
            .cluster
            .create(&Kind::ConfigMap.resource().path(&project.namespace, ""), &index)
            .await
            .map(drop);
    }
    cli_support::rest::document(&response).map(drop)
}

pub(crate) async fn write(project: &Project, history: &History) {
    if let Err(error) = try_write(project, history).await {
        crate::warn(&format!("users who may not read Secrets see an outdated history: {error:#}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::{Action, ReleaseState};

    #[test]
    fn the_index_has_the_releases_and_no_value() {
        let mut contents = ReleaseSpec::default();
        contents.variables.shared.insert("KEY".into(), "hunter2".into());
        let release = Release {
            number: 7,
            action: Action::Deploy,
            state: ReleaseState::Succeeded,
            contents,
            ..Release::default()
        };
        let index = config_map(&History(vec![release]), "p", "n").unwrap();
        assert!(!index.to_string().contains("hunter2"));
        let cluster = inventory::Inventory::from_iter([index]);
        assert_eq!(read(LiveState { project: "p", namespace: "n", cluster: &cluster }).unwrap().next_number(), 8);
    }
}
