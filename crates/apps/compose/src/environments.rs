//! The environments that a project's first file names. Pure, apart from reading that file.
//!
//! An environment reads only the files that it lists. The override file and `.env` are a developer's, or another environment's.

use super::extensions::ENVIRONMENTS;
use super::fields::scalar;
use super::routes::Host;
use super::{Located, Source};
use anyhow::{Context, Result, anyhow, bail, ensure};
use objects::Value;
use objects::validate::is_dns_label;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// In the hosts and variables of a template: the name of the preview.
const PLACEHOLDER: &str = "{preview}";
/// This environment has the project's own namespace by default.
const PRODUCTION: &str = "production";
const DAY: Duration = Duration::from_secs(86_400);
const DEFAULT_LIFETIME: Duration = DAY.saturating_mul(7);

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Definition {
    files: Vec<PathBuf>,
    env_files: Vec<PathBuf>,
    profiles: Vec<String>,
    variables: BTreeMap<String, Value>,
    hosts: Option<Vec<String>>,
    namespace: Option<String>,
    cluster: Option<String>,
    protected: bool,
    preview: bool,
    expires: Option<String>,
}

/// Where an environment runs. The namespace of a template has only the requests for its previews.
#[derive(Clone, Debug, PartialEq)]
pub struct Site {
    pub namespace: String,
    pub cluster: Option<String>,
    pub is_template: bool,
}

pub struct Environments {
    project: String,
    project_namespace: String,
    file: PathBuf,
    definitions: BTreeMap<String, Definition>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Preview {
    /// The namespace of its template.
    pub parent: String,
    pub name: String,
    pub lifetime: Duration,
}

#[derive(Clone)]
pub struct Environment {
    /// `TEMPLATE/NAME` for a preview.
    pub name: String,
    pub namespace: String,
    pub cluster: Option<String>,
    pub source: Source,
    pub profiles: Vec<String>,
    /// By `[SERVICE:]NAME`, and not yet interpolated.
    variables: BTreeMap<String, String>,
    /// `None` leaves them to `--host`.
    pub hosts: Option<Vec<Host>>,
    pub is_protected: bool,
    pub preview: Option<Preview>,
}

/// Such as `3d` or `12h`.
pub fn lifetime(text: &str) -> Result<Duration, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u16>().ok());
    let parsed = days.map(|days| DAY * days.into()).or_else(|| cli_support::text::duration(text).ok());
    parsed.filter(|lifetime| !lifetime.is_zero()).ok_or("must be a duration such as 12h or 7d".into())
}

impl Definition {
    fn hosts(&self, preview: &str) -> Result<Option<Vec<Host>>> {
        let parse = |written: &String| {
            written.replace(PLACEHOLDER, preview).parse().with_context(|| format!("hosts: {written}"))
        };
        self.hosts.as_ref().map(|hosts| hosts.iter().map(parse).collect()).transpose()
    }

    fn check(&self) -> Result<()> {
        ensure!(
            self.preview || self.expires.is_none(),
            "expires: only a preview expires; add `preview: true`, or remove it"
        );
        ensure!(!(self.preview && self.protected), "protected: a preview expires, so it cannot be protected");
        self.expires.as_deref().map(lifetime).transpose().map_err(|why| anyhow!("expires: {why}"))?;
        for host in self.hosts.iter().flatten() {
            ensure!(
                !self.preview || host.contains(PLACEHOLDER),
                "hosts: each preview needs its own; write {PLACEHOLDER} into {host}"
            );
            ensure!(self.preview || !host.contains(PLACEHOLDER), "hosts: {PLACEHOLDER} needs `preview: true`");
        }
        if let Some((name, _)) = self.variables.iter().find(|(_, value)| scalar(value).is_none()) {
            bail!("variables.{name}: must be text or a number");
        }
        self.hosts("x").map(drop)
    }
}

impl Environments {
    /// `None` for a project without environments.
    pub fn of(located: &Located) -> Result<Option<Environments>> {
        let Some((file, Value::Object(written))) = located.top_level(ENVIRONMENTS)? else { return Ok(None) };
        let mut definitions = BTreeMap::new();
        for (name, value) in written {
            let parse = || {
                ensure!(is_dns_label(&name), "the name must have only lowercase letters, digits and '-'");
                let definition = if value.is_null() { Definition::default() } else { Definition::deserialize(&value)? };
                definition.check().map(|()| definition)
            };
            definitions.insert(name.clone(), parse().with_context(|| format!("{ENVIRONMENTS}.{name}"))?);
        }
        let all = Environments {
            project: located.name.clone(),
            project_namespace: located.namespace.clone(),
            file,
            definitions,
        };
        all.check_apart().context(ENVIRONMENTS)?;
        Ok(Some(all))
    }

