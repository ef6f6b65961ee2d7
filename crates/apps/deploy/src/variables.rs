//! The variables that are stored in the cluster, and how they reach the containers. Pure.

use crate::object::{self, PROJECT};
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use compose::release::{SERVICE, VERSION, short_digest};
use objects::views::{Container, EnvFromSource, Object, PodTemplateSpec};
use objects::{Value, ValueExt, json};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Between the name of a workload and the digest, in the name of its Secret.
const INFIX: &str = "-variables-";
/// A shorter value, such as `1` or `true`, also occurs in other text.
pub(crate) const HIDDEN_BYTES_MIN: usize = 6;

/// It has no `Debug`, so that no value is printed by mistake.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Variables {
    /// For each service that runs an image of the built-in registry, and for the interpolation of the files.
    pub(crate) shared: BTreeMap<String, String>,
    /// By the name of a workload.
    pub(crate) services: BTreeMap<String, BTreeMap<String, String>>,
}

/// `[SERVICE:]NAME`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) service: Option<String>,
    pub(crate) name: String,
}

pub(crate) struct Assignment {
    pub(crate) name: Name,
    pub(crate) value: String,
}

impl Name {
    /// The error does not repeat the text, which can be a value that lacks its name.
    pub(crate) fn parse(text: &str) -> Result<Name> {
        let (service, name) = text.split_once(':').map_or((None, text), |(service, name)| (Some(service), name));
        let is_valid = |word: &str| {
            !word.is_empty() && word.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter))
        };
        ensure!(
            is_valid(name)
                && !name.starts_with(|first: char| first.is_ascii_digit() || first == '.')
                && service.is_none_or(is_valid),
            "a variable must be written as [SERVICE:]NAME, with only letters, digits, '_', '.' and '-'"
        );
        Ok(Name { service: service.map(compose::label), name: name.into() })
    }

    /// Whether a workload gets the variable.
    pub(crate) fn reaches(&self, workload: &Value) -> bool {
        self.service.as_ref().map_or_else(|| gets_shared(workload), |service| service == object::name(workload))
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.service {
            Some(service) => write!(f, "{service}:{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

impl Assignment {
    pub(crate) fn parse(text: &str, environment: impl Fn(&str) -> Option<String>) -> Result<Assignment> {
        let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value.to_string())));
        let name = Name::parse(name)?;
        let value = value.or_else(|| environment(&name.name));
        Ok(Assignment {
            value: value.context("a variable has no value, and is not in the environment; write NAME=VALUE")?,
            name,
        })
    }

    pub(crate) fn of_file(file: &std::path::Path) -> Result<Vec<Assignment>> {
        let parse = |(name, value): (String, String)| Ok(Assignment { name: Name::parse(&name)?, value });
        compose::read_env_file(file)?
            .into_iter()
            .map(parse)
            .collect::<Result<_>>()
            .with_context(|| file.display().to_string())
    }
}

/// A stock image, such as a database, must not restart for a variable of the application, or receive its keys.
pub(crate) fn gets_shared(workload: &Value) -> bool {
    objects::images::is_built_in(object::image(workload))
}

/// Whether a Secret of a workload has its stored variables.
pub(crate) fn is_secret_of(workload: &Value, secret: &str) -> bool {
    secret.strip_prefix(object::name(workload)).is_some_and(|rest| rest.starts_with(INFIX))
}

impl Variables {
    pub(crate) fn set(&mut self, Assignment { name, value }: &Assignment) {
        let scope = match &name.service {
            Some(service) => self.services.entry(service.clone()).or_default(),
            None => &mut self.shared,
        };
        scope.insert(name.name.clone(), value.clone());
    }

    /// Returns whether it was set.
    pub(crate) fn unset(&mut self, name: &Name) -> bool {
        let scope = match &name.service {
            Some(service) => self.services.get_mut(service),
            None => Some(&mut self.shared),
        };
        let was_set = scope.is_some_and(|scope| scope.remove(&name.name).is_some());
        self.services.retain(|_, scope| !scope.is_empty());
        was_set
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Name, &str)> {
        let scopes = self.services.iter().map(|(service, scope)| (Some(service), scope));
        [(None, &self.shared)].into_iter().chain(scopes).flat_map(|(service, scope)| {
            scope
                .iter()
                .map(move |(name, value)| (Name { service: service.cloned(), name: name.clone() }, value.as_str()))
        })
    }

