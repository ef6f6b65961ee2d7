//! How the binary is linked, and the commit that it reports.

/// `BALSA_GIT_DIR` names the repository if the source is a copy without one.
fn rev_parse(arguments: &[&str]) -> Option<String> {
    let repository = std::env::var_os("BALSA_GIT_DIR").unwrap_or_else(|| "../../../.git".into());
    let mut git = std::process::Command::new("git");
    let output = git.arg("--git-dir").arg(repository).arg("rev-parse").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
}

fn main() {
    println!("cargo::rustc-env=BALSA_COMMIT={}", rev_parse(&["--short=10", "HEAD"]).as_deref().unwrap_or("unknown"));
    println!("cargo::rerun-if-env-changed=BALSA_GIT_DIR");
    // The reference log changes with every commit and checkout.
    if let Some(log) = rev_parse(&["--git-path", "logs/HEAD"]).filter(|log| std::path::Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    // What runs once at the start (RocksDB's static initializers are all over its 6 MB) and what hardly
    // ever runs go into pages of their own. Otherwise these bring nearly all of the program into memory,
    // also of a worker, which never calls RocksDB. GNU ld does so anyway; the linker of Rust is told.
    println!("cargo::rustc-link-arg-bins=-Wl,-z,keep-text-section-prefix");
    println!("cargo::rerun-if-changed=build.rs");
    // A shared RocksDB is loaded from the directory that it was linked from, or from the copy that xtask makes.
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_STATIC");
    if let (Ok(directory), None) = (std::env::var("ROCKSDB_LIB_DIR"), std::env::var_os("ROCKSDB_STATIC")) {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}:$ORIGIN/../libraries");
    }
}
