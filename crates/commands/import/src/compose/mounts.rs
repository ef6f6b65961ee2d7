//! The volumes, secrets and configs of a Compose service.

use super::Project;
use super::fields::{Fields, label, scalar};
use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::{Map, Value, ValueExt, json};
use sha2::{Digest, Sha256};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// What fits into a Secret, with room for its keys.
const COPIED_BYTES_MAX: u64 = 900 << 10;
const COPIED_ENTRIES_MAX: usize = 200;
const CLAIM_SIZE: &str = "1Gi";

/// What the mounts of one service add.
#[derive(Default)]
pub(super) struct Mounts {
    pub(super) volumes: Vec<Value>,
    pub(super) mounts: Vec<Value>,
    /// Claims and Secrets.
    pub(super) objects: Vec<Value>,
    pub(super) data_not_copied: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) unsupported: Vec<String>,
}

struct Copied {
    /// Relative to the mount.
    path: String,
    content: Vec<u8>,
    is_executable: bool,
}

fn copied(file: &Path, path: &str) -> Option<Copied> {
    let metadata = file.metadata().ok().filter(|metadata| metadata.is_file() && metadata.len() <= COPIED_BYTES_MAX)?;
    Some(Copied {
        path: path.into(),
        content: std::fs::read(file).ok()?,
        is_executable: metadata.permissions().mode() & 0o100 != 0,
    })
}

