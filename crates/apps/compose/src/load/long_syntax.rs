//! Rewrites the short forms of a file as long ones, and its paths so that they start at the project's directory. Pure.

use crate::fields::{Fields, scalar};
use anyhow::{Context, Result, ensure};
use objects::{Value, ValueExt, json};
use std::path::{Component, Path, PathBuf};

/// Both are absolute.
#[derive(Clone, Copy)]
pub(crate) struct Base<'a> {
    pub(crate) project: &'a Path,
    /// Where the file's relative paths start.
    pub(crate) directory: &'a Path,
}

/// An absolute path without `.` and `..`.
pub(super) fn cleaned(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            clean.pop();
        } else {
            clean.push(part);
        }
    }
    clean
}

impl Base<'_> {
    /// The result starts with `./`, `../` or `~`, unless it was written as an absolute path outside the project.
    pub(crate) fn path(self, written: &str) -> String {
        if written.starts_with('~') {
            return written.trim_end_matches('/').into();
        }
        let path = cleaned(&self.directory.join(written));
        let below = |(n_up, above): (usize, &Path)| Some((n_up, path.strip_prefix(above).ok()?.display()));
        match self.project.ancestors().enumerate().find_map(below) {
            Some((0, rest)) if self.project.parent().is_some() || !written.starts_with('/') => format!("./{rest}"),
            Some((n_up, rest)) if !written.starts_with('/') => format!("{}{rest}", "../".repeat(n_up)),
            _ => path.display().to_string(),
        }
    }

    fn rebase(self, entry: &mut Value, key: &str) {
        if let Some(Value::String(path)) = entry.get_mut(key) {
            *path = self.path(path);
        }
    }
}

/// `[SOURCE:]TARGET[:OPTIONS]`.
fn short_volume(text: &str) -> Result<Value> {
    let parts: Vec<&str> = text.split(':').collect();
    let [source, target, options @ ..] = parts.as_slice() else { return Ok(json!({"type": "volume", "target": text})) };
    ensure!(!source.is_empty() && !target.is_empty(), "{text:?} has an empty part; is a variable unset?");
    let ty = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    let mut long = json!({"type": ty, "source": source, "target": target});
    for option in options.iter().flat_map(|all| all.split(',')) {
        match option {
            "ro" | "rw" => long.set("read_only", option == "ro"),
            "nocopy" => long.set("volume.nocopy", true),
            "z" | "Z" => long.set("bind.selinux", option),
            "shared" | "slave" | "private" | "rshared" | "rslave" | "rprivate" => long.set("bind.propagation", option),
            // Compose ignores the others, such as `cached`.
            _ => {}
        }
    }
    Ok(long)
}

fn entry(key: &str, written: Value, base: Base) -> Result<Value> {
    let mut entry = match (key, scalar(&written)) {
        ("volumes", Some(text)) => short_volume(&text)?,
        ("secrets" | "configs", Some(text)) => json!({"source": text}),
        ("env_file", Some(text)) => json!({"path": text}),
        ("label_file", Some(text)) => return Ok(base.path(&text).into()),
        (_, Some(text)) => return Ok(text.into()),
        (_, None) => written,
    };
    ensure!(entry.is_object(), "an entry must be text or a mapping");
    if key == "env_file" {
        base.rebase(&mut entry, "path");
        return Ok(entry);
    }
    if entry.text("type") == "bind" {
        base.rebase(&mut entry, "source");
    }
    ensure!(key != "volumes" || !entry.text("target").is_empty(), "an entry has no target");
    let target = entry.at("target").as_str().unwrap_or(entry.text("source"));
    let target = cleaned(&Path::new(if key == "secrets" { "/run/secrets" } else { "/" }).join(target));
    entry.set("target", target.to_string_lossy());
    Ok(entry)
}

/// A list of `HOST=ADDRESS`.
fn extra_hosts(written: Value) -> Value {
    let mut all = Vec::new();
    for (host, addresses) in written.as_object().into_iter().flatten() {
        let addresses = addresses.as_array().map_or(std::slice::from_ref(addresses), Vec::as_slice);
        all.extend(addresses.iter().filter_map(scalar).map(|address| format!("{host}={address}")));
    }
    for text in written.as_array().into_iter().flatten().filter_map(scalar) {
        all.push(if text.contains('=') { text } else { text.replacen(':', "=", 1) });
    }
    all.into()
}

/// In `build`: the default context, which is the directory of the file.
pub(crate) const DEFAULT_CONTEXT: &str = "x-default-context";

/// Whether a build context is a URL or an image, and not a path.
pub(crate) fn is_remote(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@")
}

fn build(written: Value, base: Base) -> Result<Value> {
    let mut build = scalar(&written).map_or(written, |context| json!({"context": context}));
    ensure!(build.is_object(), "must be a path or a mapping");
    for key in ["args", "labels", "additional_contexts", "ssh"] {
        if let Some(pairs) = build.get_mut(key).filter(|pairs| pairs.is_array()) {
            *pairs = json!(Fields::of("", json!({key: pairs})).pairs(key));
        }
    }
    let rebase = |context: &mut Value| {
        if let Some(path) = context.as_str().filter(|path| !is_remote(path) && !path.starts_with("service:")) {
            *context = base.path(path).into();
        }
    };
    build.get_mut("context").into_iter().for_each(rebase);
    build.object("additional_contexts").values_mut().for_each(rebase);
    build.set(DEFAULT_CONTEXT, base.path("."));
    Ok(build)
}

fn long_form(key: &str, written: Value, base: Base) -> Result<Value> {
    let is_list = written.is_array();
    let has_only_texts = written.as_array().is_some_and(|items| items.iter().all(|item| scalar(item).is_some()));
    let is_pairs = has_only_texts || written.is_object();
    let mut fields = Fields::of("", json!({key: written}));
    Ok(match key {
        "environment" | "labels" | "annotations" | "sysctls" | "networks" | "depends_on" => {
            ensure!(is_pairs, "must be a mapping, or a list of texts");
            let mut pairs = fields.pairs(key);
            if key == "depends_on" && is_list {
                pairs.values_mut().for_each(|one| *one = json!({"condition": "service_started", "required": true}));
            }
            if key == "environment" && is_list {
                pairs.insert(super::merge::AS_LIST.into(), true.into());
            }
            json!(pairs)
        }
        "volumes" | "secrets" | "configs" | "env_file" | "label_file" | "dns" | "dns_opt" | "dns_search" | "tmpfs" => {
            fields.list(key).into_iter().map(|written| entry(key, written, base)).collect::<Result<_>>()?
        }
        "build" => build(fields.take(key), base)?,
        "extra_hosts" => extra_hosts(fields.take(key)),
        _ => fields.take(key),
    })
}

pub(super) fn expand(document: &mut Value, base: Base) -> Result<()> {
    for section in ["services", "volumes", "networks", "secrets", "configs"] {
        let Some(all) = document.get_mut(section).filter(|all| !all.is_null()) else { continue };
        for (name, definition) in all.as_object_mut().with_context(|| format!("{section} must be a mapping"))? {
            ensure!(definition.is_object() || definition.is_null(), "{section}.{name} must be a mapping");
            if section != "services" {
                base.rebase(definition, "file");
                continue;
            }
            for (key, value) in definition.as_object_mut().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
                *value = long_form(key, value.take(), base).with_context(|| format!("services.{name}.{key}"))?;
            }
        }
    }
    Ok(())
}
