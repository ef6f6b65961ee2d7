//! Every key of the Compose specification changes the objects, or has a line in the report, as the reference states.

use super::*;
use std::collections::BTreeMap;

const REFERENCE: &str = include_str!("../../../../../docs/reference/compose.md");
/// Their keys are names that the user chooses.
const NAMED: [&str; 7] =
    ["services", "volumes", "networks", "secrets", "configs", "services.depends_on", "services.networks"];

/// Whether each key is applied. A row is `| KEYS | Applied or Reported | ... |`. A key of a service has no prefix there.
fn documented() -> BTreeMap<String, bool> {
    let (mut all, mut prefix) = (BTreeMap::new(), "");
    for line in REFERENCE.lines() {
        if line.starts_with('#') {
            prefix = if line.contains("Top-level") { "" } else { "services." };
        }
        if let [_, keys, effect @ ("Applied" | "Reported"), ..] = Vec::from_iter(line.split('|').map(str::trim))[..] {
            all.extend(keys.split('`').skip(1).step_by(2).map(|key| (format!("{prefix}{key}"), effect == "Applied")));
        }
    }
    all
}

/// The JSON pointers of each key. The keys below one that has no documented parts are left out.
fn places(
    value: &Value,
    (key, pointer): (&str, &str),
    known: &BTreeMap<String, bool>,
    found: &mut BTreeMap<String, Vec<String>>,
) {
    let children: Vec<(String, &Value)> = match value {
        Value::Array(items) => items.iter().enumerate().map(|(i, item)| (format!("{pointer}/{i}"), item)).collect(),
        Value::Object(all) if NAMED.contains(&key) => {
            all.iter().map(|(name, one)| (format!("{pointer}/{name}"), one)).collect()
        }
        _ => vec![(pointer.into(), value)],
    };
    for (pointer, child) in children {
        for (name, inner) in child.as_object().into_iter().flatten() {
            let (key, pointer) =
                (format!("{key}.{name}").trim_start_matches('.').to_string(), format!("{pointer}/{name}"));
            if known.keys().any(|other| other.starts_with(&format!("{key}."))) {
                places(inner, (&key, &pointer), known, found);
            } else {
                found.entry(key).or_default().push(pointer);
            }
        }
    }
}

#[test]
fn every_key_is_applied_or_reported() {
    let dir = tempfile::tempdir().unwrap();
    let other = "services: {other: {image: 'i$A', env_file: a.env}}";
    write(dir.path(), &[("a.env", "A='1'"), (".env", "B=2"), ("sub/a.env", "C=3"), ("other.yaml", other)]);
    let result = |file: &Value| {
        write(dir.path(), &[("compose.yaml", &file.to_string())]);
        translated(dir.path(), &Inventory::default())
            .ok()
            .map(|report| (objects_of(&report), report.copy_commands.clone(), report.text()))
    };
    let (file, known, mut found): (Value, _, _) =
        (serde_saphyr::from_str(include_str!("keys.yaml")).unwrap(), documented(), BTreeMap::new());
    places(&file, ("", ""), &known, &mut found);
    let unmatched = &BTreeSet::from_iter(found.keys()) ^ &known.keys().collect();
    assert!(unmatched.is_empty(), "only in the reference or in keys.yaml: {unmatched:?}");
    let (objects, commands, text) = result(&file).unwrap();
    found.retain(|key, pointers| {
        !pointers.iter().any(|pointer| {
            let (mut without, (parent, name)) = (file.clone(), pointer.rsplit_once('/').unwrap());
            without.pointer_mut(parent).unwrap().remove_at(name);
            match result(&without) {
                Some((_, _, other)) if !known[key] => other.matches(name).count() < text.matches(name).count(),
                other => known[key] && other.is_none_or(|other| other.0 != objects || other.1 != commands),
            }
        })
    });
    assert!(found.is_empty(), "{:?} do not have the documented effect\n{text}", found.keys());
}
