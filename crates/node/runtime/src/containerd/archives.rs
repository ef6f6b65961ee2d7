//! Imports a directory of image archives into containerd, for sites without a registry.

use super::daemon::{ctr, image_names};
use crate::Error;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Enough for several gigabytes on an SD card.
const IMPORT_MAX: Duration = Duration::from_secs(1_800);
const CTR_MAX: Duration = Duration::from_secs(60);
/// File name endings, and the program that decompresses each.
const FORMATS: [(&str, Option<&str>); 6] = [
    (".tar", None),
    (".tar.gz", Some("gzip")),
    (".tgz", Some("gzip")),
    (".tar.zst", Some("zstd")),
    (".tar.xz", Some("xz")),
    (".tar.bz2", Some("bzip2")),
];

/// An archive that was imported. It is skipped while it is unchanged and its images exist.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Imported {
    bytes: u64,
    modified: (i64, i64),
    images: Vec<String>,
}

/// The images in the output of `ctr images import`. containerd 2 prints abbreviated names, so they are found by their
/// digests in `listing`, which is from `ctr images list`.
fn imported_names(output: &str, listing: &str) -> Vec<String> {
    let printed: BTreeSet<&str> = output.split(|c: char| c.is_whitespace() || "()".contains(c)).collect();
    let of_line = |line: &str| {
        let mut columns = line.split_whitespace();
        let (name, digest) = (columns.next()?, columns.nth(1)?);
        (digest.contains(':') && printed.contains(digest) && !name.starts_with("sha256:")).then(|| name.to_string())
    };
    listing.lines().filter_map(of_line).collect()
}

/// For each of `images` that has a tag: its name, and its `REPOSITORY@DIGEST`. `listing` is from `ctr images list`.
fn digest_names<'a>(listing: &'a str, images: &[String]) -> Vec<(&'a str, String)> {
    let of_line = |line: &'a str| {
        let mut columns = line.split_whitespace();
        let (name, digest) = (columns.next()?, columns.nth(1)?);
        let (repository, _tag) = name.rsplit_once(':')?;
        if name.contains('@') || !images.iter().any(|image| image == name) {
            return None;
        }
        Some((name, format!("{repository}@{digest}")))
    };
    listing.lines().filter_map(of_line).collect()
}

async fn ctr_list(socket: &Path) -> Result<String, Error> {
    ctr(socket, &["images", "list"], CTR_MAX).await
}

/// A pull also names an image by its digest, which charts use to pin it. An import does not.
async fn add_digest_names(socket: &Path, images: &mut Vec<String>) -> Result<(), Error> {
    let listing = ctr_list(socket).await?;
    for (name, by_digest) in digest_names(&listing, images) {
        if !images.contains(&by_digest) {
            ctr(socket, &["images", "tag", "--force", name, &by_digest], CTR_MAX).await?;
            images.push(by_digest);
        }
    }
    Ok(())
}

async fn import(socket: &Path, file: &Path, decompressor: Option<&str>) -> Result<Vec<String>, Error> {
    let mut input = Stdio::from(std::fs::File::open(file).map_err(Error::io("opening", file))?);
    let mut _decompressing = None;
    if let Some(program) = decompressor {
        let spawned = Command::new(program).arg("-dc").stdin(input).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = spawned.map_err(|error| Error::Failed(format!("cannot run {program}: {error}; install it")))?;
        let output = child.stdout.take().and_then(|output| output.try_into().ok());
        input = output.ok_or_else(|| Error::Failed(format!("cannot read from {program}")))?;
        _decompressing = Some(child);
    }
    let mut ctr = Command::new("ctr");
    ctr.arg("--address").arg(socket).args(["--namespace", "k8s.io", "images", "import", "-"]);
    let output = tokio::time::timeout(IMPORT_MAX, ctr.stdin(input).kill_on_drop(true).output()).await;
    let output = output.map_err(|_| Error::Failed(format!("the import took longer than {IMPORT_MAX:?}")))?;
    let output = output.map_err(Error::io("starting", Path::new("ctr")))?;
    if !output.status.success() {
        return Err(Error::Failed(String::from_utf8_lossy(&output.stderr).trim().into()));
    }
    Ok(imported_names(&String::from_utf8_lossy(&output.stdout), &ctr_list(socket).await?))
}

