//! Volumes of a pod: made under its folder, filled from what they stand for, and let go of.
//!
//! Rules: kubernetes.io/docs/concepts/storage/volumes and …/projected-volumes; fsGroup: …/tasks/
//! configure-pod-container/security-context.

pub(crate) mod calls;
pub(crate) mod claims;
pub(crate) mod copies;
pub(crate) mod drivers;
mod faults;
pub(crate) mod jobs;
pub(crate) mod kubelet_layout;
pub(crate) mod memory;
pub(crate) mod ownership;
pub(crate) mod peers;
pub(crate) mod published;
mod sub_path;
pub(crate) mod transfers;
pub mod unlisted;
pub(crate) mod usage;

use crate::assigned::Pods;
use crate::assigned::sources::{Missing, Sources, entries};
use crate::connection::Up;
use crate::connection::events::Events;
use crate::volumes::kubelet_layout::Layout;
use crate::volumes::memory::Budget;
use crate::volumes::published::{File, give, give_to_readers, newest, publish};
use crate::{Base, Options, Worlds};
use objects::views::Volume;
use objects::{Quantity, Timestamp, Value, ValueExt};
use plugins::KUBELET_DIR;
use runtime::{Mount, Propagation};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The work that the masters have assigned, and the mounts of drivers.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    up: Up,
    pub(crate) jobs: jobs::masters::Jobs,
    pub(crate) volume_calls: calls::Calls,
    pub(crate) paused: Arc<copies::Paused>,
    pub(crate) mounts: Arc<drivers::Mounts>,
    pub(crate) offers: transfers::Offers,
    pub(crate) peers: Arc<peers::Peers>,
}

impl State {
    pub(crate) fn new(Base { options, pods, worlds }: Base, events: Events, up: Up) -> State {
        State {
            jobs: jobs::masters::Jobs::default(),
            volume_calls: calls::Calls::default(),
            paused: Arc::default(),
            offers: transfers::Offers::default(),
            peers: Arc::default(),
            mounts: Arc::new(drivers::Mounts::load(&options)),
            events,
            up,
            options,
            pods,
            worlds,
        }
    }

    pub(crate) fn start_session(&self, master: &str) {
        self.jobs.start_session();
        self.volume_calls.start_session();
        self.peers.master.send_replace(Some(master.into()));
    }
}

/// Where a pod's volumes are made.
pub(crate) struct Place<'a> {
    pub(crate) dir: &'a Path,
    /// What holds secrets, or is asked to, lies in memory; only root can mount that.
    pub(crate) can_mount_memory: bool,
    /// Bytes of memory that pods may have on this node.
    pub(crate) node_memory: i64,
    pub(crate) now: Timestamp,
    pub(crate) kubelet_dir: Option<PathBuf>,
}

const PLUGIN_DIRECTORIES: [&str; 4] = [plugins::DEVICE_PLUGINS, plugins::REGISTRY, plugins::STAGES, plugins::PODS];

/// What fsGroup adds to what a group may do with folders that it may write to.
const GROUP_WRITES: u32 = 0o2770;

pub(crate) fn fs_group(pod: &Value) -> Option<u32> {
    pod.at("spec.securityContext.fsGroup").as_u64().and_then(|group| u32::try_from(group).ok())
}

/// The user that all containers of a pod are set to run as.
fn common_user(pod: &Value) -> Option<u32> {
    let user = |owner: &Value| mode_of(owner, "securityContext.runAsUser");
    let mut users = objects::resources::containers(pod).map(|container| user(container).or(user(pod.at("spec"))));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then_some(first)
}

fn mode_of(object: &Value, field: &str) -> Option<u32> {
    object.at(field).as_u64().and_then(|mode| u32::try_from(mode).ok())
}

/// A short list of items can name the same large value many times.
const FILES_BYTES_MAX: usize = 64 << 20;

fn fits(n_bytes: usize) -> Result<usize, Missing> {
    if n_bytes > FILES_BYTES_MAX {
        return Err(format!("the files of a volume are larger than {} MiB", FILES_BYTES_MAX >> 20));
    }
    Ok(n_bytes)
}

