//! Newer code reads objects through typed views: not by string paths, and not by searching their JSON as text.

use super::sources::{Source, product_sources};
use expect_test::{ExpectFile, expect_file};
use regex::Regex;
use std::collections::BTreeMap;

fn sources(are_older: bool) -> Vec<Source> {
    product_sources().into_iter().filter(|source| source.is_older == are_older).collect()
}

/// A validator is exempt, because it reads input of any shape and names the path in its error.
fn counts(sources: &[Source]) -> BTreeMap<&str, usize> {
    let signature = r"(pub\S* )?fn [^{]*&mut (objects::)?FieldErrors";
    let validator = Regex::new(&format!(r"(?ms)^{signature}.*?^\}}|^    {signature}.*?^    \}}")).unwrap();
    let string_path =
        Regex::new(r#"\.(at|text|items|remove_at|object|member)\(\s*"|\.(set|default_to)\(\s*"[^"]*","#).unwrap();
    // `Status::at` names the field of an error.
    let cause = Regex::new(r"Status::\w+\([^;.]*(\.name[^;.]*)?\)\s*\.at\(").unwrap();
    let mut counts = BTreeMap::new();
    for Source { path, code, .. } in sources {
        let (name, code) = (path.split('/').nth(2).unwrap(), validator.replace_all(code, ""));
        *counts.entry(name).or_default() += string_path.find_iter(&cause.replace_all(&code, "")).count();
    }
    counts.retain(|_, count| *count > 0);
    counts
}

/// `UPDATE_EXPECT=1` records lower counts.
fn check_counts(sources: &[Source], file: ExpectFile) {
    let (counts, recorded) = (counts(sources), file.data());
    let recorded = BTreeMap::from_iter(recorded.lines().filter_map(|line| line.split_once(' ')));
    for (name, count) in &counts {
        let allowed = recorded.get(name).map_or(0, |count| count.parse().unwrap());
        assert!(*count <= allowed, "{name} has {count} string paths, and had {allowed}; use `objects::views`");
    }
    file.assert_eq(&String::from_iter(counts.iter().map(|(name, count)| format!("{name} {count}\n"))));
}

#[test]
fn the_count_of_each_crate_only_falls() {
    check_counts(&sources(false), expect_file!["string_paths.txt"]);
}

#[test]
fn the_count_in_older_files_only_falls() {
    check_counts(&sources(true), expect_file!["older_string_paths.txt"]);
}

#[test]
fn stored_json_is_not_searched_as_text() {
    let search = Regex::new(r"(memmem::[^;]*|from_utf8\w*\([^;)]*)\.json\b|\.json\s*\.windows\(").unwrap();
    assert!(search.is_match("memmem::find(&record.json, needle)"));
    for Source { path, code, .. } in sources(false) {
        assert!(!search.is_match(&code), "{path}: use `Record::view`");
    }
}
