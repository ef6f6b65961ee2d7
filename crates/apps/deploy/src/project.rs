//! Finds a project on this host and in its cluster, and reads its objects.

use crate::hosts::Ca;
use crate::kind::{self, Kind};
use crate::object;
use crate::object::{LiveState, PROJECT, REMOVED_KINDS};
use crate::ports::Pool;
use crate::release::History;
use anyhow::{Context, Result, bail, ensure};
use cli_support::rest::{self, JSON, Rest};
use compose::{Located, Source};
use http::{Method, StatusCode};
use image_build::Remote;
use inventory::target::{self, REQUEST_MAX};
use inventory::{Inventory, resource};
use objects::views::ConfigMap;
use objects::{Key, Value, ValueExt, json};
use std::collections::BTreeSet;

const DOCKERFILES: [&str; 2] = ["Dockerfile", "Containerfile"];

/// The connections to a cluster.
pub(crate) struct Cluster {
    pub(crate) address: String,
    pub(crate) rest: Rest,
    pub(crate) registry: Remote,
}

pub(crate) struct Project {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) cluster: Cluster,
}

/// What a release is planned on.
pub(crate) struct Snapshot {
    pub(crate) objects: Inventory,
    pub(crate) ca: Ca,
    pub(crate) pool: Pool,
}

/// `None` for a directory that has no project.
pub(crate) fn locate(source: &Source) -> Result<Option<Located>> {
    let path = &source.path;
    if source.files.is_empty() {
        ensure!(path.exists(), "{} does not exist", path.display());
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_file() && DOCKERFILES.iter().any(|known| name.contains(known)) {
            return Located::of_dockerfile(path).map(Some);
        }
        if path.is_dir() && !compose::is_project(path) {
            let found = DOCKERFILES.iter().map(|name| path.join(name)).find(|file| file.is_file());
            return found.map(|file| Located::of_dockerfile(&file)).transpose();
        }
    }
    Located::of(source).map(Some).with_context(|| source.files.first().unwrap_or(path).display().to_string())
}

impl Cluster {
    pub(crate) async fn connect(access: &client::Access) -> Result<Cluster> {
        let rest = Rest::of(access, REQUEST_MAX)?;
        let address = target::connect(&rest, access).await?;
        Ok(Cluster { address, registry: Remote::new(&rest.access())?, rest })
    }

    pub(crate) async fn create(&self, path: &str, object: &Value) -> Result<Value> {
        rest::document(&self.rest.send(Method::POST, path, JSON, object.to_string().into()).await?)
    }

    /// Those that have a workload, a claim or a release there. `None` if the user may not look.
    pub(crate) async fn projects(&self, namespace: &str) -> Result<Option<BTreeSet<String>>> {
        ensure!(oci::is_component(namespace), "--namespace: {namespace:?} is not a valid name");
        if !self.may_list(Kind::Deployment, namespace).await? {
            return Ok(None);
        }
        let records = if self.may_list(Kind::Secret, namespace).await? { Kind::Secret } else { Kind::ConfigMap };
        let kinds = kind::names(&[&object::WORKLOADS[..], &[Kind::Claim, records]].concat());
        let mut objects = Inventory::default();
        objects.load(&self.rest, &kinds, namespace).await?;
        Ok(Some(objects.of_kinds(&kinds).filter_map(|object| object.annotation(PROJECT)).map(String::from).collect()))
    }

    pub(crate) async fn may_list(&self, kind: Kind, namespace: &str) -> Result<bool> {
        let path = format!("{}?limit=1", kind.resource().path(namespace, ""));
        Ok(self.rest.send(Method::GET, &path, JSON, Default::default()).await?.status() != StatusCode::FORBIDDEN)
    }

    pub(crate) async fn has_project(&self, namespace: &str, name: &str) -> Result<bool> {
        Ok(self.projects(namespace).await?.is_some_and(|names| names.contains(name)))
    }

    /// A project stays where it runs, also if the kubeconfig's context names another namespace.
    pub(crate) async fn namespace_of(&self, located: &Located, flag: Option<&str>) -> Result<String> {
        if let Some(namespace) = flag {
            ensure!(oci::is_component(namespace), "--namespace: {namespace:?} is not a valid name");
            return Ok(namespace.into());
        }
        let mut candidates = Vec::from_iter(self.rest.access().namespace.filter(|name| name != "default"));
        candidates.push(located.namespace.clone());
        let earlier = located.earlier_namespace();
        if candidates.len() > 1 || earlier.is_some() {
            for namespace in &candidates {
                if self.has_project(namespace, &located.name).await? {
                    return Ok(namespace.clone());
                }
            }
        }
        if let Some(earlier) = earlier
            && self.has_project(&earlier, &located.name).await?
        {
            bail!(
                "the namespace {earlier} has a project from a directory without Latin letters; pass -n {earlier} if that is this \
                 project, and -n {} otherwise",
                located.namespace
            );
        }
        Ok(candidates.swap_remove(0))
    }

