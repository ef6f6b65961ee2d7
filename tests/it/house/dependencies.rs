//! A crate lists only the dependencies that its code names.

use std::fs;
use std::path::Path;

/// The code that `build.rs` generates from `.proto` files names these.
const IN_GENERATED_CODE: [&str; 2] = ["prost", "tonic-prost"];

fn code_below(directory: &Path) -> String {
    let mut code = String::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            code += &code_below(&path);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            code += &fs::read_to_string(path).unwrap();
        }
    }
    code
}

fn unused<'a>(manifest: &'a str, code: &str) -> Vec<&'a str> {
    let tables = manifest.split("\n[").filter_map(|table| table.split_once("dependencies]\n"));
    let entries = tables.flat_map(|(_, entries)| entries.lines()).filter(|line| line.contains("workspace = true"));
    let names = entries.filter_map(|line| line.split(['.', ' ']).next());
    let is_named = |name: &str| {
        let library = if name == "md-5" { "md5".into() } else { name.replace('-', "_") };
        code.contains(&format!("{library}::"))
    };
    names.filter(|name| !is_named(name) && !IN_GENERATED_CODE.contains(name)).collect()
}

#[test]
fn every_dependency_is_used() {
    let manifest = "[package]\n\n[dependencies]\na-b.workspace = true\n\n[dev-dependencies]\nc.workspace = true\n";
    assert_eq!(unused(manifest, "use a_b::D;"), ["c"]);

    let mut found = Vec::new();
    for directory in super::directories().into_values().chain(["tests".into()]) {
        let path = super::root().join(&directory);
        let manifest = fs::read_to_string(path.join("Cargo.toml")).unwrap();
        found.extend(unused(&manifest, &code_below(&path)).iter().map(|name| format!("{directory}: {name}")));
    }
    assert!(found.is_empty(), "remove these dependencies: {found:#?}");
}