/// The files of one source; an item's own mode goes before `mode`.
fn files(sources: &Sources, source: &str, spec: &Value, mode: u32) -> Result<Vec<File>, Missing> {
    let file = |item: &Value, bytes: Vec<u8>| File {
        path: item.text("path").into(),
        bytes,
        mode: mode_of(item, "mode").unwrap_or(mode),
        owner: None,
    };
    match source {
        "configMap" | "secret" => {
            let (kind, word) = if source == "secret" { ("Secret", "secret") } else { ("ConfigMap", "config") };
            let name = if spec.text("secretName").is_empty() { spec.text("name") } else { spec.text("secretName") };
            let optional = spec.at("optional") == true;
            let Some(object) = sources.find(kind, name) else {
                return if optional {
                    Ok(Vec::new())
                } else {
                    Err(format!("{} {name:?} not found", kind.to_lowercase()))
                };
            };
            let all = entries(object);
            if spec.items("items").is_empty() {
                return Ok(all.into_iter().map(|(path, bytes)| File { path, bytes, mode, owner: None }).collect());
            }
            let (mut chosen, mut n_bytes) = (Vec::new(), 0);
            for item in spec.items("items") {
                match all.get(item.text("key")) {
                    Some(value) => {
                        n_bytes = fits(n_bytes + value.len())?;
                        chosen.push(file(item, value.clone()));
                    }
                    None if optional => {}
                    None => return Err(format!("references non-existent {word} key: {}", item.text("key"))),
                }
            }
            Ok(chosen)
        }
        "downwardAPI" => {
            let value = |item: &Value| match item.at("fieldRef") {
                Value::Null => sources.resource(&Value::Null, item.at("resourceFieldRef")),
                field => sources.field(field.text("fieldPath")),
            };
            let (mut all, mut n_bytes) = (Vec::new(), 0);
            for item in spec.items("items") {
                let bytes = value(item).into_bytes();
                n_bytes = fits(n_bytes + bytes.len())?;
                all.push(file(item, bytes));
            }
            Ok(all)
        }
        "serviceAccountToken" => {
            let token = sources.find(objects::token::ASSIGNED_KIND, &objects::token::assigned_name(spec));
            let token = token.ok_or("no token was issued; the pod's ServiceAccount must exist")?;
            let (pod, mut file) = (&sources.assignment.pod, file(spec, token.text("token").into()));
            // As with the kubelet, only the pod's user and group can read the token, if the pod names them.
            file.owner = common_user(pod);
            if file.owner.is_some() || fs_group(pod).is_some() {
                file.mode = 0o600;
            }
            Ok(vec![file])
        }
        "projected" => {
            let (mut all, mut n_bytes) = (Vec::new(), 0);
            for part in spec.items("sources") {
                for (source, spec) in part.as_object().into_iter().flatten() {
                    let more = files(sources, source, spec, mode)?;
                    n_bytes = fits(more.iter().fold(n_bytes, |sum, file| sum + file.path.len() + file.bytes.len()))?;
                    all.extend(more);
                }
            }
            Ok(all)
        }
        other => Err(format!("the volume type {other} is not supported")),
    }
}

/// Bytes that an `emptyDir` in memory may take: its own limit, what the pod's containers may have
/// together where all are limited, and what the node has for pods, whichever is least.
fn memory_limit(pod: &Value, volume: &Value, node_memory: i64) -> i64 {
    let quantity =
        |value: &Value, path: &str| Quantity::parse(value.text(path)).map(Quantity::value).filter(|n| *n > 0);
    let limits = pod.items("spec.containers").iter().map(|c| quantity(c, "resources.limits.memory"));
    let together = limits.sum::<Option<i64>>().filter(|bytes| *bytes > 0);
    [together, quantity(pod, "spec.resources.limits.memory"), quantity(volume, "sizeLimit")]
        .into_iter()
        .flatten()
        .fold(node_memory, i64::min)
}

/// Whether something is mounted here: what an earlier worker mounted is still there.
pub(crate) fn is_mounted(path: &Path) -> io::Result<bool> {
    let above = path.parent().unwrap_or(path);
    Ok(path.symlink_metadata()?.dev() != above.metadata()?.dev())
}

