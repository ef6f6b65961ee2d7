//! Builds images with docker, podman or buildah, and pushes them to the built-in registry.
//!
//! The `builder` writes each image to an archive, so it needs no credentials of the cluster. `saved` reads the archive,
//! `package` turns its layers into blobs with a manifest, and `remote` sends those that the registry lacks.

mod builder;
mod cache_keys;
mod dockerfile;
mod files;
mod package;
mod remote;
mod saved;
mod settings;
mod short_names;

pub use builder::{Builder, Recipe};
pub use files::image_of_directory;
pub use package::{Package, Packer};
pub use remote::{Denied, NoRoom, Remote};
pub use saved::Saved;
pub use settings::Settings;

/// Images can be large, and `/tmp` is often in memory.
fn scratch_directory() -> std::path::PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), Into::into)
}

/// The architecture in a platform such as `linux/arm64/v8`.
pub fn architecture(platform: &str) -> &str {
    match platform.split('/').nth(1).unwrap_or(platform) {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
