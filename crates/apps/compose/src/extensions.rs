//! The keys that Balsa adds to a Compose file. Docker Compose ignores every key that starts with `x-`. Pure.

use anyhow::{Result, bail};
use objects::Value;

/// A schedule for the volume's backups, or `false`.
pub(crate) const BACKUP: &str = "x-balsa-backup";
/// With `true`, two versions of a service may use a volume or a mounted directory at once.
pub(crate) const SHARED: &str = "x-balsa-shared";
/// The service runs as a CronJob.
pub(crate) const SCHEDULE: &str = "x-balsa-schedule";
/// The earlier name of a service.
pub(crate) const RENAMED_FROM: &str = "x-balsa-renamed-from";
/// At the top level of the first file.
pub(crate) const ENVIRONMENTS: &str = "x-balsa-environments";

const PREFIX: &str = "x-balsa";
/// A key that differs from one of ours by this many letters is a misspelling.
const DISTANCE_MAX: usize = 2;
/// Their keys are the user's own names.
const FREE_FORM: [&str; 7] = ["environment", "labels", "annotations", "args", "depends_on", "driver_opts", "options"];

/// Each key, with a place where it applies. `*` stands for a name or an index.
const KEYS: &[(&str, &[&str])] = &[
    (BACKUP, &["volumes", "*"]),
    (ENVIRONMENTS, &[]),
    (RENAMED_FROM, &["services", "*"]),
    (SCHEDULE, &["services", "*"]),
    (SHARED, &["volumes", "*"]),
    (SHARED, &["services", "*", "volumes", "*"]),
];

fn is_at(path: &[String], place: &[&str]) -> bool {
    path.len() == place.len() && path.iter().zip(place).all(|(step, wanted)| *wanted == "*" || step == wanted)
}

fn check_key(key: &str, path: &[String]) -> Result<()> {
    if KEYS.iter().any(|(known, place)| *known == key && is_at(path, place)) {
        return Ok(());
    }
    let subject = [path, &[key.to_string()]].concat().join(".");
    let plain = key.to_lowercase();
    let is_similar =
        |known: &str| plain.len() <= 2 * known.len() && strsim::damerau_levenshtein(&plain, known) <= DISTANCE_MAX;
    match KEYS.iter().find(|(known, _)| is_similar(known)) {
        Some((known, [])) if *known == key => {
            bail!("{subject}: this key belongs at the top level of the project's first file")
        }
        Some((known, place)) if *known == key => {
            bail!("{subject}: this key belongs in {}", place.join(".").replace('*', "NAME"))
        }
        Some((known, _)) => bail!("{subject}: unknown key; write {known}"),
        None if plain.replace('_', "-").starts_with(PREFIX) => {
            let mut known = Vec::from_iter(KEYS.iter().map(|(known, _)| *known));
            known.dedup();
            bail!("{subject}: unknown key; Balsa's keys are {}", known.join(", "))
        }
        None => Ok(()),
    }
}

fn check_value(key: &str, value: &Value, path: &[String]) -> Result<()> {
    let is_flag = super::fields::scalar(value).is_some_and(|text| text == "true" || text == "false");
    if key == SHARED && !is_flag {
        bail!("{}.{key}: must be true or false", path.join("."));
    }
    if key == RENAMED_FROM && !value.is_string() {
        bail!("{}.{key}: must be the earlier name of the service", path.join("."));
    }
    Ok(())
}

fn check_below(value: &Value, path: &mut Vec<String>) -> Result<()> {
    let mut children = Vec::new();
    match value {
        Value::Array(items) => children.extend(items.iter().enumerate().map(|(index, item)| (index.to_string(), item))),
        Value::Object(members) => {
            let are_names = path.len() == 1;
            for (key, member) in members {
                if !are_names {
                    check_key(key, path)?;
                    check_value(key, member, path)?;
                }
                // The other extensions hold anchors, which are checked where they are used.
                if are_names || !(key.starts_with("x-") || FREE_FORM.contains(&key.as_str())) {
                    children.push((key.clone(), member));
                }
            }
        }
        _ => {}
    }
    for (step, child) in children {
        path.push(step);
        check_below(child, path)?;
        path.pop();
    }
    Ok(())
}

/// A key of ours that had no effect could cost a backup or a nightly task, and nothing would report that.
pub(crate) fn check(document: &Value) -> Result<()> {
    check_below(document, &mut Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_or_misplaced_key_is_named() {
        for (file, expected) in [
            ("volumes: {v: {x-balsa-backup: false, x-other: 1}}", ""),
            ("{x-defaults: {x-balsa-backup: 1}, services: {x-balsa: {labels: {x-balsa-a: 1}}}}", ""),
            ("volumes: {v: {x-basla-backups: false}}", "volumes.v.x-basla-backups: unknown key; write x-balsa-backup"),
            ("volumes: {v: {x_balsa_backup: false}}", "volumes.v.x_balsa_backup: unknown key; write x-balsa-backup"),
            ("services: {s: {x-balsa-backup: false}}", "services.s.x-balsa-backup: this key belongs in volumes.NAME"),
            ("volumes: {v: {x-balsa-shared: maybe}}", "volumes.v.x-balsa-shared: must be true or false"),
            (
                "services: {s: {deploy: {x-balsa-resolved: 1}}}",
                "services.s.deploy.x-balsa-resolved: unknown key; Balsa's",
            ),
        ] {
            let error =
                check(&serde_saphyr::from_str(file).unwrap()).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(error.starts_with(expected) && error.is_empty() == expected.is_empty(), "{file}: {error}");
        }
    }
}
