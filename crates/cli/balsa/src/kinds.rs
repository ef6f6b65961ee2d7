//! Finds the kind that a command names, among the built-in kinds and the cluster's custom resources.

use anyhow::{Context, Result};
use client::Access;
use objects::views::{CustomResourceDefinition, Object};
use objects::{Key, Kind, Record, Revision, registry};

/// Every served version of every custom resource, the preferred one first.
fn custom(access: &Access) -> Result<Vec<&'static Kind>> {
    let mut kinds = Vec::new();
    for crd in crate::user::list(access, registry::must(registry::DEFINITION), "", "")
        .context("cannot list the CustomResourceDefinitions")?
    {
        let record = Record::restore(
            Key::new(registry::DEFINITION, "", CustomResourceDefinition::of(&crd).name()),
            Revision(0),
            crd.to_string().into(),
        )?;
        kinds.extend(crd::declared_in(&record).served().map(|served| served.kind));
    }
    Ok(kinds)
}

pub(crate) fn by_alias(access: &Access, alias: &str) -> Result<&'static Kind> {
    if let Some(kind) = registry::by_alias(alias) {
        return Ok(kind);
    }
    let kinds = custom(access).unwrap_or_default();
    kinds.iter().copied().find(|kind| kind.has_alias(alias)).with_context(|| {
        let mut known: Vec<&str> =
            objects::kinds().iter().chain(kinds.iter().copied()).map(|kind| kind.plural).collect();
        known.dedup();
        format!("unknown resource type {alias:?}; valid types are {}", known.join(", "))
    })
}

pub(crate) fn of_object(access: &Access, object: Object) -> Result<&'static Kind> {
    let (api_version, name) = (object.api_version(), object.kind());
    let built_in = registry::by_kind_name(name);
    if let Some(kind) = built_in.filter(|kind| kind.api_version() == api_version) {
        return Ok(kind);
    }
    let custom = custom(access)
        .unwrap_or_default()
        .into_iter()
        .find(|kind| kind.kind == name && kind.api_version() == api_version);
    custom.or(built_in).with_context(|| format!("unknown kind {name:?}"))
}