    /// The value of a key in one of the cluster's settings. `None` if the user may not read it.
    async fn setting(&self, key: &Key, name: &str) -> Result<Option<String>> {
        let path = resource("ConfigMap").path(&key.namespace, &key.name);
        let response = self.rest.send(Method::GET, &path, JSON, Default::default()).await?;
        Ok(match response.status() {
            StatusCode::FORBIDDEN => None,
            StatusCode::NOT_FOUND => Some(String::new()),
            _ => Some(ConfigMap::of(&rest::document(&response)?).data().get(name).unwrap_or_default().trim().into()),
        })
    }

    /// As the cluster authenticates the caller.
    pub(crate) async fn user(&self) -> String {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let review =
            self.create("/apis/authentication.k8s.io/v1/selfsubjectreviews", &review).await.unwrap_or_default();
        review.pointer("/status/userInfo/username").and_then(Value::as_str).unwrap_or("unknown").into()
    }
}

impl Project {
    pub(crate) fn live<'a>(&'a self, cluster: &'a Inventory) -> LiveState<'a> {
        LiveState { project: &self.name, namespace: &self.namespace, cluster }
    }

    pub(crate) async fn read(&self, kinds: &[Kind]) -> Result<Inventory> {
        let mut objects = Inventory::default();
        objects.load(&self.cluster.rest, &kind::names(kinds), &self.namespace).await?;
        Ok(objects)
    }

    /// Also reads the history. A user who may not read Secrets gets the releases without their contents.
    pub(crate) async fn read_with_history(&self, kinds: &[Kind]) -> Result<(Inventory, History)> {
        let sees_secrets = self.cluster.may_list(Kind::Secret, &self.namespace).await?;
        let objects =
            self.read(&[kinds, &[if sees_secrets { Kind::Secret } else { Kind::ConfigMap }]].concat()).await?;
        let live = self.live(&objects);
        let history = if sees_secrets { History::of(live)? } else { crate::index::read(live)? };
        Ok((objects, history))
    }

    /// The role `edit` in the namespace is enough. What it cannot read stays unknown.
    pub(crate) async fn snapshot(&self) -> Result<Snapshot> {
        let (rest, namespace) = (&self.cluster.rest, self.namespace.as_str());
        let own = rest.get(&resource("Namespace").path("", namespace)).await?;
        ensure!(
            own.as_ref().is_none_or(|own| !crate::object::is_deleted(own)),
            "the namespace {namespace} is being deleted; wait for that"
        );
        let mut objects = Inventory::from_iter(own);
        objects.try_load(rest, &["Node", "IngressClass", "Service", "Ingress"], "").await;
        let kinds = [&REMOVED_KINDS[..], &[Kind::Claim, Kind::Pod, Kind::Secret, Kind::Event]].concat();
        objects.load(rest, &kind::names(&kinds), namespace).await?;
        objects.try_load(rest, &["ResourceQuota"], namespace).await;
        let ca = match self.cluster.setting(&objects::edge::key(), "acmeDirectory").await?.as_deref() {
            None => Ca::Unknown,
            Some("") => Ca::Absent,
            Some(_) => Ca::Configured,
        };
        let pool = match self
            .cluster
            .setting(&objects::network::key(), objects::network::LOAD_BALANCER_POOL)
            .await?
            .as_deref()
        {
            None => Pool::Unknown,
            Some("") => Pool::Absent,
            Some(_) => Pool::Configured,
        };
        Ok(Snapshot { objects, ca, pool })
    }

    /// Reports a denial before the build, which can take minutes.
    pub(crate) async fn require_rights(&self, pushes: bool) -> Result<()> {
        let needed = [
            ("apps", "deployments"),
            ("", "secrets"),
            ("", "services"),
            ("", "pods"),
            ("coordination.k8s.io", "leases"),
        ];
        let images = pushes.then_some((objects::images::GROUP, objects::images::RESOURCE));
        for (group, resource) in needed.into_iter().chain(images) {
            let attributes =
                json!({"namespace": self.namespace, "verb": "create", "group": group, "resource": resource});
            let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}});
            let review = self.cluster.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await?;
            ensure!(
                objects::views::SubjectAccessReview::of(&review).status().allowed() == Some(true),
                "{} may not create {resource} in the namespace {}; ask for the role `edit` there, or pass another --namespace",
                self.cluster.user().await,
                self.namespace
            );
        }
        Ok(())
    }
}

impl Snapshot {
    pub(crate) fn has_namespace(&self, project: &Project) -> bool {
        self.objects.get("Namespace", "", &project.namespace).is_some()
    }
}
