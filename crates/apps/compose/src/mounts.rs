//! The volumes, secrets and configs of a Compose service.

use super::claims::{Origin, Place};
use super::fields::Fields;
use super::files::{self, Copied};
use super::service::Parts;
use super::{Project, container};
use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::views::{Volume, VolumeMount};
use objects::{Map, Value, ValueExt, json};
use std::collections::BTreeSet;
use std::path::Path;

pub(crate) struct Mounts<'a> {
    project: &'a Project<'a>,
    parts: &'a mut Parts,
    pub(crate) volumes: Vec<Value>,
    pub(crate) mounts: Vec<Value>,
    /// The volumes that Docker fills from the image.
    pub(crate) filled: BTreeSet<String>,
    /// The image that has the files of each of these volumes.
    pub(crate) images: Map<String, Value>,
}

impl<'a> Mounts<'a> {
    pub(crate) fn of(project: &'a Project, fields: &mut Fields, parts: &'a mut Parts) -> Result<Mounts<'a>> {
        let mut all = Mounts {
            project,
            parts,
            volumes: Vec::new(),
            mounts: Vec::new(),
            filled: BTreeSet::new(),
            images: Map::new(),
        };
        for entry in fields.list("volumes") {
            all.volume(entry).context("volumes")?;
        }
        for key in ["secrets", "configs"] {
            for entry in fields.list(key) {
                all.content(key, entry).context(key)?;
            }
        }
        for entry in fields.texts("tmpfs") {
            let (target, options) = entry.split_once(':').unwrap_or((&entry, ""));
            all.tmpfs(target, options.split(',').find_map(|option| option.strip_prefix("size="))).context("tmpfs")?;
            for option in options.split_terminator(',').filter(|option| !option.starts_with("size=") && *option != "rw")
            {
                all.parts.unsupported.push(format!("tmpfs: the option {option} is not supported, and is ignored"));
            }
        }
        if let Some(size) = fields.text("shm_size") {
            all.tmpfs("/dev/shm", Some(&size)).context("shm_size")?;
        }
        Ok(all)
    }

    /// Returns the mount, for further settings.
    fn add(&mut self, mut volume: Value, target: &str, is_read_only: bool) -> &mut Value {
        let earlier = self.volumes.iter().find(|one| {
            one.get("persistentVolumeClaim").is_some_and(|claim| Some(claim) == volume.get("persistentVolumeClaim"))
        });
        let name = earlier.map_or_else(|| format!("volume-{}", self.volumes.len()), |one| one.text("name").into());
        if earlier.is_none() {
            Volume::edit(&mut volume).name().set(name.as_str());
            self.volumes.push(volume);
        }
        self.mounts.push_mut(json!({"name": name, "mountPath": target, "readOnly": is_read_only}))
    }

    fn add_claim(&mut self, place: &Place, target: &str, is_read_only: bool) -> &mut Value {
        let mount = self.add(json!({"persistentVolumeClaim": {"claimName": place.claim}}), target, is_read_only);
        if !place.sub_path.is_empty() {
            mount.set("subPath", place.sub_path.as_str());
        }
        mount
    }

    /// Files can hold credentials, so they all go into a Secret.
    fn add_files(&mut self, files: &[Copied], target: &str) -> &mut Value {
        let (name, mut data, mut items) =
            (format!("{}-files-{}", self.parts.name, self.volumes.len()), Map::new(), Vec::new());
        for (i, file) in files.iter().enumerate() {
            data.insert(format!("file-{i}"), BASE64_STANDARD.encode(&file.content).into());
            items.push(json!({"key": format!("file-{i}"), "path": file.path, "mode": if file.is_executable { 0o555 } else { 0o444 }}));
        }
        self.parts
            .objects
            .push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}));
        self.add(json!({"secret": {"secretName": name, "items": items}}), target, true)
    }

    fn add_file(&mut self, file: Copied, target: &str) {
        VolumeMount::edit(self.add_files(&[Copied { path: "file".into(), ..file }], target)).sub_path().set("file");
    }

    fn host_path(&mut self, (source, target): (&str, &str), is_read_only: bool, options: &mut Fields) {
        let mut volume = json!({"hostPath": {"path": source}});
        if !options.flag_or("create_host_path", true) && Path::new(source).is_dir() {
            Volume::edit(&mut volume).host_path().type_().set("Directory");
        }
        let is_privileged = self.parts.is_privileged;
        let mount = self.add(volume, target, is_read_only);
        match options.text("propagation").as_deref() {
            Some("slave" | "rslave") => mount.set("mountPropagation", "HostToContainer"),
            Some("shared" | "rshared") if is_privileged => mount.set("mountPropagation", "Bidirectional"),
            Some("shared" | "rshared") => {
                mount.set("mountPropagation", "HostToContainer");
                self.parts.unsupported.push(format!("mounts below {target} reach the host only with `privileged`"));
            }
            _ => {}
        }
    }

    /// A file or a directory that needs no claim.
    fn copy(&mut self, (source, target): (&str, &str), is_read_only: bool) -> Result<()> {
        if let Some(image) = self.project.model.directory_images.get(source) {
            let mount = self.add(json!({"emptyDir": {}}), target, true);
            let name = VolumeMount::of(mount).name().to_string();
            self.images.insert(name, image.as_str().into());
            return Ok(());
        }
        let local = self.project.model.local(source);
        ensure!(local.exists(), "the file {source} is missing");
        if let Some(file) = files::copied(&local, "") {
            self.add_file(file, target);
        } else if let Some(files) = files::small_directory(&local) {
            self.add_files(&files, target);
        } else {
            bail!("the file {source} is unreadable or larger than 900 KiB; put it into the image or a volume");
        }
        let note = format!("{source} is copied into a Secret, and mounted read-only");
        if is_read_only {
            self.parts.notes.push(note);
        } else {
            self.parts.unsupported.push(note + "; mount its directory if the service writes to it, or else add :ro");
        }
        Ok(())
    }

    fn tmpfs(&mut self, target: &str, size: Option<&str>) -> Result<()> {
        let mut volume = json!({"emptyDir": {"medium": "Memory"}});
        if let Some(size) = size {
            Volume::edit(&mut volume).empty_dir().size_limit().set(container::bytes(size)?);
        }
        self.add(volume, target, false);
        self.parts.notes.push(format!("the tmpfs at {target} keeps its files when the container restarts"));
        Ok(())
    }

    fn volume(&mut self, entry: Value) -> Result<()> {
        let place = Origin::of(&self.parts.service, &entry).and_then(|origin| self.project.claims.places.get(&origin));
        let mut fields = Fields::of("volumes.", entry);
        let [ty, source, target] = ["type", "source", "target"].map(|key| fields.text(key).unwrap_or_default());
        let (is_read_only, mut options) = (fields.flag("read_only"), fields.nested(&ty));
        match (ty.as_str(), place) {
            ("bind", _) if source.ends_with("docker.sock") => {
                bail!("it mounts the Docker socket, and workers have no Docker daemon")
            }
            ("bind", _) if source.starts_with('/') => self.host_path((&source, &target), is_read_only, &mut options),
            ("bind", _)
                if !options.flag_or("create_host_path", true) && !self.project.model.local(&source).exists() =>
            {
                bail!("{source} is missing, and create_host_path is false")
            }
            ("bind", Some(place)) => _ = self.add_claim(place, &target, is_read_only),
            ("bind", None) => self.copy((&source, &target), is_read_only)?,
            ("tmpfs", _) => self.tmpfs(&target, options.text("size").as_deref())?,
            ("volume", Some(place)) => {
                let place = Place { sub_path: options.text("subpath").unwrap_or_default(), ..place.clone() };
                let name = self.add_claim(&place, &target, is_read_only).text("name").to_string();
                if !options.flag("nocopy") {
                    self.filled.insert(name);
                }
            }
            ("image", _) => {
                let mount = self.add(json!({"image": {"reference": source}}), &target, true);
                options.text("subpath").into_iter().for_each(|path| mount.set("subPath", path));
            }
            _ => bail!("the type {ty:?} is not supported"),
        }
        self.parts.unsupported.extend(fields.unsupported().into_iter().chain(options.unsupported()));
        Ok(())
    }

    /// One entry of `secrets` or `configs`.
    fn content(&mut self, key: &str, entry: Value) -> Result<()> {
        let (model, mut fields) = (self.project.model, Fields::of(&format!("{key}."), entry));
        let [source, target] = ["source", "target"].map(|key| fields.text(key).unwrap_or_default());
        let definition = model.document.at(key).get(&source).with_context(|| format!("{source} is not defined"))?;
        let variable = model.variables.values.get(definition.text("environment")).map(String::as_str);
        let file = match definition.at("content").as_str().or(variable) {
            Some(text) => Some(Copied { path: String::new(), content: text.into(), is_executable: false }),
            None => files::copied(&model.local(definition.text("file")), ""),
        };
        self.add_file(
            file.with_context(|| format!("{source} is external, or its file or variable cannot be read"))?,
            &target,
        );
        self.parts.unsupported.extend(fields.unsupported());
        Ok(())
    }
}
