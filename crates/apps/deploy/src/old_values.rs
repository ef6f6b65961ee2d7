//! Finds the replaced values of variables that a rollback would bring back, and keeps today's instead. Pure.
//!
//! A value reaches a container in two ways: as a stored variable, and inside the text that the files were interpolated with.

use crate::kind::Kind;
use crate::object::{self, LiveState, name};
use crate::release::{History, ReleaseSpec};
use crate::render::DesiredState;
use crate::variables::{self, HIDDEN_BYTES_MIN, Name};
use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use compose::release::{VERSION, short_digest};
use objects::views::{Container, EnvFromSource, Object, PodTemplateSpec, Secret};
use objects::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct OldValues<'a> {
    /// Its variables are under the names that the services have in the target.
    current: ReleaseSpec,
    /// The present name of each workload of the target that was renamed.
    pub(crate) renamed: BTreeMap<String, String>,
    /// The values that shared variables had, and no longer have.
    replaced: BTreeSet<(Name, &'a str)>,
    live: LiveState<'a>,
}

fn decoded(value: &str) -> String {
    String::from_utf8_lossy(&BASE64_STANDARD.decode(value).unwrap_or_default()).into()
}

/// The Secret with a service's `environment`.
fn environment_secret(workload: &Value) -> Option<&str> {
    let sources = object::template(workload).spec().containers().first()?.env_from();
    let prefix = format!("{}-env-", name(workload));
    sources.iter().map(|source| source.secret_ref().name()).find(|secret| secret.starts_with(&prefix))
}

/// Also gives the workload another version.
fn replace_secret(workload: &mut Value, old: &str, new: &str) -> Option<()> {
    let version = short_digest(&json!([object::version(workload)?.split('.').next(), new]));
    let template = inventory::pods::template_mut(workload)?;
    PodTemplateSpec::edit(template).metadata().annotations().insert(VERSION, version);
    let container = PodTemplateSpec::edit(template).spec().containers().iter_mut().next()?;
    let source = Container::edit(container)
        .env_from()
        .iter_mut()
        .find(|source| EnvFromSource::of(source).secret_ref().name() == old)?;
    EnvFromSource::edit(source).secret_ref().name().set(new);
    Some(())
}

impl<'a> OldValues<'a> {
    pub(crate) fn of(history: &'a History, target: &ReleaseSpec, live: LiveState<'a>) -> OldValues<'a> {
        let mut current = history.intended().map(|release| release.contents.clone()).unwrap_or_default();
        let renamed = crate::renames::between(&current, target);
        for (restored, present) in &renamed {
            let own = current.variables.services.remove(present);
            current.variables.services.extend(own.map(|own| (restored.clone(), own)));
        }
        let mut replaced =
            BTreeSet::from_iter(history.succeeded().flat_map(|release| release.contents.variables.all()));
        replaced
            .retain(|(name, value)| name.service.is_none() && current.variables.all().all(|(_, own)| own != *value));
        OldValues { current, renamed, replaced, live }
    }

    /// Today's version of a workload of the target.
    fn present(&self, workload: &Value) -> Option<&Value> {
        self.current.workload(self.renamed.get(name(workload)).map_or(name(workload), String::as_str))
    }

    fn texts(&self, workload: &Value) -> impl Iterator<Item = (String, &'a str, String)> {
        let secrets = object::secrets(workload).into_iter().filter(|secret| !variables::is_secret_of(workload, secret));
        let secrets = Vec::from_iter(secrets.filter_map(|secret| self.live.get(Kind::Secret, &secret)));
        secrets.into_iter().flat_map(|secret| {
            Secret::of(secret).data().iter().map(|(key, value)| (name(secret).to_string(), key, decoded(value)))
        })
    }

    /// Each Secret and key of `workload` that has a replaced value, with its variable. Text that the service still has is no return.
    fn interpolated(&self, workload: &Value, target: &ReleaseSpec) -> Vec<(String, &'a str, &Name)> {
        let now = BTreeSet::from_iter(
            self.present(workload).into_iter().flat_map(|own| self.texts(own)).map(|(.., text)| text),
        );
        let candidates = self
            .replaced
            .iter()
            .filter(|(name, value)| target.interpolated.contains(&name.name) && value.len() >= HIDDEN_BYTES_MIN);
        let candidates = Vec::from_iter(candidates);
        let texts = self.texts(workload).filter(|(.., text)| !now.contains(text));
        let find = |(secret, key, text): (String, &'a str, String)| {
            Some((secret, key, &candidates.iter().find(|(_, value)| text.contains(value))?.0))
        };
        texts.filter_map(find).collect()
    }

    /// The variables that `target` has with a value that was replaced or removed since.
    pub(crate) fn returning(&self, target: &ReleaseSpec) -> BTreeSet<Name> {
        let now = BTreeSet::from_iter(self.current.variables.all());
        let mut names =
            BTreeSet::from_iter(target.variables.all().filter(|pair| !now.contains(pair)).map(|(name, _)| name));
        names.extend(
            target.workloads().flat_map(|workload| self.interpolated(workload, target)).map(|(.., name)| name.clone()),
        );
        names
    }

    /// The workload's `environment`, with today's text for each key that has a replaced value. `None` if none has.
    fn renewed_environment(&self, workload: &Value, target: &ReleaseSpec) -> Result<Option<Value>> {
        let mut renewed: Option<Value> = None;
        for (secret, key, variable) in self.interpolated(workload, target) {
            let present = self.present(workload).and_then(environment_secret);
            let present = present.and_then(|present| Secret::of(self.live.get(Kind::Secret, present)?).data().get(key));
            let old = environment_secret(workload)
                .filter(|own| *own == secret)
                .and_then(|own| self.live.get(Kind::Secret, own));
            let (present, old) = present.zip(old).with_context(|| {
                format!("--keep-env: the files of that release wrote the old value of {variable} into {}; deploy its commit", name(workload))
            })?;
            let data = renewed.get_or_insert_with(|| Secret::of(old).data().to_value());
            if let Some(data) = data.as_object_mut() {
                data.insert(key.into(), present.into());
            }
        }
        Ok(renewed)
    }

    /// `target` with today's variables.
    pub(crate) fn replace(&self, target: &ReleaseSpec) -> Result<DesiredState> {
        let variables = self.current.variables.clone();
        let mut wanted =
            DesiredState { contents: ReleaseSpec { variables, ..target.clone() }, ..DesiredState::default() };
        for workload in wanted.contents.objects.iter_mut().filter(|object| object::is_workload(object)) {
            if let (Some(data), Some(old)) =
                (self.renewed_environment(workload, target)?, environment_secret(workload).map(String::from))
            {
                let new = format!("{}-env-{}", name(workload), short_digest(&data));
                let annotations = json!({object::PROJECT: self.live.project});
                let metadata =
                    json!({"namespace": Object::of(workload).namespace(), "name": new, "annotations": annotations});
                wanted.secrets.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}));
                replace_secret(workload, &old, &new);
            }
            wanted.secrets.extend(wanted.contents.variables.apply(workload));
        }
        Ok(wanted)
    }
}
