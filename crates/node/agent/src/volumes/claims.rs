//! Attaches the volumes whose data outlives the pod: claims, generic ephemeral volumes and NFS shares.
//!
//! An attached volume appears in the pod's volume directory, as a symbolic link to its data or as a mount.

use crate::assigned::sources::{Missing, Sources};
use crate::connection::events::Events;
use crate::tasks::blocking;
use crate::{volumes, volumes::ownership};
use objects::kinds::net::texts;
use objects::kinds::persistent_volume::unmountable;
use objects::storage::{self, LOCAL_DRIVER};
use objects::views::{
    ClaimPhase, Container, HostPathVolumeSource, NFSVolumeSource, PersistentVolume, PersistentVolumeClaim, Pod, Volume,
    VolumeDevice, VolumeMode,
};
use objects::{Event, Value};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const SOURCES: [&str; 4] = ["persistentVolumeClaim", "ephemeral", "nfs", "csi"];
const MOUNT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
enum Backing {
    /// A directory that must exist. `fsGroup` applies to it.
    Directory(PathBuf),
    HostPath(Value),
    /// A `local` PersistentVolume that is a raw block volume.
    Device(PathBuf),
    Nfs {
        share: String,
        options: Vec<String>,
    },
}

fn nfs(spec: NFSVolumeSource, options: Vec<&str>) -> Backing {
    let server = spec.server();
    let host = if server.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{server}]") } else { server.into() };
    Backing::Nfs { share: format!("{host}:{}", spec.path()), options: options.into_iter().map(String::from).collect() }
}

/// The claim and the PersistentVolume behind a volume of the pod, if they are bound to each other.
pub(super) fn bound<'a>(sources: &'a Sources, name: &str) -> Result<(&'a Value, &'a Value), Missing> {
    let used = storage::claims_of(Pod::of(&sources.assignment.pod)).into_iter().find(|used| used.volume == name);
    let used = used.ok_or_else(|| format!("volume {name:?} names no claim"))?;
    let claim_name = used.claim.name.as_str();
    let claim = sources
        .find("PersistentVolumeClaim", claim_name)
        .ok_or_else(|| format!("persistentvolumeclaim {claim_name:?} not found"))?;
    if used.owner.is_some_and(|pod| {
        !PersistentVolumeClaim::of(claim)
            .metadata()
            .owner_references()
            .iter()
            .any(|owner| owner.uid() == pod && owner.controller() == Some(true))
    }) {
        return Err(format!("persistentvolumeclaim {claim_name:?} was not created for this pod"));
    }
    let volume = sources.find("PersistentVolume", PersistentVolumeClaim::of(claim).spec().volume_name());
    let volume = volume.filter(|volume| {
        PersistentVolume::of(volume).spec().claim_ref().uid() == PersistentVolumeClaim::of(claim).uid()
    });
    Ok((
        claim,
        volume.ok_or_else(|| {
            format!("persistentvolumeclaim {claim_name:?} is not bound to a volume that this node can use")
        })?,
    ))
}

/// Whether one of the pod's claims is still being created or provisioned.
pub(crate) fn is_any_pending(sources: &Sources) -> bool {
    storage::claims_of(Pod::of(&sources.assignment.pod)).iter().any(|used| {
        match sources.find("PersistentVolumeClaim", used.claim.name.as_str()) {
            Some(claim) => PersistentVolumeClaim::of(claim).status().phase() == ClaimPhase::Pending,
            // The claim of an ephemeral volume is created after its pod.
            None => used.owner.is_some(),
        }
    })
}

pub(crate) fn is_read_only(sources: &Sources, volume: Volume) -> bool {
    let is_restricted = |(claim, stored): (&Value, &Value)| {
        texts(claim, "spec.accessModes") == ["ReadOnlyMany"]
            || PersistentVolume::of(stored)
                .spec()
                .mount_options()
                .iter()
                .flat_map(|list| list.split(','))
                .any(|option| option == "ro")
            || PersistentVolume::of(stored).spec().nfs().read_only()
            || PersistentVolume::of(stored).spec().csi().read_only()
    };
    volume.persistent_volume_claim().read_only()
        || volume.nfs().read_only()
        || volume.csi().read_only() == Some(true)
        || bound(sources, volume.name()).is_ok_and(is_restricted)
}

pub(crate) fn is_block(sources: &Sources, name: &str) -> bool {
    bound(sources, name).is_ok_and(|(_, stored)| PersistentVolume::of(stored).spec().volume_mode() == VolumeMode::Block)
}

/// The `volumeDevices` of a container. `dir` is the pod's volume directory.
pub(crate) fn devices(sources: &Sources, container: Container, dir: &Path) -> Result<Vec<runtime::Device>, Missing> {
    let device = |device: VolumeDevice| {
        let name = device.name();
        let volume = Pod::of(&sources.assignment.pod).spec().volumes().iter().find(|volume| volume.name() == name);
        let Some(volume) = volume.filter(|volume| is_block(sources, volume.name())) else {
            return Err(format!("volume {name:?} is in volumeDevices, so it must be a claim with volumeMode Block"));
        };
        Ok(runtime::Device {
            host: std::path::absolute(dir.join(name)).map_err(|error| error.to_string())?.display().to_string(),
            container: device.device_path().into(),
            permissions: if is_read_only(sources, volume) { "r" } else { "rwm" }.into(),
        })
    };
    container.volume_devices().iter().map(device).collect()
}

