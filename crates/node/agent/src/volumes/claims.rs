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
use objects::views::Pod;
use objects::{Event, Value, ValueExt};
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

fn nfs(spec: &Value, options: Vec<&str>) -> Backing {
    let server = spec.text("server");
    let host = if server.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{server}]") } else { server.into() };
    Backing::Nfs {
        share: format!("{host}:{}", spec.text("path")),
        options: options.into_iter().map(String::from).collect(),
    }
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
        !claim
            .items("metadata.ownerReferences")
            .iter()
            .any(|owner| owner.text("uid") == pod && owner.at("controller") == true)
    }) {
        return Err(format!("persistentvolumeclaim {claim_name:?} was not created for this pod"));
    }
    let volume = sources.find("PersistentVolume", claim.text("spec.volumeName"));
    let volume = volume.filter(|volume| volume.at("spec.claimRef.uid") == claim.at("metadata.uid"));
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
            Some(claim) => claim.text("status.phase") == "Pending",
            // The claim of an ephemeral volume is created after its pod.
            None => used.owner.is_some(),
        }
    })
}

pub(crate) fn is_read_only(sources: &Sources, volume: &Value) -> bool {
    let is_restricted = |(claim, stored): (&Value, &Value)| {
        texts(claim, "spec.accessModes") == ["ReadOnlyMany"]
            || stored.at("spec.nfs.readOnly") == true
            || stored.at("spec.csi.readOnly") == true
    };
    volume.at("persistentVolumeClaim.readOnly") == true
        || volume.at("nfs.readOnly") == true
        || volume.at("csi.readOnly") == true
        || bound(sources, volume.text("name")).is_ok_and(is_restricted)
}

pub(crate) fn is_block(sources: &Sources, name: &str) -> bool {
    bound(sources, name).is_ok_and(|(_, stored)| stored.text("spec.volumeMode") == "Block")
}

/// The `volumeDevices` of a container. `dir` is the pod's volume directory.
pub(crate) fn devices(sources: &Sources, container: &Value, dir: &Path) -> Result<Vec<runtime::Device>, Missing> {
    let device = |device: &Value| {
        let name = device.text("name");
        let volume = sources.assignment.pod.items("spec.volumes").iter().find(|volume| volume.text("name") == name);
        let Some(volume) = volume.filter(|volume| is_block(sources, volume.text("name"))) else {
            return Err(format!("volume {name:?} is in volumeDevices, so it must be a claim with volumeMode Block"));
        };
        Ok(runtime::Device {
            host: std::path::absolute(dir.join(name)).map_err(|error| error.to_string())?.display().to_string(),
            container: device.text("devicePath").into(),
            permissions: if is_read_only(sources, volume) { "r" } else { "rwm" }.into(),
        })
    };
    container.items("volumeDevices").iter().map(device).collect()
}

fn backing(sources: &Sources, volume: &Value, data: &Path) -> Result<Backing, Missing> {
    if !volume.at("nfs").is_null() {
        return Ok(nfs(volume.at("nfs"), Vec::new()));
    }
    let (claim, stored) = bound(sources, volume.text("name"))?;
    if !claim.at("metadata.deletionTimestamp").is_null() {
        return Err(format!("persistentvolumeclaim {:?} is being deleted", claim.text("metadata.name")));
    }
    if let Some(why) = unmountable(stored) {
        return Err(format!("persistentvolume {:?}: {why}", stored.text("metadata.name")));
    }
    let spec = stored.at("spec");
    Ok(match () {
        () if spec.text("csi.driver") == LOCAL_DRIVER => Backing::Directory(
            disks::Store::in_data_dir(data)
                .path(spec.text("csi.volumeHandle"), "")
                .map_err(|error| error.to_string())?,
        ),
        () if !spec.at("csi").is_null() => {
            return Err(format!("spec.csi: volume {:?} is not published", volume.text("name")));
        }
        () if spec.text("volumeMode") == "Block" => Backing::Device(spec.text("local.path").into()),
        () if !spec.at("local").is_null() => Backing::Directory(spec.text("local.path").into()),
        () if !spec.at("nfs").is_null() => nfs(spec.at("nfs"), texts(spec, "mountOptions")),
        () => Backing::HostPath(spec.at("hostPath").clone()),
    })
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
            "{}; the node needs an NFS client (Debian: nfs-common)",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
    }
}

/// Attaches the pod's volumes that are not attached yet. `dir` is the pod's volume directory, and `data` the worker's.
pub(crate) async fn attach(sources: &Sources<'_>, dir: &Path, data: &Path, events: &Events) -> Result<(), Missing> {
    let pod = &sources.assignment.pod;
    for volume in
        pod.items("spec.volumes").iter().filter(|volume| SOURCES.iter().any(|source| !volume.at(source).is_null()))
    {
        let (name, at) = (volume.text("name"), dir.join(volume.text("name")));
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
                if spec.text("type").is_empty() && !blocking(|| Path::new(spec.text("path")).exists()) =>
            {
                blocking(|| volumes::create_dir(Path::new(spec.text("path")), 0o755)).map_err(failed)?;
                spec.text("path").into()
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
                    let only_on_mismatch = pod.text("spec.securityContext.fsGroupChangePolicy") == "OnRootMismatch";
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
    use objects::json;

    fn resolve(volume: &Value, change: impl Fn(&mut Value, &mut Value)) -> Result<Backing, Missing> {
        let mut claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "p-v", "uid": "c1"}, "spec": {"volumeName": "pv"}});
        let mut stored = json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": {"claimRef": {"uid": "c1"}, "csi": {"driver": LOCAL_DRIVER, "volumeHandle": "h"}}});
        change(&mut claim, &mut stored);
        let pod = json!({"metadata": {"name": "p", "uid": "p1"}, "spec": {"volumes": [volume]}});
        let assignment = Assignment { pod, objects: vec![claim, stored], ..Assignment::default() };
        backing(
            &Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null },
            volume,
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
            resolve(&claimed, |claim, _| claim.set("metadata.deletionTimestamp", "now"))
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