/// Mounts memory at `path`, which appears with these rights at once. `otherwise` is the file system to use if a tmpfs
/// can be swapped out.
fn mount_memory(path: &Path, options: &str, flags: nix::mount::MsFlags, otherwise: &str) -> io::Result<()> {
    if is_mounted(path)? {
        return Ok(());
    }
    let mount = |ty: &str, options: &str| nix::mount::mount(Some(ty), path, Some(ty), flags, Some(options));
    match mount("tmpfs", &format!("{options},noswap")) {
        // The option needs Linux 6.4 and the initial user namespace.
        Err(nix::errno::Errno::EINVAL) => mount(otherwise, options),
        mounted => mounted,
    }
    .map_err(io::Error::from)
}

pub(crate) fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// A folder that is there with its rights or not at all: containers may change them later, and are let.
fn make_scratch(path: &Path, group: Option<u32>) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let half = path.with_file_name(format!(".{name}.new"));
    create_dir(&half, 0o755)?;
    give(&half, 0o777, group.map(|group| (group, GROUP_WRITES)))?;
    std::fs::rename(half, path)
}

fn empty_dir(pod: &Value, spec: &Value, path: &Path, place: &Place) -> io::Result<()> {
    let group = fs_group(pod);
    if spec.text("medium") != "Memory" || !place.can_mount_memory {
        return make_scratch(path, group);
    }
    create_dir(path, 0o755)?;
    let size = memory_limit(pod, spec, place.node_memory);
    let options = match group {
        Some(group) => format!("size={size},mode={:o},gid={group}", 0o1777 | GROUP_WRITES),
        None => format!("size={size},mode=1777"),
    };
    mount_memory(path, &options, nix::mount::MsFlags::empty(), "tmpfs")
}

/// Makes a volume out of objects. What may hold secrets touches no disk.
fn made(
    sources: &Sources,
    name: &str,
    (source, spec): (&str, &Value),
    place: &Place,
    budget: &mut Budget,
) -> Result<(), Missing> {
    let path = &place.dir.join(name);
    let failed = |error: io::Error| format!("failed to create a volume: {error}");
    let files = files(sources, source, spec, mode_of(spec, "defaultMode").unwrap_or(0o644))?;
    let group = fs_group(&sources.assignment.pod);
    create_dir(path, 0o755).map_err(failed)?;
    if memory::SOURCES.contains(&source) && place.can_mount_memory {
        use nix::mount::MsFlags;
        budget.spend(name, &files)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        // A ramfs is never swapped out. It has no size limit, but only the worker writes to this one.
        mount_memory(path, "mode=755", flags, "ramfs").map_err(failed)?;
    }
    if group.is_some_and(|group| path.metadata().is_ok_and(|meta| meta.gid() != group)) {
        give_to_readers(path, group).map_err(failed)?;
    }
    publish(path, &files, group, place.now).map_err(failed)
}

pub(crate) fn host_path(spec: &Value) -> Result<PathBuf, Missing> {
    let path = PathBuf::from(spec.text("path"));
    let failed = |error: io::Error| format!("failed to create hostPath {}: {error}", path.display());
    let kind = path.metadata().map(|meta| meta.file_type());
    let is = |test: fn(&std::fs::FileType) -> bool| kind.as_ref().is_ok_and(test);
    let fits = match spec.text("type") {
        "" => true,
        "DirectoryOrCreate" => create_dir(&path, 0o755).map(|()| true).map_err(failed)?,
        "FileOrCreate" if kind.is_err() => std::fs::File::create_new(&path).map(|_| true).map_err(failed)?,
        "Directory" => is(std::fs::FileType::is_dir),
        "File" | "FileOrCreate" => is(std::fs::FileType::is_file),
        "Socket" => is(FileTypeExt::is_socket),
        "CharDevice" => is(FileTypeExt::is_char_device),
        "BlockDevice" => is(FileTypeExt::is_block_device),
        _ => false,
    };
    match fits {
        true => Ok(path),
        false => Err(format!("hostPath type check failed: {} is not a {}", path.display(), spec.text("type"))),
    }
}

