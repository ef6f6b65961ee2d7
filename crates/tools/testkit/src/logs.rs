//! Keeps the logs of a cluster's members after a test has failed.

use std::path::{Path, PathBuf};

/// A development cluster has its logs in `nodes/MEMBER`. Deeper directories hold data.
const DEPTH_MAX: usize = 3;
/// How many lines of each log are printed, for a reader who has only the output of the test.
const N_PRINTED: usize = 10;

/// If the current test is failing, copies the logs below `dir` to the directory that BALSA_TEST_LOGS names, and prints
/// their last lines. Call it from a destructor, before `dir` is removed.
pub fn keep_logs_on_failure(dir: &Path) {
    if !std::thread::panicking() {
        return;
    }
    for log in logs(dir, DEPTH_MAX) {
        let bytes = std::fs::read(&log).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        eprintln!("== the end of {}", log.display());
        for line in &lines[lines.len().saturating_sub(N_PRINTED)..] {
            eprintln!("{line:.300}");
        }
    }
    if let Some(kept) = std::env::var_os("BALSA_TEST_LOGS") {
        let kept = PathBuf::from(kept).join(dir.file_name().unwrap_or_default());
        copy_logs(dir, &kept);
        eprintln!("== the logs are kept in {}", kept.display());
    }
}

/// Copies the logs below `dir` to the same paths below `to`. A log that cannot be copied is reported and left out.
pub fn copy_logs(dir: &Path, to: &Path) {
    for log in logs(dir, DEPTH_MAX) {
        let copy = to.join(log.strip_prefix(dir).unwrap_or(&log));
        let copied = std::fs::create_dir_all(copy.parent().unwrap_or(to)).and_then(|()| std::fs::copy(&log, &copy));
        if let Err(error) = copied {
            eprintln!("cannot keep {}: {error}", log.display());
        }
    }
}

fn logs(dir: &Path, depth: usize) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        // RocksDB's write-ahead files in `raft` are also named *.log.
        if kind.is_dir() && depth > 1 && entry.file_name() != "raft" {
            found.extend(logs(&entry.path(), depth - 1));
        } else if kind.is_file() && entry.file_name().to_string_lossy().ends_with("log") {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}
