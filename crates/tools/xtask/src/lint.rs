//! `cargo xtask lint`: runs clippy and fails on every warning in a file that `.ci/older-files` does not list.

use crate::setup::{self, Purpose};
use crate::{MINUTES, build_cache, cargo, root, target_dir};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Instant;

const OLDER_FILES: &str = ".ci/older-files";

pub(crate) fn run() -> Result<()> {
    let setup = setup::prepare_local(Purpose::Build)?;
    let listed = std::fs::read_to_string(root().join(OLDER_FILES)).with_context(|| format!("reading {OLDER_FILES}"))?;
    let older: BTreeSet<&str> = listed.lines().collect();
    if let Some(missing) = older.iter().find(|path| !root().join(path).exists()) {
        bail!("{OLDER_FILES} lists {missing}, which does not exist: update the entry if the file moved, or remove it");
    }
    eprintln!("== clippy ({MINUTES})");
    let mut command = cargo(&setup);
    command.args(["clippy", "--workspace", "--all-targets", "--locked", "--keep-going", "--message-format=json"]);
    // A lint that denies by default would stop the build in an exempt file.
    command.args(["--", "--cap-lints=warn"]);
    command.current_dir(root()).stderr(Stdio::inherit());
    let started = Instant::now();
    let output =
        build_cache::guarded(&target_dir().join("debug"), || command.output().context("running cargo clippy"))?;
    let findings = findings(&String::from_utf8_lossy(&output.stdout), &older);
    findings.iter().for_each(|finding| eprintln!("{finding}"));
    if !output.status.success() {
        bail!("cargo clippy failed ({}); if it is not installed, run `rustup component add clippy`", output.status);
    }
    if !findings.is_empty() {
        bail!("clippy reported {} warnings in files that {OLDER_FILES} does not list", findings.len());
    }
    eprintln!("== clippy: done in {} s", started.elapsed().as_secs());
    Ok(())
}

/// Returns the rendered errors, and the warnings whose primary span is in a file of ours that is not exempt.
fn findings(json_lines: &str, older: &BTreeSet<&str>) -> BTreeSet<String> {
    let is_checked = |span: &Value| {
        let file = span["file_name"].as_str().unwrap_or_default();
        // Generated code and dependencies have absolute paths.
        span["is_primary"] == true && !file.starts_with('/') && !older.contains(file)
    };
    let finding = |line: &str| {
        let message = serde_json::from_str::<Value>(line).ok()?.get_mut("message")?.take();
        let counts = message["level"] == "error" || message["spans"].as_array()?.iter().any(is_checked);
        counts.then(|| message["rendered"].as_str().unwrap_or_default().to_string())
    };
    json_lines.lines().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_warnings_in_new_files_and_errors_count() {
        let line = |level: &str, file: &str| {
            let spans = json!([{"file_name": file, "is_primary": true}]);
            json!({"message": {"level": level, "rendered": format!("{level} {file}"), "spans": spans}}).to_string()
        };
        let lines = [
            line("warning", "old.rs"),
            line("warning", "new.rs"),
            line("warning", "/out/generated.rs"),
            line("error", "old.rs"),
            json!({"reason": "build-finished"}).to_string(),
        ];
        let found = findings(&lines.join("\n"), &["old.rs"].into());
        assert_eq!(Vec::from_iter(found), ["error old.rs", "warning new.rs"]);
    }
}
