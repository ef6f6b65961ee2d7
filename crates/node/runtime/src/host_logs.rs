//! The logs of pods at the paths where log agents expect them: `pods/` and `containers/` in /var/log.
//!
//! An agent mounts only that directory, so the files are stored there. The pod's entry in the worker's own log
//! directory is a symbolic link to them.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

/// The longest file name, less the extension.
const STEM_BYTES_MAX: usize = 251;

/// The pod that a log belongs to.
#[derive(Clone, Copy)]
pub struct Pod<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

/// Creates a pod's directory under `host`, and the link `own` to it. A pod that already has logs keeps their place.
pub fn create(host: &Path, pod: Pod, own: &Path) -> io::Result<()> {
    if own.is_dir() {
        return Ok(());
    }
    let dir = host.join("pods").join(format!("{}_{}_{}", pod.namespace, pod.name, pod.uid));
    // Its target was removed or replaced. If that cannot be created again, the logs go on in `own`.
    if own.is_symlink() {
        std::fs::remove_file(own)?;
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&dir)?;
    std::fs::create_dir_all(own.parent().unwrap_or(own))?;
    symlink(dir, own)
}

/// The directory that `create` made for an entry of the worker's log directory. Any other link leads to somebody's data.
fn target_of(own: &Path) -> Option<PathBuf> {
    let (dir, uid) = (std::fs::read_link(own).ok()?, own.file_name()?.to_str()?);
    let parts: Vec<&str> = dir.file_name()?.to_str()?.split('_').collect();
    (parts.len() == 3 && parts[2] == uid && dir.parent()?.ends_with("pods")).then_some(dir)
}

/// Removes a pod's entry in the worker's log directory, and the files that it stands for.
pub fn remove(own: &Path) -> io::Result<()> {
    if let Some(dir) = target_of(own) {
        crate::tree::remove_if_present(&dir)?;
    }
    crate::tree::remove(own)
}

/// The name of a container's link. Agents parse the pod and the container from it.
pub fn link_name(pod: Pod, container: &str, id: &str) -> String {
    format!("{:.STEM_BYTES_MAX$}.log", format!("{}_{}_{container}-{id}", pod.name, pod.namespace))
}

/// Creates the `wanted` links in `containers/`, and removes other links into `pods/` whose log no longer exists.
pub fn link(host: &Path, mut wanted: BTreeMap<String, PathBuf>) -> io::Result<()> {
    let dir = host.join("containers");
    std::fs::create_dir_all(&dir)?;
    for entry in std::fs::read_dir(&dir)? {
        let entry = entry?;
        let is_wanted = wanted.remove(&*entry.file_name().to_string_lossy()).is_some();
        let is_of_pod = || std::fs::read_link(entry.path()).is_ok_and(|log| log.starts_with(host.join("pods")));
        if !is_wanted && is_of_pod() && entry.path().try_exists().is_ok_and(|exists| !exists) {
            // Another worker of a development cluster can be faster.
            std::fs::remove_file(entry.path()).ok();
        }
    }
    wanted.into_iter().try_for_each(|(name, log)| symlink(log, dir.join(name)))
}

/// Removes all that the entries of a worker's log directory stand for.
pub fn remove_all(logs: &Path) -> io::Result<()> {
    let mut host = None;
    for entry in std::fs::read_dir(logs).into_iter().flatten() {
        let own = entry?.path();
        let Some(dir) = target_of(&own) else { continue };
        host = dir.ancestors().nth(2).map(Path::to_path_buf);
        remove(&own)?;
    }
    host.map_or(Ok(()), |host| link(&host, BTreeMap::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_appear_at_the_kubelets_paths_and_leave_with_their_pod() {
        let temporary = tempfile::tempdir().unwrap();
        let (host, logs) = (temporary.path().join("log"), temporary.path().join("logs"));
        let pod = Pod { namespace: "shop", name: "web", uid: "u1" };
        create(&host, pod, &logs.join("u1")).unwrap();
        crate::tree::remove(&host).unwrap();
        create(&host, pod, &logs.join("u1")).unwrap();
        std::fs::write(logs.join("u1/0.log"), "line").unwrap();
        link(&host, [(link_name(pod, "main", "c1"), host.join("pods/shop_web_u1/0.log"))].into()).unwrap();
        assert_eq!(std::fs::read_to_string(host.join("containers/web_shop_main-c1.log")).unwrap(), "line");
        remove_all(&logs).unwrap();
        for dir in [host.join("pods"), host.join("containers"), logs] {
            assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
        }
    }

    #[test]
    fn links_that_balsa_did_not_make_lead_to_no_deletion() {
        let temporary = tempfile::tempdir().unwrap();
        let (host, logs) = (temporary.path().join("log"), temporary.path().join("logs"));
        create(&host, Pod { namespace: "shop", name: "web", uid: "u1" }, &logs.join("u1")).unwrap();
        std::fs::create_dir(host.join("containers")).unwrap();
        symlink("/unmounted/0.log", host.join("containers/other.log")).unwrap();
        let others = [("u2", host.join("pods/shop_web_u3")), ("u4", host.join("archive/shop_web_u4"))];
        for (uid, dir) in &others {
            std::fs::create_dir_all(dir).unwrap();
            symlink(dir, logs.join(uid)).unwrap();
        }
        remove_all(&logs).unwrap();
        remove(&logs.join("u2")).unwrap();
        assert!(others.iter().all(|(_, dir)| dir.exists()) && host.join("containers/other.log").is_symlink());
    }
}
