//! Makes podman and buildah look for `FROM nginx` on Docker Hub, as Docker does. Debian configures no such registry.
//! RHEL and Fedora configure several, and would prompt for one.

use std::path::{Path, PathBuf};

pub(crate) const VARIABLE: &str = "CONTAINERS_REGISTRIES_CONF";
const SEARCH: &str = "unqualified-search-registries";

/// The file that the builder would read.
fn effective_file() -> PathBuf {
    let own = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/containers/registries.conf"));
    let named = std::env::var_os(VARIABLE).or(std::env::var_os("REGISTRIES_CONFIG_PATH")).map(PathBuf::from);
    named.or(own.filter(|file| file.exists())).unwrap_or("/etc/containers/registries.conf".into())
}

/// `None` if the settings choose one registry without a prompt, or have the first format, which cannot be mixed.
///
/// With several registries and the mode `enforcing`, a build fails without a terminal. A milder mode would take the image
/// from whichever registry has the name first, so only Docker Hub is searched, provided that the list has it.
fn with_docker_hub(settings: &str) -> Option<String> {
    let line = |start: &str| settings.lines().map(str::trim_start).find(|line| line.starts_with(start));
    if line("[registries.").is_some() {
        return None;
    }
    let only_hub = format!("{SEARCH} = [\"docker.io\"]");
    let Some(first_line) = line(SEARCH) else { return Some(format!("{only_hub}\n{settings}")) };
    let (before, rest) = settings.split_at(settings.substr_range(first_line)?.start);
    let (list, after) = rest.split_once(']')?;
    let is_enforcing = line("short-name-mode").is_some_and(|mode| mode.contains("enforcing"));
    let has_hub = list.split(['"', '\'']).any(|name| name == "docker.io");
    (is_enforcing && has_hub).then(|| format!("{before}{only_hub}{after}"))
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

    #[test]
    fn a_list_that_would_cause_a_prompt_is_reduced_to_docker_hub() {
        let settings = |list: &str, mode: &str| format!("# a\n{SEARCH} = [{list}]\nshort-name-mode = \"{mode}\"\n");
        let of_rhel = "\"registry.access.redhat.com\",\n  \"docker.io\"";
        assert_eq!(with_docker_hub(&settings(of_rhel, "enforcing")), Some(settings("\"docker.io\"", "enforcing")));
        assert_eq!(with_docker_hub(&settings(of_rhel, "permissive")), None);
        assert_eq!(with_docker_hub(&settings("\"a.example\", \"b.example\"", "enforcing")), None);
    }
}