    /// The variables that only one of the two has, or that have different values.
    pub(crate) fn differences(&self, other: &Variables) -> BTreeSet<Name> {
        let (own, other) = (BTreeSet::from_iter(self.all()), BTreeSet::from_iter(other.all()));
        own.symmetric_difference(&other).map(|(name, _)| name.clone()).collect()
    }

    /// Replaces the values in text that the command prints. A value can be in a command, or in a log.
    pub(crate) fn hide(&self, text: &str) -> String {
        let mut values =
            Vec::from_iter(self.all().map(|(_, value)| value).filter(|value| value.len() >= HIDDEN_BYTES_MIN));
        values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        values.into_iter().fold(text.into(), |text, value| {
            // A command is printed as JSON, with each dollar sign doubled.
            let in_command = Value::from(value.replace('$', "$$")).to_string();
            let in_command = in_command.trim_matches('"');
            let in_words = Vec::from_iter(in_command.split_whitespace()).join("\",\"");
            let forms = [in_command, &in_words, value].into_iter().filter(|form| !form.is_empty());
            forms.fold(text, |text, form| text.replace(form, "***"))
        })
    }

    /// Gives a workload these variables in place of earlier ones, and returns the Secret that it then needs.
    pub(crate) fn apply(&self, workload: &mut Value) -> Option<Value> {
        let name = object::name(workload).to_string();
        let shared = if gets_shared(workload) { Some(&self.shared) } else { None };
        let values = shared.into_iter().chain(self.services.get(&name)).flatten();
        let data =
            objects::Map::from_iter(values.map(|(name, value)| (name.clone(), BASE64_STANDARD.encode(value).into())));
        let (prefix, digest) = (format!("{name}{INFIX}"), short_digest(&data.clone().into()));
        let earlier = object::version(workload).unwrap_or_default();
        let mut version = earlier.split('.').next().unwrap_or_default().to_string();
        let has_changed = !data.is_empty() || earlier != version;
        let template = inventory::pods::template_mut(workload)?;
        let container = PodTemplateSpec::edit(template).spec().containers().iter_mut().next()?;
        let mut sources = Container::of(container).env_from().to_vec();
        sources.retain(|source| !EnvFromSource::of(source).secret_ref().name().starts_with(&prefix));
        if !data.is_empty() {
            sources.push(json!({"secretRef": {"name": format!("{prefix}{digest}")}}));
            version = format!("{version}.{digest}");
        }
        if has_changed {
            Container::edit(container).env_from().set(sources);
            PodTemplateSpec::edit(template).metadata().annotations().insert(VERSION, version);
        }
        if data.is_empty() {
            return None;
        }
        let annotations =
            Value::from_iter([PROJECT, SERVICE].into_iter().filter_map(|key| Some((key, workload.annotation(key)?))));
        let metadata = json!({"namespace": Object::of(workload).namespace(), "name": format!("{prefix}{digest}"), "annotations": annotations});
        Some(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(texts: &[&str]) -> Variables {
        let mut all = Variables::default();
        texts.iter().for_each(|text| all.set(&Assignment::parse(text, |_| Some("inherited".into())).unwrap()));
        all
    }

    #[test]
    fn a_stock_image_gets_only_its_own_variables() {
        let all = variables(&["A=1", "B", "db:C=x=y", "web:A=2"]);
        let received = |name: &str, image: &str| {
            let template = json!({"metadata": {"annotations": {VERSION: "v"}}, "spec": {"containers": [{"image": image, "envFrom": []}]}});
            let plain = json!({"kind": "Deployment", "metadata": {"name": name}, "spec": {"template": template}});
            let mut workload = plain.clone();
            let secret = all.apply(&mut workload).unwrap();
            assert_eq!(object::secrets(&workload), [object::name(&secret).to_string()].into());
            assert!(Variables::default().apply(&mut workload).is_none() && workload == plain);
            secret["data"].clone()
        };
        assert_eq!(received("db", "postgres"), json!({"C": "eD15"}));
        assert_eq!(received("web", "balsa.internal/a/web"), json!({"A": "Mg==", "B": "aW5oZXJpdGVk"}));
    }

    #[test]
    fn no_message_has_a_value() {
        assert_eq!(variables(&["A=pa$s\"word", "B=1"]).hide(r#"["pa$$s\"word", 1] pa$s"word"#), r#"["***", 1] ***"#);
        assert_eq!(variables(&["A=two words"]).hide(r#"["two","words"]"#), r#"["***"]"#);
        for text in ["postgres://user:hunter2@db", "hunter2", "1=hunter2"] {
            let error = Assignment::parse(text, |_| None).err().unwrap().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
