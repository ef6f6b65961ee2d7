//! The `build` sections of a project. Pure.

use super::fields::{Fields, scalar};
use super::load::{DEFAULT_CONTEXT, is_remote};
use super::{Model, Options, enabled_services, running};
use anyhow::{Context, Result, bail, ensure};
use image_build::Recipe;
use objects::{Value, ValueExt};
use std::collections::BTreeSet;
use std::path::Path;

pub struct Build {
    pub service: String,
    pub recipe: Recipe,
    /// Empty unless the file names them.
    pub platforms: Vec<String>,
    pub warnings: Vec<String>,
    /// This service, and those that only name the same image.
    pub users: BTreeSet<String>,
}

fn add_secret(model: &Model, entry: &Value, recipe: &mut Recipe) -> Result<()> {
    let source = entry.as_str().unwrap_or(entry.text("source"));
    let id = entry.at("target").as_str().unwrap_or(source);
    let definition = model.document.at("secrets").get(source).unwrap_or(&Value::Null);
    let origin = match (definition.at("file").as_str(), definition.at("environment").as_str()) {
        (Some(file), _) => format!("src={}", model.local(file).display()),
        (None, Some(name)) => {
            let value = model.variables.values.get(name).with_context(|| format!("the variable {name} is not set"))?;
            let own = format!("BALSA_BUILD_SECRET_{}", recipe.environment.len());
            recipe.environment.insert(own.clone(), value.clone());
            format!("env={own}")
        }
        (None, None) => bail!("{source} must be a secret of this file with `file` or `environment`"),
    };
    ensure!(!id.contains(',') && !origin.contains(','), "the name and the path of {source} must not contain a comma");
    recipe.flags.push(format!("--secret=id={id},{origin}"));
    Ok(())
}

fn recipe(model: &Model, fields: &mut Fields) -> Result<Recipe> {
    let locate =
        |context: String| if is_remote(&context) { context } else { model.local(&context).display().to_string() };
    let context = locate(fields.text("context").or(fields.text(DEFAULT_CONTEXT)).unwrap_or_default());
    let base = Path::new(if is_remote(&context) { "" } else { &context });
    let (dockerfile, inline) =
        (fields.text("dockerfile").map(|file| base.join(file)), fields.text("dockerfile_inline"));
    ensure!(dockerfile.is_none() || inline.is_none(), "set either dockerfile or dockerfile_inline");
    let mut flags = Vec::new();
    for (name, value) in fields.pairs("args") {
        let value = scalar(&value).or_else(|| model.variables.values.get(&name).cloned());
        flags.extend(value.map(|value| format!("--build-arg={name}={value}")));
    }
    for (name, value) in fields.pairs("labels") {
        flags.push(format!("--label={name}={}", scalar(&value).unwrap_or_default()));
    }
    for (name, value) in fields.pairs("additional_contexts") {
        let value = scalar(&value).unwrap_or_default();
        ensure!(
            !value.starts_with("service:"),
            "additional_contexts: {value} is not supported; use a stage of the Dockerfile"
        );
        flags.push(format!("--build-context={name}={}", locate(value)));
    }
    for (name, key) in fields.pairs("ssh") {
        flags.push(scalar(&key).map_or(format!("--ssh={name}"), |key| format!("--ssh={name}={}", locate(key))));
    }
    for (key, flag) in [("target", "target"), ("network", "network"), ("shm_size", "shm-size"), ("tags", "tag")] {
        flags.extend(fields.texts(key).iter().map(|value| format!("--{flag}={value}")));
    }
    for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
        flags.extend(fields.flag(key).then(|| flag.into()));
    }
    let mut recipe = Recipe { context, dockerfile, inline, flags, ..Recipe::default() };
    fields.list("secrets").iter().try_for_each(|entry| add_secret(model, entry, &mut recipe)).context("secrets")?;
    Ok(recipe)
}

fn build(model: &Model, name: &str, service: &Value) -> Result<Build> {
    let mut fields = Fields::of("build.", service.at("build").clone());
    let mut recipe = recipe(model, &mut fields)?;
    let image_name = model.image_name(name);
    // Another Dockerfile of the project can start from this name.
    recipe.flags.extend(scalar(service.at("image")).map(|image| format!("--tag={image}")));
    let users = model.services().filter(|(other, definition)| {
        *other == name || (definition.get("build").is_none_or(Value::is_null) && model.image_name(other) == image_name)
    });
    let users = users.map(|(name, _)| name.clone()).collect();
    let listed = fields.texts("platforms");
    let platforms = scalar(service.at("platform")).map_or(listed, |only| vec![only]);
    let mut warnings = fields.unsupported();
    for mount in
        service.items("volumes").iter().filter(|mount| mount.text("type") == "bind" && mount.at("read_only") != true)
    {
        let (source, target) = (mount.text("source"), mount.text("target"));
        if source.starts_with('.') && model.local(source).starts_with(&recipe.context) {
            warnings.push(format!(
                "{target} is a volume, which later builds do not update; if {source} has code, remove the mount"
            ));
        }
    }
    Ok(Build { service: name.into(), recipe, platforms, warnings, users })
}

impl Model {
    /// The name of a service's image on the host that builds it.
    fn image_name(&self, service: &str) -> String {
        match self.service(service).get("image").and_then(Value::as_str) {
            Some(name) if !name.is_empty() => name.trim_end_matches(":latest").into(),
            _ => format!("{}-{service}", self.name),
        }
    }

    /// In the order of the starts.
    pub fn builds(&self, options: &Options) -> Result<Vec<Build>> {
        let services = enabled_services(self, options, &mut Vec::new())?;
        let ordered = running::start_order(&services)?.into_iter().filter_map(|name| services.get_key_value(name));
        let built = ordered.filter(|(_, service)| !service.at("build").is_null());
        built
            .map(|(name, service)| build(self, name, service).with_context(|| format!("services.{name}.build")))
            .collect()
    }
}
