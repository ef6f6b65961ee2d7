//! Newer code reads objects through typed views: not by string paths, and not by searching their JSON as text.

use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The path and the code of each product file that is not in `.ci/older-files`, without tests.
fn newer_sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let older = fs::read_to_string(root.join(".ci/older-files")).unwrap();
    let older = BTreeSet::from_iter(older.lines());
    let (mut sources, mut pending) = (Vec::new(), vec!["crates".to_string()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(root.join(&directory)).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            let path = format!("{directory}/{name}");
            if ["tests", "tests.rs"].contains(&name.as_str()) || path == "crates/tools" || older.contains(path.as_str())
            {
                continue;
            }
            if entry.path().is_dir() {
                pending.push(path);
            } else if name.ends_with(".rs") {
                let text = fs::read_to_string(entry.path()).unwrap();
                sources.push((path, text.split("#[cfg(test)]\nmod tests {").next().unwrap().into()));
            }
        }
    }
    sources
}

/// A validator is exempt, because it reads input of any shape and names the path in its error.
fn counts(sources: &[(String, String)]) -> BTreeMap<&str, usize> {
    let signature = r"(pub\S* )?fn [^{]*&mut (objects::)?FieldErrors";
    let validator = Regex::new(&format!(r"(?ms)^{signature}.*?^\}}|^    {signature}.*?^    \}}")).unwrap();
    let string_path =
        Regex::new(r#"\.(at|text|items|remove_at|object|member)\(\s*"|\.(set|default_to)\(\s*"[^"]*","#).unwrap();
    // `Status::at` names the field of an error.
    let cause = Regex::new(r"Status::\w+\([^;.]*(\.name[^;.]*)?\)\s*\.at\(").unwrap();
    let mut counts = BTreeMap::new();
    for (path, code) in sources {
        let (name, code) = (path.split('/').nth(2).unwrap(), validator.replace_all(code, ""));
        *counts.entry(name).or_default() += string_path.find_iter(&cause.replace_all(&code, "")).count();
    }
    counts.retain(|_, count| *count > 0);
    counts
}

/// `UPDATE_EXPECT=1` records lower counts.
#[test]
fn the_count_of_each_crate_only_falls() {
    let (sources, file) = (newer_sources(), expect_test::expect_file!["string_paths.txt"]);
    let (counts, recorded) = (counts(&sources), file.data());
    let recorded = BTreeMap::from_iter(recorded.lines().filter_map(|line| line.split_once(' ')));
    for (name, count) in &counts {
        let allowed = recorded.get(name).map_or(0, |count| count.parse().unwrap());
        assert!(*count <= allowed, "{name} has {count} string paths, and had {allowed}; use `objects::views`");
    }
    file.assert_eq(&String::from_iter(counts.iter().map(|(name, count)| format!("{name} {count}\n"))));
}

#[test]
fn stored_json_is_not_searched_as_text() {
    let search = Regex::new(r"(memmem::[^;]*|from_utf8\w*\([^;)]*)\.json\b|\.json\s*\.windows\(").unwrap();
    assert!(search.is_match("memmem::find(&record.json, needle)"));
    for (path, code) in newer_sources() {
        assert!(!search.is_match(&code), "{path}: use `Record::view`");
    }
}
