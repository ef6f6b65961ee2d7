//! The volumes that the worker fills in memory, and the limit on their size.
//!
//! The kernel charges such files to the worker that wrote them, so the pod's memory limit is applied here.

use super::published::File;
use crate::assigned::sources::Missing;
use nix::unistd::{SysconfVar, sysconf};
use objects::Value;
use objects::resources::Limits;
use objects::views::Pod;
use std::collections::BTreeMap;
use std::path::Path;

/// The volume types that can hold secrets, and so never touch a disk.
pub(crate) const SOURCES: [&str; 2] = ["secret", "projected"];

/// Each file in a tmpfs takes whole pages. Some arm64 kernels have pages of 16 or 64 KiB.
fn page_bytes() -> usize {
    let bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
    bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(64 << 10)
}

/// The bytes that a volume of this kind takes now.
fn used(volume: &Path) -> i64 {
    if !super::is_mounted(volume).unwrap_or(false) {
        return 0;
    }
    let bytes =
        nix::sys::statvfs::statvfs(volume).map(|stat| (stat.blocks() - stat.blocks_free()) * stat.fragment_size());
    i64::try_from(bytes.unwrap_or(0)).unwrap_or(i64::MAX)
}

/// The bytes in each of these volumes of a pod, by name. `dir` holds the pod's volumes.
fn sizes(pod: Pod, dir: &Path) -> BTreeMap<String, i64> {
    let volumes = pod.spec().volumes().iter();
    let in_memory = volumes.filter(|volume| SOURCES.iter().any(|source| volume.member(source).is_set()));
    in_memory.map(|volume| (volume.name().to_string(), used(&dir.join(volume.name())))).collect()
}

/// The bytes in all these volumes of a pod.
pub(crate) fn total(pod: &Value, dir: &Path) -> i64 {
    sizes(Pod::of(pod), dir).values().sum()
}

/// What the volumes of one pod may take together.
pub(super) struct Budget {
    limit: i64,
    page_bytes: usize,
    sizes: BTreeMap<String, i64>,
    total: i64,
}

impl Budget {
    pub(super) fn of(pod: &Value, dir: &Path, node_memory: i64) -> Budget {
        let sizes = sizes(Pod::of(pod), dir);
        let limit = Limits::of_pod(pod).memory_limit.or((node_memory > 0).then_some(node_memory));
        Budget { limit: limit.unwrap_or(i64::MAX), page_bytes: page_bytes(), total: sizes.values().sum(), sizes }
    }

    /// Counts `files` as the new contents of a volume. A volume that does not grow always fits.
    pub(super) fn spend(&mut self, volume: &str, files: &[File]) -> Result<(), Missing> {
        let size = files.iter().map(|file| file.bytes.len().next_multiple_of(self.page_bytes) as i64).sum::<i64>();
        let growth = size - self.sizes.get(volume).copied().unwrap_or(0);
        if growth > 0 && self.total + growth > self.limit {
            return Err(format!(
                "the pod's secret and projected volumes need more than its memory limit of {} bytes; raise \
                 resources.limits.memory, or mount fewer items",
                self.limit
            ));
        }
        self.total += growth;
        self.sizes.insert(volume.into(), size);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn files(n: usize) -> Vec<File> {
        vec![File { path: "f".into(), bytes: vec![0], mode: 0, owner: None }; n]
    }

    #[test]
    fn small_files_count_as_whole_pages_of_any_size() {
        let budget = |page_bytes| Budget { limit: 128 << 10, page_bytes, sizes: BTreeMap::new(), total: 0 };
        assert!(budget(4 << 10).spend("a", &files(3)).is_ok());
        assert!(budget(64 << 10).spend("a", &files(2)).is_ok());
        assert!(budget(64 << 10).spend("a", &files(3)).is_err());
    }

    #[test]
    fn volumes_in_memory_share_the_memory_limit_of_their_pod() {
        let limit = (4 * page_bytes()).to_string();
        let pod = json!({"spec": {"containers": [{"resources": {"limits": {"memory": limit}}}]}});
        let mut budget = Budget::of(&pod, Path::new("/nonexistent"), 1 << 30);
        let results = [("a", 3), ("b", 2), ("b", 1), ("a", 3), ("a", 1), ("b", 3)]
            .map(|(volume, n_pages)| budget.spend(volume, &files(n_pages)).is_ok());
        assert_eq!(results, [true, false, true, true, true, true]);
        assert!(budget.spend("c", &files(1)).unwrap_err().contains("resources.limits.memory"));
        let unlimited = json!({"spec": {"containers": [{}]}});
        assert!(Budget::of(&unlimited, Path::new("/nonexistent"), 4096).spend("a", &files(2)).is_err());
    }
}
