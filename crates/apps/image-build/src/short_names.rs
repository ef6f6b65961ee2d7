//! Makes podman and buildah look for `FROM nginx` on Docker Hub, as Docker does. Debian configures no such registry.

use std::path::{Path, PathBuf};

pub(crate) const VARIABLE: &str = "CONTAINERS_REGISTRIES_CONF";
const SEARCH: &str = "unqualified-search-registries";

/// The file that the builder would read.
fn effective_file() -> PathBuf {
    let own = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/containers/registries.conf"));
    let named = std::env::var_os(VARIABLE).or(std::env::var_os("REGISTRIES_CONFIG_PATH")).map(PathBuf::from);
    named.or(own.filter(|file| file.exists())).unwrap_or("/etc/containers/registries.conf".into())
}

/// `None` if the settings already name the registries to search, or have the first format, which cannot be mixed.
fn with_docker_hub(settings: &str) -> Option<String> {
    let is_chosen =
        settings.lines().map(str::trim_start).any(|line| line.starts_with(SEARCH) || line.starts_with("[registries."));
    if is_chosen { None } else { Some(format!("{SEARCH} = [\"docker.io\"]\n{settings}")) }
}

/// The settings to use in place of the effective file. The builder still reads the directories `registries.conf.d`.
pub(crate) fn settings() -> Option<String> {
    match std::fs::read_to_string(effective_file()) {
        Ok(text) => with_docker_hub(&text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => with_docker_hub(""),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_search_list_stays() {
        let mirrored = with_docker_hub("# unqualified-search-registries = []\n[[registry]]\n").unwrap();
        assert!(
            mirrored.starts_with("unqualified-search-registries = [\"docker.io\"]\n#") && mirrored.ends_with("]]\n")
        );
        assert_eq!(["unqualified-search-registries = []", "[registries.search]"].map(with_docker_hub), [None, None]);
    }
}
