//! Reads the objects of a cluster or of manifest files. It sends only GET requests.

use crate::classify::{self, Surroundings};
use crate::ingress::controllers;
use crate::report::Report;
use anyhow::{Context, Result, bail};
use cli_support::discovery;
use cli_support::manifests;
use cli_support::progress::Progress;
use cli_support::rest::Rest;
use inventory::entry::{Category, Entry};
use inventory::list;
use objects::views::{APIGroupList, CustomResourceDefinition, Object, PersistentVolume};
use objects::{Value, ValueExt, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// Groups and kinds that only describe the running cluster. They can be large, and are not read.
const UNREAD: [&str; 6] = ["Event", "ComponentStatus", "NodeMetrics", "PodMetrics", "Lease", "IPAddress"];

pub(crate) enum Source {
    Cluster,
    Compose,
    Manifests(Vec<PathBuf>),
}

impl Source {
    pub(crate) fn detect(path: &Path) -> Result<Source> {
        if path.is_dir() {
            if compose::is_project(path) {
                return Ok(Source::Compose);
            }
            let files = manifests::files_below(path)?;
            if files.is_empty() {
                bail!("{} has no .json, .yaml or .yml file", path.display());
            }
            return Ok(Source::Manifests(files));
        }
        let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
        let documents = manifests::parse(&bytes).with_context(|| format!("{} is not valid YAML", path.display()))?;
        Ok(match documents.as_slice() {
            [config] if config.get("clusters").is_some() && config.get("contexts").is_some() => Source::Cluster,
            [file] if file.get("kind").is_none() => Source::Compose,
            _ => Source::Manifests(vec![path.into()]),
        })
    }
}

fn is_cluster_scoped(object: &Value, all: &[Value]) -> bool {
    let (group, kind) = inventory::group_and_kind(object);
    if let Some(served) = registry::served().find(|served| served.group == group && served.kind.kind == kind) {
        return !served.kind.namespaced;
    }
    classify::definition_of(object, all.iter())
        .is_some_and(|definition| CustomResourceDefinition::of(definition).spec().scope() == "Cluster")
}

/// The directories and files that only make sense after Kustomize or Helm has rendered them, each with that command.
fn unrendered(root: &Path, files: &[PathBuf]) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    let directories = files.iter().flat_map(|file| file.ancestors().skip(1)).filter(|above| above.starts_with(root));
    for directory in BTreeSet::from_iter(directories) {
        let (mut paths, mut command) = (Vec::new(), "kubectl kustomize");
        if let Some(file) = KUSTOMIZATIONS.iter().map(|name| directory.join(name)).find(|file| file.is_file()) {
            // The directory of an unreadable file is left out too.
            let documents =
                std::fs::read(file).ok().and_then(|bytes| manifests::parse(&bytes).ok()).unwrap_or_default();
            let lists = ["resources", "bases", "components", "patches", "patchesStrategicMerge", "patchesJson6902"];
            let named = documents.iter().flat_map(|document| lists.iter().flat_map(|list| document.items(list)));
            paths.extend(named.map(|one| directory.join(one.as_str().unwrap_or(one.text("path")))));
        } else if directory.join("Chart.yaml").is_file() {
            command = "helm template";
        } else {
            continue;
        }
        for path in paths.iter().map(PathBuf::as_path).chain([directory]).filter_map(|path| path.canonicalize().ok()) {
            all.insert(path, format!("it is not a finished manifest; import the output of `{command}` instead"));
        }
    }
    all
}

pub(crate) fn manifests(root: &Path, files: &[PathBuf], namespace: &str) -> Report {
    let (mut objects, mut unread, unrendered) = (Vec::new(), Vec::new(), unrendered(root, files));
    for file in files {
        let mut reject =
            |why: String| unread.push(Entry::about("File", &file.display().to_string(), Category::Unsupported, why));
        if let Some(why) =
            file.canonicalize().ok().and_then(|file| file.ancestors().find_map(|path| unrendered.get(path)))
        {
            reject(why.clone());
            continue;
        }
        let documents = std::fs::read(file).map_err(Into::into).and_then(|bytes| manifests::parse(&bytes));
        for document in documents.map_err(|error| reject(format!("{error:#}"))).unwrap_or_default() {
            if Object::of(&document).kind() == "Kustomization"
                && Object::of(&document).api_version().starts_with("kustomize.config")
            {
                reject("Kustomize is not applied; import the output of `kubectl kustomize` instead".into());
            } else if let Some(field) =
                ["apiVersion", "kind", "metadata.name"].iter().find(|path| document.text(path).is_empty())
            {
                reject(format!("a document has no {field}"));
            } else {
                objects.push(document);
            }
        }
    }
    let definitions: Vec<Value> =
        objects.iter().filter(|one| Object::of(one).kind() == "CustomResourceDefinition").cloned().collect();
    for object in &mut objects {
        if is_cluster_scoped(object, &definitions) {
            Object::edit(object).metadata().namespace().remove();
        } else if Object::of(object).namespace().is_empty() {
            Object::edit(object).metadata().namespace().set(namespace);
        }
    }
    let mut report = classify::all(objects, Surroundings::default());
    report.entries.extend(unread);
    report
}