/// A `hostPath` that names a plugin directory of the kubelet leads to this worker's, wherever that is.
fn relocated(spec: &Value, place: &Place) -> Value {
    let mut spec = spec.clone();
    if let Some(own) = &place.kubelet_dir
        && let Ok(below) = Path::new(spec.text("path")).strip_prefix(KUBELET_DIR)
        && (below == Path::new("") || PLUGIN_DIRECTORIES.iter().any(|name| below.starts_with(name)))
    {
        let path = own.join(below).display().to_string();
        spec.set("path", path);
    }
    spec
}

/// What a volume stands for: the name of its source, and the source.
fn source(volume: &Value) -> Option<(&str, &Value)> {
    let mut fields = volume.as_object().into_iter().flatten();
    fields.find(|(field, value)| *field != "name" && !value.is_null()).map(|(field, value)| (field.as_str(), value))
}

fn is_from_objects(source: &str) -> bool {
    !["hostPath", "emptyDir", "image"].contains(&source) && !claims::SOURCES.contains(&source)
}

/// Brings the volumes that are made from objects, and are there, up to date; returns why some stay as they
/// are.
pub(crate) fn refresh(sources: &Sources, place: &Place) -> Vec<Missing> {
    let (mut left, mut budget) = (Vec::new(), Budget::of(&sources.assignment.pod, place.dir, place.node_memory));
    for volume in sources.assignment.pod.items("spec.volumes") {
        let path = place.dir.join(volume.text("name"));
        if let Some((source, spec)) = source(volume).filter(|(source, _)| is_from_objects(source))
            && path.is_dir()
        {
            let made = made(sources, volume.text("name"), (source, spec), place, &mut budget);
            left.extend(made.err().map(|why| format!("volume {:?}: {why}", volume.text("name"))));
        }
    }
    if place.dir.is_dir() {
        let shown =
            layout(sources, place).and_then(|layout| layout.map_or(Ok(()), |mut layout| layout.show_existing(sources)));
        left.extend(shown.err().map(|error| format!("cannot show the volumes in kubeletDir: {error}")));
    }
    left
}

/// `None` on a worker that cannot mount.
fn layout<'a>(sources: &Sources, place: &Place<'a>) -> io::Result<Option<Layout<'a>>> {
    match &place.kubelet_dir {
        Some(root) if place.can_mount_memory => {
            Layout::open(place.dir, root, sources.assignment.pod.text("metadata.uid")).map(Some)
        }
        _ => Ok(None),
    }
}

