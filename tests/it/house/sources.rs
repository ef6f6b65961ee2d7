//! The source files of the product, without tools and tests.

use std::collections::BTreeSet;
use std::fs;

pub(super) struct Source {
    pub(super) path: String,
    pub(super) code: String,
    /// `.ci/older-files` lists it.
    pub(super) is_older: bool,
}

pub(super) fn product_sources() -> Vec<Source> {
    let root = super::root();
    let older = fs::read_to_string(root.join(".ci/older-files")).unwrap();
    let older = BTreeSet::from_iter(older.lines());
    let (mut sources, mut pending) = (Vec::new(), vec!["crates".to_string()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(root.join(&directory)).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            let path = format!("{directory}/{name}");
            if ["tests", "tests.rs"].contains(&name.as_str()) || path == "crates/tools" {
                continue;
            }
            if entry.path().is_dir() {
                pending.push(path);
            } else if name.ends_with(".rs") {
                let text = fs::read_to_string(entry.path()).unwrap();
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().into();
                sources.push(Source { is_older: older.contains(path.as_str()), path, code });
            }
        }
    }
    sources
}