/// The preferred version of each group comes first.
async fn api_versions(rest: &Rest) -> Result<Vec<String>> {
    let groups = rest.get("/apis").await?.context("the server is not a Kubernetes API server")?;
    let mut versions = vec!["v1".to_string()];
    for group in APIGroupList::of(&groups).groups() {
        let all = std::iter::once(group.preferred_version()).chain(group.versions());
        for version in all.map(|version| version.group_version().to_string()) {
            if !version.is_empty() && !versions.contains(&version) {
                versions.push(version);
            }
        }
    }
    Ok(versions)
}

/// A resource that cannot be listed is named in the report.
pub(crate) async fn cluster(rest: &Rest, namespace: Option<&str>) -> Result<Report> {
    let progress = Progress::start("Reading the source cluster");
    let (mut objects, mut unread, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut surroundings = Surroundings::default();
    let mut fail = |name: &str, error: anyhow::Error| {
        unread.push(Entry::about("Resource", name, Category::Unsupported, format!("cannot be read: {error:#}")));
    };
    for api_version in api_versions(rest).await.context("cannot read the source cluster")? {
        let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
        if group.ends_with("metrics.k8s.io") {
            continue;
        }
        let resources = discovery::resources(rest, &api_version).await.map_err(|error| fail(&api_version, error));
        for resource in resources.unwrap_or_default() {
            let is_unread =
                UNREAD.contains(&resource.kind.as_str()) && (group.is_empty() || group.ends_with(".k8s.io"));
            if is_unread || !resource.allows("list") || !seen.insert((group.to_string(), resource.name.clone())) {
                continue;
            }
            progress.step(format!("Reading {}", resource.name));
            if controllers::KINDS.contains(&resource.kind.as_str()) {
                if let Ok(items) = list(rest, &resource, None).await {
                    let is_wanted =
                        |item: Object| !resource.namespaced || namespace.is_none_or(|own| own == item.namespace());
                    let (wanted, others): (Vec<_>, Vec<_>) =
                        items.into_iter().partition(|item| is_wanted(Object::of(item)));
                    objects.extend(wanted);
                    surroundings.objects.extend(others);
                    continue;
                }
                surroundings.is_partial = true;
            }
            match list(rest, &resource, namespace).await {
                Ok(items) => objects.extend(items),
                Err(error) => fail(&format!("{api_version} {}", resource.name), error),
            }
        }
    }
    if let Some(namespace) = namespace {
        surroundings.objects.extend(objects.extract_if(.., |object| match inventory::group_and_kind(object) {
            ("", "Namespace") => Object::of(object).name() != namespace,
            ("", "PersistentVolume") => PersistentVolume::of(object).spec().claim_ref().namespace() != namespace,
            _ => false,
        }));
    }
    unread.push(Entry::about("Kinds", &UNREAD.join(", "), Category::Regenerated, "these are not read"));
    let mut report = classify::all(objects, surroundings);
    report.entries.extend(unread);
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_inputs_of_kustomize_and_helm_are_left_out() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["base", "overlay", "chart", "plain"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            let map = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
            std::fs::write(dir.path().join(name).join("a.yaml"), map).unwrap();
        }
        std::fs::write(dir.path().join("overlay/Kustomization"), "resources: [../base]").unwrap();
        std::fs::write(dir.path().join("chart/Chart.yaml"), "name: chart").unwrap();
        let report = manifests(dir.path(), &manifests::files_below(dir.path()).unwrap(), "default");
        let imported = report.entries.iter().filter(|entry| entry.object.is_some());
        assert_eq!(Vec::from_iter(imported.map(|entry| entry.name.as_str())), ["plain"]);
    }
}