/// Makes the volumes that one container mounts, and the mounts into them.
pub(crate) fn mounts(sources: &Sources, container: &Value, place: &Place) -> Result<Vec<Mount>, Missing> {
    let pod = &sources.assignment.pod;
    let (mut mounts, mut closed) = (Vec::new(), Vec::new());
    let mut budget = Budget::of(pod, place.dir, place.node_memory);
    // Containers come in by their mounts; nobody else has business here.
    create_dir(place.dir, 0o700).map_err(|error| format!("failed to create the volumes directory: {error}"))?;
    let not_shown = |error: io::Error| format!("cannot show the volumes in kubeletDir: {error}");
    let mut layout = layout(sources, place).map_err(not_shown)?;
    for (position, mount) in container.items("volumeMounts").iter().enumerate() {
        let name = mount.text("name");
        let volume = pod.items("spec.volumes").iter().find(|volume| volume.text("name") == name);
        let Some(volume) = volume else { return Err(format!("volume {name:?} not found")) };
        let Some((source, spec)) = source(volume) else { return Err(format!("volume {name:?} has no source")) };
        let own = place.dir.join(name);
        let host = match source {
            "hostPath" => host_path(&relocated(spec, place))?,
            "image" => {
                let image = Some((spec.text("reference").into(), mount.text("subPath").into()));
                mounts.push(Mount {
                    container: mount.text("mountPath").into(),
                    read_only: true,
                    image,
                    ..Mount::default()
                });
                continue;
            }
            "emptyDir" => {
                empty_dir(pod, spec, &own, place).map_err(|error| format!("failed to create a volume: {error}"))?;
                own
            }
            source if claims::SOURCES.contains(&source) && claims::is_block(sources, name) => {
                return Err(format!("volume {name:?} has volumeMode Block, so it belongs in volumeDevices"));
            }
            source if claims::SOURCES.contains(&source) => own
                .canonicalize()
                .map_err(|error| format!("the data of volume {name:?} is not on this node: {error}"))?,
            source => {
                made(sources, name, (source, spec), place, &mut budget)?;
                own
            }
        };
        let is_own = host.starts_with(place.dir);
        let host = match &mut layout {
            Some(layout) => layout.show(sources, volume, host).map_err(not_shown)?,
            None => host,
        };
        let host = match mount.text("subPath") {
            "" => host,
            sub => {
                // A volume's name cannot start with a dot.
                let target = place.dir.join(format!(".subpaths/{}/{position}", container.text("name")));
                let prepared = prepare_sub_path(mount, (source, &host), target, place);
                prepared.map_err(|error| format!("failed to prepare subPath {sub:?}: {error}"))?
            }
        };
        // What is made from objects is theirs: a container only reads it.
        let read_only = is_from_objects(source)
            || mount.at("readOnly") == true
            || claims::is_read_only(sources, Volume::of(volume));
        let propagation = match mount.text("mountPropagation") {
            "HostToContainer" => Propagation::HostToContainer,
            "Bidirectional" => Propagation::Bidirectional,
            _ => Propagation::Private,
        };
        let may_relabel = source == "emptyDir" || is_from_objects(source);
        if read_only && is_own {
            closed.push(mounts.len());
        }
        mounts.push(Mount {
            host,
            container: mount.text("mountPath").into(),
            read_only,
            propagation,
            may_relabel,
            ..Mount::default()
        });
    }
    make_mount_points(&mounts, &closed)
        .map_err(|error| format!("failed to create the mount point of a nested volume: {error}"))?;
    Ok(mounts)
}

/// Returns the path that the runtime mounts for a mount with a `subPath`.
fn prepare_sub_path(
    mount: &Value,
    (source, volume): (&str, &Path),
    target: PathBuf,
    place: &Place,
) -> io::Result<PathBuf> {
    // The file as it is now: it does not follow its source.
    let generation = if is_from_objects(source) { newest(volume)? } else { None };
    let opened = sub_path::open(generation.as_deref().unwrap_or(volume), mount.text("subPath"))?;
    if !place.can_mount_memory {
        return sub_path::current_path(&opened);
    }
    sub_path::bind(&opened, &target, mount.text("mountPropagation") == "Bidirectional")?;
    Ok(target)
}

/// Makes the mount points inside the pod's own read-only volumes, where the runtime cannot make them. `closed` has the
/// positions of their mounts.
fn make_mount_points(mounts: &[Mount], closed: &[usize]) -> io::Result<()> {
    let positions: BTreeMap<&Path, usize> =
        mounts.iter().enumerate().map(|(i, mount)| (Path::new(&mount.container), i)).collect();
    for inner in mounts {
        let path = Path::new(&inner.container);
        let Some((above, outer)) = path.ancestors().skip(1).find_map(|above| positions.get_key_value(above)) else {
            continue;
        };
        if closed.binary_search(outer).is_ok() {
            let below = path.strip_prefix(above).map_err(io::Error::other)?;
            sub_path::create_mount_point(&mounts[*outer].host, below, !inner.host.is_dir() && inner.image.is_none())?;
        }
    }
    Ok(())
}