/// `None` for a directory that is missing, empty or too large for a Secret.
fn small_directory(root: &Path) -> Option<Vec<Copied>> {
    let (mut pending, mut files, mut n_entries, mut n_bytes) = (vec![root.to_path_buf()], Vec::new(), 0, 0);
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory).ok()? {
            let path = entry.ok()?.path();
            n_entries += 1;
            if path.is_dir() {
                pending.push(path);
            } else if !path.ends_with(".gitkeep") {
                let file = copied(&path, path.strip_prefix(root).ok()?.to_str()?)?;
                n_bytes += file.content.len() as u64;
                files.push(file);
            }
            if n_entries > COPIED_ENTRIES_MAX || n_bytes > COPIED_BYTES_MAX {
                return None;
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    (!files.is_empty()).then_some(files)
}

/// Docker creates a directory for a missing source, which is rarely meant for a name such as `site.conf`.
fn names_a_file(source: &str, target: &str) -> bool {
    let (source, target) = (Path::new(source), Path::new(target));
    source.file_name() == target.file_name() && source.extension().is_some_and(|end| end != "d")
}

/// A digest separates the paths that a label cannot tell apart.
fn claim_of_directory(source: &str) -> String {
    let path = source.trim_start_matches("./").trim_end_matches('/');
    let name = label(&format!("bind-{path}"));
    if name == format!("bind-{path}") {
        return name;
    }
    let digest: String = Sha256::digest(path).iter().take(3).map(|byte| format!("{byte:02x}")).collect();
    format!("{name}-{digest}")
}

impl Mounts {
    /// Returns the mount, for further settings.
    fn add(&mut self, mut volume: Value, target: &str, is_read_only: bool) -> &mut Value {
        let earlier = self.volumes.iter().find(|one| {
            one.get("persistentVolumeClaim").is_some_and(|claim| Some(claim) == volume.get("persistentVolumeClaim"))
        });
        let name = earlier.map_or_else(|| format!("volume-{}", self.volumes.len()), |one| one.text("name").into());
        if earlier.is_none() {
            volume.set("name", name.as_str());
            self.volumes.push(volume);
        }
        self.mounts.push_mut(json!({"name": name, "mountPath": target, "readOnly": is_read_only}))
    }

    fn add_claim(&mut self, name: &str, target: &str, is_read_only: bool) -> &mut Value {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}});
        self.objects.push(
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}),
        );
        self.add(json!({"persistentVolumeClaim": {"claimName": name}}), target, is_read_only)
    }

    /// Files can hold credentials, so they all go into a Secret.
    fn add_files(&mut self, service: &str, files: &[Copied], target: &str) -> &mut Value {
        let (name, mut data, mut items) = (format!("{service}-files-{}", self.volumes.len()), Map::new(), Vec::new());
        for (i, file) in files.iter().enumerate() {
            data.insert(format!("file-{i}"), BASE64_STANDARD.encode(&file.content).into());
            items.push(json!({"key": format!("file-{i}"), "path": file.path, "mode": if file.is_executable { 0o555 } else { 0o444 }}));
        }
        self.objects.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}));
        self.add(json!({"secret": {"secretName": name, "items": items}}), target, true)
    }

    fn add_file(&mut self, service: &str, file: Copied, target: &str) {
        self.add_files(service, &[Copied { path: "file".into(), ..file }], target).set("subPath", "file");
    }

    fn bind(
        &mut self,
        project: &Project,
        service: &str,
        (source, target): (&str, &str),
        is_read_only: bool,
    ) -> Result<()> {
        if source.ends_with("docker.sock") {
            bail!("volumes: it mounts the Docker socket, and workers have no Docker daemon");
        }
        // `docker compose config` makes every path absolute.
        let source = &match Path::new(source).strip_prefix(&project.directory) {
            Ok(rest) if project.directory.parent().is_some() => format!("./{}", rest.display()),
            _ => source.to_string(),
        };
        if source.starts_with('/') {
            self.data_not_copied.push(format!("Service {service}: the host path {source} is that of the pod's node"));
            self.add(json!({"hostPath": {"path": source}}), target, is_read_only);
            return Ok(());
        }
        let home = project.variables.values.get("HOME").map(PathBuf::from).unwrap_or_default();
        let local = source.strip_prefix("~/").map_or_else(|| project.directory.join(source), |rest| home.join(rest));
        // Programs write to these, whatever they contain now.
        let is_data = !is_read_only
            && (["/var/lib/", "/var/log", "/bitnami"].iter().any(|start| target.starts_with(start))
                || target.split('/').any(|part| part.ends_with("data")));
        if let Some(file) = copied(&local, "") {
            self.add_file(service, file, target);
        } else if local.is_file() {
            bail!("volumes: the file {source} is unreadable or larger than 900 KiB; put it into the image or a volume");
        } else if !local.exists() && names_a_file(source, target) {
            bail!("volumes: the file {source} is missing");
        } else if let Some(files) = if is_data { None } else { small_directory(&local) } {
            self.add_files(service, &files, target);
        } else {
            let claim = claim_of_directory(source);
            self.data_not_copied.push(format!("PersistentVolumeClaim {claim} starts empty; its data is in {source}"));
            self.add_claim(&claim, target, is_read_only);
            return Ok(());
        }
        self.notes.push(format!("{source} is copied into a Secret, and mounted read-only"));
        Ok(())
    }

    pub(super) fn tmpfs(&mut self, target: &str) {
        self.add(json!({"emptyDir": {"medium": "Memory"}}), target, false);
    }

    /// One entry, as `[SOURCE:]TARGET[:OPTIONS]` or as a mapping.
    pub(super) fn volume(&mut self, project: &Project, service: &str, entry: Value) -> Result<()> {
        let long = match scalar(&entry).as_deref().map(|text| text.split(':').collect::<Vec<_>>()).as_deref() {
            None => entry,
            Some([source, target, options @ ..]) => {
                let is_read_only = options.iter().flat_map(|all| all.split(',')).any(|option| option == "ro");
                let ty = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
                json!({"type": ty, "source": source, "target": target, "read_only": is_read_only})
            }
            Some(target) => json!({"type": "volume", "target": target.first()}),
        };
        let mut fields = Fields::of("volumes.", long);
        let [ty, source, target] = ["type", "source", "target"].map(|key| fields.text(key).unwrap_or_default());
        let (is_read_only, mut options) = (fields.flag("read_only"), fields.nested("volume"));
        match ty.as_str() {
            "bind" => {
                let mut bind = fields.nested("bind");
                drop(bind.take("create_host_path"));
                self.unsupported.extend(bind.unsupported());
                self.bind(project, service, (&source, &target), is_read_only)?;
            }
            "tmpfs" => self.tmpfs(&target),
            "volume" if source.is_empty() => {
                self.add_claim(&label(&format!("{service}{target}")), &target, is_read_only);
            }
            "volume" => {
                self.data_not_copied.push(format!(
                    "PersistentVolumeClaim {} starts empty; its data is in the Docker volume {}",
                    label(&source),
                    project.docker_volume(&source)
                ));
                let mount = self.add_claim(&label(&source), &target, is_read_only);
                options.text("subpath").into_iter().for_each(|path| mount.set("subPath", path));
            }
            _ => bail!("volumes: the type {ty:?} is not supported"),
        }
        self.unsupported.extend(fields.unsupported().into_iter().chain(options.unsupported()));
        Ok(())
    }

    /// One entry of `secrets` or `configs`, whose files are in `directory` by default.
    pub(super) fn content(
        &mut self,
        project: &Project,
        service: &str,
        (key, directory): (&str, &str),
        entry: Value,
    ) -> Result<()> {
        let mut fields =
            Fields::of(&format!("{key}."), scalar(&entry).map_or(entry, |source| json!({"source": source})));
        let source = fields.text("source").unwrap_or_default();
        let target = Path::new(directory).join(fields.text("target").unwrap_or_else(|| source.clone()));
        let definition =
            project.contents.at(key).get(&source).with_context(|| format!("{key}: {source} is not defined"))?;
        let inline = definition.at("content").as_str().or(project
            .variables
            .values
            .get(definition.text("environment"))
            .map(String::as_str));
        let file = match inline {
            Some(text) => Some(Copied { path: String::new(), content: text.into(), is_executable: false }),
            None => copied(&project.directory.join(definition.text("file")), ""),
        };
        let file =
            file.with_context(|| format!("{key}: {source} is external, or its file or variable cannot be read"))?;
        self.add_file(service, file, &target.to_string_lossy());
        self.unsupported.extend(fields.unsupported());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::claim_of_directory;

    #[test]
    fn different_directories_get_different_claims() {
        assert_eq!(["./data", "./data/"].map(claim_of_directory), ["bind-data"; 2]);
        assert_ne!(claim_of_directory("./Data"), "bind-data");
        assert_ne!(claim_of_directory("./a/b"), claim_of_directory("./a-b"));
    }
}