fn backing(sources: &Sources, volume: Volume, data: &Path) -> Result<Backing, Missing> {
    if volume.nfs().is_set() {
        return Ok(nfs(volume.nfs(), Vec::new()));
    }
    let (claim, stored) = bound(sources, volume.name())?;
    let claim = PersistentVolumeClaim::of(claim);
    if claim.metadata().deletion_timestamp().is_some() {
        return Err(format!("persistentvolumeclaim {:?} is being deleted", claim.name()));
    }
    if let Some(why) = unmountable(stored) {
        return Err(format!("persistentvolume {:?}: {why}", PersistentVolume::of(stored).name()));
    }
    let spec = PersistentVolume::of(stored).spec();
    Ok(match () {
        () if spec.csi().driver() == LOCAL_DRIVER => Backing::Directory(
            disks::Store::in_data_dir(data).path(spec.csi().volume_handle(), "").map_err(|error| error.to_string())?,
        ),
        () if spec.csi().is_set() => {
            return Err(format!("spec.csi: volume {:?} is not published", volume.name()));
        }
        () if spec.volume_mode() == VolumeMode::Block => {
            Backing::Device(spec.local().path().unwrap_or_default().into())
        }
        () if spec.local().is_set() => Backing::Directory(spec.local().path().unwrap_or_default().into()),
        () if spec.nfs().is_set() => nfs(spec.nfs(), Vec::from_iter(spec.mount_options())),
        () => Backing::HostPath(spec.host_path().to_value()),
    })
}

/// The directory and the requested bytes of each claim through which the pod can fill the file system of `data`.
pub(crate) fn on_disk_of(assignment: &crate::Assignment, data: &Path) -> Vec<(PathBuf, i64)> {
    let sources = Sources { assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null };
    let device = |path: &Path| path.metadata().ok().map(|meta| std::os::unix::fs::MetadataExt::dev(&meta));
    let of_volume = |volume: Volume| {
        let Ok(Backing::Directory(path)) = backing(&sources, volume, data) else { return None };
        let requests = PersistentVolumeClaim::of(bound(&sources, volume.name()).ok()?.0).spec().resources().requests();
        let request =
            requests.storage().as_str().and_then(objects::Quantity::parse).map_or(0, objects::Quantity::value);
        (!is_read_only(&sources, volume) && device(&path) == device(data)).then_some((path, request))
    };
    Pod::of(&assignment.pod).spec().volumes().iter().filter_map(of_volume).collect()
}

/// The directory of each volume of the class `local` that the pod uses, by its name in the pod.
pub(crate) fn local_directories(
    assignment: &crate::Assignment,
    data: &Path,
) -> std::collections::BTreeMap<String, PathBuf> {
    let sources = Sources { assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null };
    let of_claim = |used: objects::storage::ClaimUse| {
        let csi = PersistentVolume::of(bound(&sources, &used.volume).ok()?.1).spec().csi();
        if csi.driver() != LOCAL_DRIVER {
            return None;
        }
        Some((used.volume.to_string(), disks::Store::in_data_dir(data).path(csi.volume_handle(), "").ok()?))
    };
    objects::storage::claims_of(Pod::of(&assignment.pod)).into_iter().filter_map(of_claim).collect()
}

async fn mount_nfs(share: &str, options: &[String], at: &Path) -> io::Result<()> {
    std::fs::create_dir_all(at)?;
    let mut command = tokio::process::Command::new("mount");
    command
        .args(["-t", "nfs"])
        .args(options.iter().flat_map(|option| ["-o", option]))
        .args(["--source", share, "--target"])
        .arg(at);
    let output =
        tokio::time::timeout(MOUNT_MAX, command.stdin(std::process::Stdio::null()).kill_on_drop(true).output())
            .await??;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "{}; the node needs an NFS client ({})",
            String::from_utf8_lossy(&output.stderr).trim(),
            host_os::packages::advice(&["nfs-common"])
        ))),
    }
}