/// Removes a pod's volumes and whatever is mounted in them.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    let guard = std::fs::File::open(dir)?;
    runtime::copy::confined::lock(&guard)?;
    kubelet_layout::remove(dir)?;
    runtime::mounts::unmount_below(dir)?;
    runtime::tree::remove(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Assignment;
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt;

    fn file(path: &str, text: &str, mode: u32) -> File {
        File { path: path.into(), bytes: text.as_bytes().to_vec(), mode, owner: None }
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    #[test]
    fn a_sub_path_is_a_file_as_it_is_and_the_volume_follows_its_source() {
        let dir = tempfile::tempdir().unwrap();
        let pod = json!({"metadata": {"name": "p"}, "spec": {"volumes": [{"name": "m", "configMap": {"name": "m"}}]}});
        let map = |value: &str| json!({"kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": value}});
        let assignment = |objects: Vec<Value>| Assignment { pod: pod.clone(), objects, ..Assignment::default() };
        let place =
            Place { dir: dir.path(), can_mount_memory: false, node_memory: 0, now: Timestamp(0), kubelet_dir: None };
        let container = json!({"volumeMounts": [
            {"name": "m", "mountPath": "/all"}, {"name": "m", "mountPath": "/one", "subPath": "k"}]});
        let with = |assignment: &Assignment, then: &dyn Fn(&Sources)| {
            then(&Sources { assignment, host_ip: "h", pod_ip: "i", allocatable: &Value::Null });
        };
        let one = std::cell::RefCell::new(PathBuf::new());
        with(&assignment(vec![map("1")]), &|sources| {
            let mounts = mounts(sources, &container, &place).unwrap();
            assert!(!mounts[1].host.symlink_metadata().unwrap().is_symlink(), "{:?}", mounts[1]);
            *one.borrow_mut() = mounts[1].host.clone();
        });
        let open = std::fs::File::open(one.into_inner()).unwrap();
        with(&assignment(vec![map("2")]), &|sources| assert_eq!(refresh(sources, &place), Vec::<String>::new()));
        assert_eq!(std::io::read_to_string(open).unwrap(), "1");
        assert_eq!(std::fs::read_to_string(dir.path().join("m/k")).unwrap(), "2");
        // What it is made from goes: it stays.
        with(&assignment(Vec::new()), &|sources| {
            assert_eq!(refresh(sources, &place), ["volume \"m\": configmap \"m\" not found"])
        });
        assert_eq!(std::fs::read_to_string(dir.path().join("m/k")).unwrap(), "2");
    }

    #[test]
    fn a_group_writes_what_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        let own = nix::unistd::getegid().as_raw();
        let scratch = dir.path().join("scratch");
        make_scratch(&scratch, Some(own)).unwrap();
        assert_eq!(mode(&scratch), 0o2777);
        // What a container made of it stays.
        std::fs::set_permissions(&scratch, std::fs::Permissions::from_mode(0o700)).unwrap();
        make_scratch(&scratch, Some(own)).unwrap();
        assert_eq!(mode(&scratch), 0o700);
    }

    #[test]
    fn items_choose_names_and_modes_and_what_is_optional_may_be_missing() {
        let objects = vec![
            json!({"kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": "v", "l": "w"}}),
            json!({"kind": "Secret", "metadata": {"name": "s"}, "data": {"k": "dG9w"}}),
        ];
        let assignment = Assignment { pod: json!({"metadata": {"name": "p"}}), objects, ..Assignment::default() };
        let sources = Sources { assignment: &assignment, host_ip: "h", pod_ip: "i", allocatable: &Value::Null };
        let made = |source: &str, spec: Value| files(&sources, source, &spec, 0o644);
        let items = json!([{"key": "k", "path": "a/b", "mode": 0o400}, {"key": "l", "path": "c"}]);
        assert_eq!(
            made("configMap", json!({"name": "m", "items": items})).unwrap(),
            [file("a/b", "v", 0o400), file("c", "w", 0o644)]
        );
        let projected = json!({"sources": [
            {"secret": {"name": "s", "items": [{"key": "k", "path": "key", "mode": 0o600}]}},
            {"configMap": {"name": "absent", "optional": true}},
            {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}}]});
        assert_eq!(made("projected", projected).unwrap(), [file("key", "top", 0o600), file("name", "p", 0o644)]);
        let absent = json!([{"key": "z", "path": "z"}]);
        let missing = [
            made("configMap", json!({"name": "absent"})),
            made("configMap", json!({"name": "m", "items": absent})),
            made("secret", json!({"secretName": "s", "items": absent})),
        ];
        let told: Vec<String> = missing.into_iter().map(Result::unwrap_err).collect();
        assert_eq!(
            told,
            [
                "configmap \"absent\" not found",
                "references non-existent config key: z",
                "references non-existent secret key: z"
            ]
        );
        for (source, spec) in [
            ("secret", json!({"secretName": "absent", "optional": true})),
            ("configMap", json!({"name": "m", "optional": true, "items": absent})),
        ] {
            assert_eq!(made(source, spec).unwrap(), []);
        }
    }

    #[test]
    fn memory_is_limited_by_the_least_of_volume_pod_and_node() {
        let pod = |limits: &[&str]| {
            let container = |limit: &&str| json!({"resources": {"limits": {"memory": limit}}});
            json!({"spec": {"containers": limits.iter().map(container).collect::<Vec<_>>()}})
        };
        let limit = |limits: &[&str], volume: &str| memory_limit(&pod(limits), &json!({"sizeLimit": volume}), 1000);
        assert_eq!(limit(&["100", "200"], "500"), 300);
        assert_eq!(limit(&["100", "200"], "50"), 50);
        assert_eq!(limit(&["100", ""], ""), 1000);
        assert_eq!(limit(&["100", ""], "0"), 1000);
        let shared = json!({"spec": {"resources": {"limits": {"memory": "64"}}}});
        assert_eq!(memory_limit(&shared, &json!({}), 1000), 64);
    }

    #[test]
    fn a_host_path_is_what_it_is_said_to_be() {
        let dir = tempfile::tempdir().unwrap();
        let ask = |name: &str, ty: &str| host_path(&json!({"path": dir.path().join(name), "type": ty}));
        assert!(ask("d", "DirectoryOrCreate").is_ok() && ask("d", "Directory").is_ok() && ask("d", "File").is_err());
        assert!(ask("f", "File").is_err() && ask("f", "FileOrCreate").is_ok() && ask("f", "FileOrCreate").is_ok());
        assert!(ask("f", "File").is_ok() && ask("f", "Socket").is_err() && ask("none", "").is_ok());
    }

    #[test]
    fn secrets_lie_in_memory_and_leave_nothing_mounted() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("secrets_lie_in_memory_and_leave_nothing_mounted", "needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        let pod = json!({"metadata": {"name": "p"}, "spec": {"securityContext": {"fsGroup": 4321}, "volumes": [
            {"name": "s", "secret": {"secretName": "s", "defaultMode": 0o400}},
            {"name": "e", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}]}});
        let objects = vec![json!({"kind": "Secret", "metadata": {"name": "s"}, "data": {"k": "dG9w"}})];
        let assignment = Assignment { pod, objects, ..Assignment::default() };
        let sources = Sources { assignment: &assignment, host_ip: "h", pod_ip: "i", allocatable: &Value::Null };
        let volumes = dir.path().join("volumes");
        let place =
            Place { dir: &volumes, can_mount_memory: true, node_memory: 1 << 30, now: Timestamp(0), kubelet_dir: None };
        let container = json!({"volumeMounts": [{"name": "s", "mountPath": "/s"}, {"name": "e", "mountPath": "/e"}]});
        // Twice: a worker that comes back finds what it mounted.
        for _ in 0..2 {
            let mounts = mounts(&sources, &container, &place).unwrap();
            assert!(mounts[0].read_only && !mounts[1].read_only);
            assert!(mounts.iter().all(|mount| is_mounted(&mount.host).unwrap()));
        }
        let key = volumes.join("s/k");
        assert_eq!((mode(&key), key.metadata().unwrap().gid()), (0o440, 4321));
        assert_eq!((mode(&volumes.join("e")), volumes.join("e").metadata().unwrap().gid()), (0o3777, 4321));
        std::fs::write(volumes.join("e/fits"), [0; 1000]).unwrap();
        assert!(std::fs::write(volumes.join("e/too-much"), vec![0; 2 << 20]).is_err());
        remove(&volumes).unwrap();
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        assert!(!volumes.exists() && !mounts.contains(&volumes.display().to_string()));
    }

    #[test]
    fn a_token_belongs_to_the_user_of_all_containers() {
        let user = |second: Value| {
            let containers = json!([{}, {"securityContext": {"runAsUser": second}}]);
            common_user(&json!({"spec": {"securityContext": {"runAsUser": 5}, "containers": containers}}))
        };
        assert_eq!([user(Value::Null), user(json!(5)), user(json!(6))], [Some(5), Some(5), None]);
    }
}
