//! What tests of several crates share: saying that they are skipped, so that a skip is never silent.

pub mod dev;
mod driver;
mod eventually;
pub mod faults;
mod logs;
pub mod s3;
mod shown;

pub use driver::{balsa, holds_within, output, poll, run};
pub use eventually::{Observation, assert_contains, assert_empty, eventually};
pub use logs::{copy_logs, keep_logs_on_failure};
pub use shown::missing_line;
use std::io::Write;
use std::path::PathBuf;

/// The `balsa` binary under test: BALSA_BINARY, or else the one in the same build as the running test.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("BALSA_BINARY") {
        return path.into();
    }
    // A test binary is PROFILE/deps/NAME.
    let test = std::env::current_exe().expect("the test has a path");
    test.parent().expect("the test is in a directory").with_file_name("balsa")
}

/// Says that a test does not run here, and why. `cargo xtask test` names a file in BALSA_SKIPS, lists
/// what is in it at the end, and with `--no-skips` fails on any.
pub fn skip(test: &str, why: &str) {
    eprintln!("skipped: {test} ({why})");
    let Some(path) = std::env::var_os("BALSA_SKIPS") else { return };
    let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
    let mut file = file.expect("the file of skips can be written");
    writeln!(file, "{test}: {why}").expect("the file of skips can be written");
}

/// Whether the tests that start clusters or daemons are to run; says so when not.
pub fn wanted(test: &str) -> bool {
    let wanted = std::env::var_os("RUN_SLOW_TESTS").is_some();
    if !wanted {
        skip(test, "set RUN_SLOW_TESTS=1");
    }
    wanted
}

/// Whether this is a soak run (`BALSA_SOAK=1`), in which tests use their full counts and durations.
pub fn is_soak() -> bool {
    std::env::var_os("BALSA_SOAK").is_some_and(|value| value == "1")
}

/// The seed of a test that draws its cases: `BALSA_SEED`, or else a fixed one, so that every run of a tier is the same.
/// `cargo xtask soak` sets a new one. This function prints it.
pub fn seed() -> u64 {
    const FIXED: u64 = 1_798_923_583;
    let seed = std::env::var("BALSA_SEED").map_or(FIXED, |text| text.parse().expect("BALSA_SEED is a number"));
    println!("BALSA_SEED={seed}");
    seed
}

/// Returns `soak` in a soak run and `short` otherwise.
pub fn repetitions<T>(short: T, soak: T) -> T {
    if is_soak() { soak } else { short }
}

/// Writes the build context of an image that serves `page` on port 8080.
pub fn write_site(directory: &std::path::Path, page: &str) -> std::io::Result<()> {
    const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /
EXPOSE 8080
CMD ["/busybox", "sh", "-c", "trap exit TERM; echo started; /busybox httpd -f -p 8080 -h /www & wait"]
COPY index.html /www/
"#;
    if !directory.join("busybox").exists() {
        std::fs::create_dir_all(directory)?;
        std::fs::copy("/bin/busybox", directory.join("busybox"))?;
    }
    std::fs::write(directory.join("Dockerfile"), DOCKERFILE)?;
    std::fs::write(directory.join("index.html"), page)
}

/// The environment with which `balsa deploy` uses buildah, and buildah keeps its images in `directory`.
pub fn builder_environment(directory: &std::path::Path) -> std::io::Result<[(&'static str, String); 3]> {
    let (root, config) = (directory.display(), directory.join("storage.conf"));
    std::fs::write(
        &config,
        format!("[storage]\ndriver = 'vfs'\ngraphroot = '{root}/images'\nrunroot = '{root}/images/run'\n"),
    )?;
    Ok([
        ("BALSA_BUILDER", "buildah".into()),
        ("BUILDAH_ISOLATION", "chroot".into()),
        ("CONTAINERS_STORAGE_CONF", config.display().to_string()),
    ])
}
