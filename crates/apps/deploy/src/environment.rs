//! Chooses an environment, connects to its cluster, and requests the namespace of a preview.

use crate::kind::Kind;
use crate::object;
use crate::project::{Cluster, Project};
use crate::setup::Setup;
use anyhow::{Context, Result, bail, ensure};
use cli_support::connection::Where;
use cli_support::rest::{self, JSON};
use compose::Located;
use compose::environments::{Environment, Environments, Preview};
use http::{Method, StatusCode};
use objects::previews::{ENABLED, EXPIRES, PARENT, PREVIEWS_MAX, REQUEST};
use objects::{Timestamp, Value, ValueExt, json};
use std::time::{Duration, Instant};

/// For the leader to create a preview's namespace, also after it has deleted an expired one of that name.
const PREVIEW_WAIT_MAX: Duration = Duration::from_secs(60);

/// `None` for a project without environments. It never guesses one.
pub(crate) fn select(located: &Located, asked: Option<&str>) -> Result<Option<Environment>> {
    match (Environments::of(located)?, asked) {
        (None, None) => Ok(None),
        (Some(all), Some(asked)) => all.select(asked).map(Some),
        (Some(all), None) => bail!("the project has environments; pass --environment with one of {}", all.names()),
        (None, Some(_)) => bail!("--environment: the project's file has no x-balsa-environments"),
    }
}

pub(crate) async fn connect(at: &Where, cluster: Option<&str>) -> Result<Cluster> {
    Cluster::connect(&cluster.map_or_else(|| at.access(), |cluster| at.access_to(cluster))?).await
}

/// Asks before a destructive command in a protected environment. `effect` ends the sentence "This command ...".
pub(crate) fn confirm(setup: &Setup, effect: &str, is_confirmed: bool) -> Result<()> {
    let (true, Some(name)) = (setup.is_protected, &setup.environment) else { return Ok(()) };
    let question = format!("The environment {name} is protected, and this command {effect}.");
    volume_commands::confirm(&question, is_confirmed)
        .with_context(|| format!("{name} is protected, and this command {effect}"))
}

/// A project that gains environments must not leave what already runs behind, with its data.
pub(crate) async fn require_no_orphan(located: &Located, environment: &Environment, project: &Project) -> Result<()> {
    let cluster = &project.cluster;
    let sites = Environments::of(located)?.map(|all| Vec::from_iter(all.sites().into_values())).unwrap_or_default();
    let is_named = sites.iter().any(|site| site.namespace == located.namespace);
    if is_named || environment.preview.is_some() || cluster.has_project(&project.namespace, &project.name).await? {
        return Ok(());
    }
    ensure!(
        !cluster.has_project(&located.namespace, &project.name).await?,
        "the project already runs in the namespace {0}, which no environment has; add `namespace: {0}` to the one that it is",
        located.namespace
    );
    Ok(())
}

/// Creates the namespace of a template, unless it exists. An existing one is never turned into it.
pub(crate) async fn provide_parent(cluster: &Cluster, name: &str) -> Result<()> {
    let namespaces = Kind::Namespace.resource();
    match cluster.rest.get(&namespaces.path("", name)).await? {
        Some(parent) => ensure!(
            parent.annotation(ENABLED) == Some("true"),
            "the namespace {name} is not for previews; choose another, or run `kubectl annotate namespace {name} {ENABLED}=true`"
        ),
        None => {
            let parent = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "annotations": {ENABLED: "true"}}});
            cluster
                .create(&namespaces.path("", ""), &parent)
                .await
                .with_context(|| format!("cannot create the namespace {name}"))?;
        }
    }
    Ok(())
}

fn request_path(preview: &Preview) -> String {
    Kind::ConfigMap.resource().path(&preview.parent, &preview.name)
}

/// `None` also while the user has no right there yet.
async fn namespace_of_preview(project: &Project) -> Result<Option<Value>> {
    let path = Kind::Namespace.resource().path("", &project.namespace);
    let response = project.cluster.rest.send(Method::GET, &path, JSON, Default::default()).await?;
    if matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) {
        return Ok(None);
    }
    rest::document(&response).map(Some)
}

/// A credential for CI has no right in the namespace of a preview until that exists.
pub(crate) async fn require_readable_preview(cluster: &Cluster, environment: Option<&Environment>) -> Result<()> {
    let Some(Environment { preview: Some(preview), namespace, .. }) = environment else { return Ok(()) };
    ensure!(
        cluster.may_list(Kind::Deployment, namespace).await?,
        "the preview {} does not exist, or you may not read it; a deploy without --dry-run creates it",
        preview.name
    );
    Ok(())
}

/// Creates or prolongs a preview, and returns its expiry once its namespace can be used.
pub(crate) async fn request_preview(project: &Project, preview: &Preview) -> Result<Timestamp> {
    let cluster = &project.cluster;
    provide_parent(cluster, &preview.parent).await?;
    let expiry = cli_support::now().plus_secs(preview.lifetime.as_secs().try_into().unwrap_or(i32::MAX.into()));
    let metadata =
        json!({"name": preview.name, "labels": {REQUEST: "true"}, "annotations": {EXPIRES: expiry.rfc3339()}});
    let request = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
    match cluster.rest.get(&request_path(preview)).await? {
        Some(_) => cluster.rest.merge(&request_path(preview), &request).await?,
        None => cluster.create(&Kind::ConfigMap.resource().path(&preview.parent, ""), &request).await?,
    };
    let started = Instant::now();
    loop {
        if let Some(namespace) = namespace_of_preview(project).await?.filter(|namespace| !object::is_deleted(namespace))
        {
            if namespace.label(PARENT) == Some(&preview.parent) {
                return Ok(expiry);
            }
            end_preview(cluster, preview).await?;
            bail!("the namespace {} exists, and is no preview; choose another name", project.namespace);
        }
        ensure!(
            started.elapsed() < PREVIEW_WAIT_MAX,
            "the cluster has not created the namespace {}. It needs feature level 7, the name must be free, and a template can \
             have {PREVIEWS_MAX} previews",
            project.namespace
        );
        crate::apply::pause(started).await;
    }
}

/// The leader then deletes its namespace.
pub(crate) async fn end_preview(cluster: &Cluster, preview: &Preview) -> Result<()> {
    match cluster.rest.get(&request_path(preview)).await? {
        Some(request) => inventory::target::remove(&cluster.rest, &request).await,
        None => Ok(()),
    }
}