/// Returns the names of all images of the archives. A file that fails is logged and does not affect the others.
/// `record` is the file in which the imports are remembered.
pub async fn import_all(socket: &Path, directory: &Path, record: &Path) -> BTreeSet<String> {
    let stored = std::fs::read(record).unwrap_or_default();
    let earlier: BTreeMap<String, Imported> = serde_json::from_slice(&stored).unwrap_or_default();
    let unchanged = |error: &dyn std::fmt::Display| {
        tracing::error!(directory = %directory.display(), %error, "cannot import the image archives");
        earlier.values().flat_map(|one| one.images.clone()).collect()
    };
    let mut files: Vec<_> = match std::fs::read_dir(directory).and_then(Iterator::collect) {
        Ok(files) => files,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return unchanged(&error),
    };
    if files.is_empty() {
        return BTreeSet::new();
    }
    files.sort_by_key(std::fs::DirEntry::file_name);
    let present = match image_names(socket).await {
        Ok(present) => present,
        Err(error) => return unchanged(&error),
    };
    let mut current = BTreeMap::new();
    for file in files {
        let (path, name) = (file.path(), file.file_name().to_string_lossy().into_owned());
        let format = FORMATS.iter().find(|(ending, _)| name.ends_with(ending));
        let (Some((_, decompressor)), Ok(metadata)) = (format, path.metadata()) else {
            tracing::warn!(file = %path.display(), "ignoring a file that is not a readable image archive");
            continue;
        };
        let (bytes, modified) = (metadata.len(), (metadata.mtime(), metadata.mtime_nsec()));
        let mut images = earlier.get(&name).map(|one| one.images.clone()).unwrap_or_default();
        // With containerd 2, a worker of feature level 6 recorded no images for an archive whose images were present.
        let is_unchanged = earlier
            .get(&name)
            .is_some_and(|one| (one.bytes, one.modified) == (bytes, modified) && !one.images.is_empty());
        let n_recorded = images.len();
        images.retain(|image| present.contains(image));
        if !is_unchanged || images.len() < n_recorded {
            match import(socket, &path, *decompressor).await {
                Ok(imported) => {
                    tracing::info!(file = %path.display(), images = imported.join(" "), "imported an image archive");
                    if !is_unchanged {
                        // The former content of a tag can be collected.
                        images.retain(|image| !image.contains('@'));
                    }
                    images = BTreeSet::from_iter(images.into_iter().chain(imported)).into_iter().collect();
                }
                Err(error) => {
                    tracing::error!(file = %path.display(), %error, "cannot import an image archive");
                    // Its earlier images stay pinned, and the import is repeated at the next start.
                    current.extend(earlier.get(&name).map(|one| (name.clone(), one.clone())));
                    continue;
                }
            }
        }
        if images.iter().all(|image| !image.contains('@')) || !is_unchanged || images.len() < n_recorded {
            let named = add_digest_names(socket, &mut images).await;
            named.unwrap_or_else(
                |error| tracing::error!(file = %path.display(), %error, "cannot name images by digest"),
            );
        }
        current.insert(name, Imported { bytes, modified, images });
    }
    if let Err(error) = crate::files::replace_durably(record, serde_json::to_vec(&current).unwrap_or_default()) {
        tracing::warn!(file = %record.display(), %error, "cannot record the imported archives");
    }
    current.into_values().flat_map(|one| one.images).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_imported_image_is_found_in_the_output_of_each_version() {
        let listing = "REF TYPE DIGEST SIZE\nr/shop-web:1 index sha256:aa 1 MiB\nr/other:1 index sha256:bb 1 MiB\n\
            sha256:cc index sha256:aa 1 MiB";
        for output in ["unpacking r/shop-web:1 (sha256:aa)...done", "r/shop web:1 \tsaved\nindex sha256:aa\nImporting"]
        {
            assert_eq!(imported_names(output, listing), ["r/shop-web:1"]);
        }
    }

    #[tokio::test]
    async fn images_stay_pinned_when_containerd_cannot_be_asked() {
        let directory = tempfile::tempdir().unwrap();
        let (record, stored) =
            (directory.path().join("record"), r#"{"a.tar":{"bytes":0,"modified":[0,0],"images":["a:1"]}}"#);
        std::fs::write(&record, stored).unwrap();
        let pinned = import_all(&directory.path().join("no socket"), directory.path(), &record).await;
        assert_eq!((pinned, std::fs::read_to_string(record).unwrap().as_str()), (["a:1".into()].into(), stored));
    }

    #[test]
    fn an_archived_image_is_also_named_by_its_digest() {
        let listing = "REF TYPE DIGEST SIZE\nr:5000/a:1 index sha256:aa 1 MiB\nr/other:1 index sha256:bb 1 MiB\nr/b@sha256:cc index sha256:cc";
        let names = digest_names(listing, &["r:5000/a:1".into(), "r/b@sha256:cc".into()]);
        assert_eq!(names, [("r:5000/a:1", "r:5000/a@sha256:aa".to_string())]);
    }
}