    fn site(&self, name: &str, definition: &Definition) -> Site {
        let own = &self.project_namespace;
        let default = if name == PRODUCTION && !definition.preview { own.clone() } else { format!("{own}-{name}") };
        Site {
            namespace: definition.namespace.clone().unwrap_or(default),
            cluster: definition.cluster.clone(),
            is_template: definition.preview,
        }
    }

    pub fn sites(&self) -> BTreeMap<&str, Site> {
        self.definitions.iter().map(|(name, definition)| (name.as_str(), self.site(name, definition))).collect()
    }

    fn check_apart(&self) -> Result<()> {
        ensure!(!self.definitions.is_empty(), "it names no environment");
        let mut namespaces: BTreeMap<String, Vec<(&str, Option<String>)>> = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        for (name, definition) in &self.definitions {
            let Site { namespace, cluster, .. } = self.site(name, definition);
            ensure!(is_dns_label(&namespace), "{name}: {namespace:?} is not a valid namespace; set `namespace`");
            let others = namespaces.entry(namespace.clone()).or_default();
            // An environment without a cluster can be deployed to any.
            if let Some((other, _)) =
                others.iter().find(|(_, own)| own.is_none() || cluster.is_none() || *own == cluster)
            {
                bail!("{other} and {name} have the same namespace, {namespace}; give each its own");
            }
            others.push((name, cluster));
            for host in definition.hosts("x")?.into_iter().flatten() {
                if let Some(other) = hosts.insert(host.name.clone(), name) {
                    bail!("{other} and {name} have the same host, {}", host.name);
                }
            }
        }
        Ok(())
    }

    /// As `--environment` takes them.
    pub fn names(&self) -> String {
        let written = |(name, definition): (&String, &Definition)| {
            if definition.preview { format!("{name}/NAME") } else { name.clone() }
        };
        Vec::from_iter(self.definitions.iter().map(written)).join(", ")
    }

    fn source(&self, definition: &Definition) -> Source {
        let directory = self.file.parent().unwrap_or(&self.file);
        Source {
            path: directory.into(),
            files: [self.file.clone()]
                .into_iter()
                .chain(definition.files.iter().map(|file| directory.join(file)))
                .collect(),
            env_files: definition.env_files.iter().map(|file| directory.join(file)).collect(),
            skips_default_env_file: true,
            name: Some(self.project.clone()),
            environment: super::Variables::of_process(),
            ..Source::default()
        }
    }

    pub fn select(&self, written: &str) -> Result<Environment> {
        let (name, instance) =
            written.split_once('/').map_or((written, None), |(name, instance)| (name, Some(instance)));
        let definition = self.definitions.get(name).filter(|definition| definition.preview == instance.is_some());
        let definition = definition
            .with_context(|| format!("--environment: the project has no {written:?}; it has {}", self.names()))?;
        let Site { mut namespace, cluster, .. } = self.site(name, definition);
        let mut preview = None;
        if let Some(instance) = instance {
            let lifetime =
                definition.expires.as_deref().and_then(|text| lifetime(text).ok()).unwrap_or(DEFAULT_LIFETIME);
            let own = objects::previews::namespace(&namespace, instance);
            ensure!(
                is_dns_label(instance) && is_dns_label(&own),
                "--environment: the name of a preview must have only lowercase letters, digits and '-', and at most {} of them",
                62_usize.saturating_sub(namespace.len())
            );
            if let Some((other, _)) = self.sites().into_iter().find(|(_, site)| site.namespace == own) {
                bail!(
                    "--environment: {own} is the namespace of {other}, and would expire with the preview; choose another name"
                );
            }
            preview = Some(Preview { parent: std::mem::replace(&mut namespace, own), name: instance.into(), lifetime });
        }
        let value =
            |value: &Value| scalar(value).unwrap_or_default().replace(PLACEHOLDER, instance.unwrap_or(PLACEHOLDER));
        Ok(Environment {
            name: written.into(),
            namespace,
            cluster,
            source: self.source(definition),
            profiles: definition.profiles.clone(),
            variables: definition.variables.iter().map(|(name, written)| (name.clone(), value(written))).collect(),
            hosts: definition.hosts(instance.unwrap_or_default())?,
            is_protected: definition.protected,
            preview,
        })
    }
}

impl Environment {
    /// With the variables of the command's own environment. One that is missing must not erase a stored value.
    pub fn variables(&self) -> Result<BTreeMap<String, String>> {
        let mut scope = self.source.environment.clone();
        let mut all = BTreeMap::new();
        for (name, written) in &self.variables {
            let mut value = Value::from(written.as_str());
            scope.expand_all(&mut value, &format!("variables.{name}"))?;
            if let Some(missing) = scope.unset.first() {
                bail!("the environment {} needs the variable {missing}; export it", self.name);
            }
            all.insert(name.clone(), value.as_str().unwrap_or_default().into());
        }
        Ok(all)
    }
}