/// Attaches the pod's volumes that are not attached yet. `dir` is the pod's volume directory, and `data` the worker's.
pub(crate) async fn attach(sources: &Sources<'_>, dir: &Path, data: &Path, events: &Events) -> Result<(), Missing> {
    let pod = &sources.assignment.pod;
    for volume in Pod::of(pod)
        .spec()
        .volumes()
        .iter()
        .filter(|volume| SOURCES.iter().any(|source| volume.member(source).is_set()))
    {
        let (name, at) = (volume.name(), dir.join(volume.name()));
        let failed = |error: io::Error| format!("failed to attach volume {name:?}: {error}");
        // A dead NFS server makes these calls hang.
        if blocking(|| at.is_symlink() || volumes::is_mounted(&at).unwrap_or(false)) {
            continue;
        }
        volumes::create_dir(dir, 0o700).map_err(failed)?;
        let target = match backing(sources, volume, data)? {
            Backing::Nfs { share, options } => {
                mount_nfs(&share, &options, &at).await.map_err(failed)?;
                continue;
            }
            Backing::HostPath(spec)
                if HostPathVolumeSource::of(&spec).type_().is_empty()
                    && !blocking(|| Path::new(HostPathVolumeSource::of(&spec).path().unwrap_or_default()).exists()) =>
            {
                blocking(|| {
                    volumes::create_dir(Path::new(HostPathVolumeSource::of(&spec).path().unwrap_or_default()), 0o755)
                })
                .map_err(failed)?;
                HostPathVolumeSource::of(&spec).path().unwrap_or_default().into()
            }
            Backing::HostPath(spec) => blocking(|| volumes::host_path(&spec))?,
            Backing::Device(path) => {
                blocking(|| volumes::host_path(&objects::json!({"path": path, "type": "BlockDevice"})))?
            }
            // An empty directory in its place would hide that the data is lost.
            Backing::Directory(path) if !blocking(|| path.is_dir()) => {
                return Err(format!("volume {name:?}: {} is not a directory on this node", path.display()));
            }
            Backing::Directory(path) => {
                if let Some(group) = volumes::fs_group(pod).filter(|_| !is_read_only(sources, volume)) {
                    let only_on_mismatch =
                        Pod::of(pod).spec().security_context().fs_group_change_policy() == "OnRootMismatch";
                    if let Err(error) = blocking(|| ownership::give_to_group(&path, group, only_on_mismatch)) {
                        events.about_pod(pod, Event::warning(ownership::REASON, ownership::warning(name, &error)), "");
                    }
                }
                path
            }
        };
        std::os::unix::fs::symlink(std::path::absolute(target).map_err(failed)?, &at).map_err(failed)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assigned::assignment::Assignment;
    use objects::ValueExt;
    use objects::json;

    fn resolve(volume: &Value, change: impl Fn(&mut Value, &mut Value)) -> Result<Backing, Missing> {
        let mut claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "p-v", "uid": "c1"}, "spec": {"volumeName": "pv"}});
        let mut stored = json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": {"claimRef": {"uid": "c1"}, "csi": {"driver": LOCAL_DRIVER, "volumeHandle": "h"}}});
        change(&mut claim, &mut stored);
        let pod = json!({"metadata": {"name": "p", "uid": "p1"}, "spec": {"volumes": [volume]}});
        let assignment = Assignment { pod, objects: vec![claim, stored], ..Assignment::default() };
        backing(
            &Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null },
            Volume::of(volume),
            Path::new("/data"),
        )
    }

    #[test]
    fn a_pod_gets_only_the_volume_that_is_bound_to_its_claim() {
        let claimed = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-v"}});
        assert_eq!(resolve(&claimed, |_, _| ()), Ok(Backing::Directory("/data/persistent/h".into())));
        assert!(
            resolve(&claimed, |_, volume| volume.set("spec.claimRef.uid", "c0")).unwrap_err().contains("is not bound")
        );
        assert!(
            resolve(&claimed, |claim, _| claim.set("metadata.deletionTimestamp", "2026-01-01T00:00:00Z"))
                .unwrap_err()
                .contains("being deleted")
        );
        assert!(
            resolve(&claimed, |_, volume| volume.set("spec.csi.volumeHandle", "../x"))
                .unwrap_err()
                .contains("not a valid name")
        );
        assert!(
            resolve(&claimed, |_, volume| volume.set("spec.csi.driver", "other")).unwrap_err().contains("spec.csi")
        );
        let ephemeral = json!({"name": "v", "ephemeral": {}});
        assert!(resolve(&ephemeral, |_, _| ()).unwrap_err().contains("not created for this pod"));
        resolve(&ephemeral, |claim, _| {
            claim.set("metadata.ownerReferences", json!([{"uid": "p1", "controller": true}]))
        })
        .unwrap();
        let share =
            json!({"claimRef": {"uid": "c1"}, "nfs": {"server": "fd00::1", "path": "/e"}, "mountOptions": ["vers=4"]});
        assert_eq!(
            resolve(&claimed, |_, volume| volume.set("spec", share.clone())),
            Ok(Backing::Nfs { share: "[fd00::1]:/e".into(), options: vec!["vers=4".into()] })
        );
    }

    #[test]
    fn a_pod_waits_for_a_claim_that_is_being_provisioned() {
        let waits = |volume: &Value, phase: Option<&str>| {
            let claim = |phase| json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "p-v"}, "status": {"phase": phase}});
            let pod = json!({"metadata": {"name": "p", "uid": "p1"}, "spec": {"volumes": [volume]}});
            let assignment = Assignment { pod, objects: Vec::from_iter(phase.map(claim)), ..Assignment::default() };
            is_any_pending(&Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null })
        };
        let claimed = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-v"}});
        let phases = [Some("Pending"), Some("Bound"), Some("Lost"), None];
        assert_eq!(phases.map(|phase| waits(&claimed, phase)), [true, false, false, false]);
        assert!(waits(&json!({"name": "v", "ephemeral": {}}), None));
    }
}
