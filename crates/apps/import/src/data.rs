//! Where the data of a claim is in the source, and the command that copies it.

use crate::report::Report;
use cli_support::text::quote;
use inventory::Inventory;
use inventory::volume::{Location, Volume};
use objects::views::PersistentVolume;
use objects::{Value, ValueExt, json};

/// The CSI drivers whose storage is outside the cluster's nodes.
const EXTERNAL_DRIVERS: [&str; 13] = [
    "nfs.csi.k8s.io",
    "smb.csi.k8s.io",
    "ebs.csi.aws.com",
    "efs.csi.aws.com",
    "pd.csi.storage.gke.io",
    "filestore.csi.storage.gke.io",
    "disk.csi.azure.com",
    "file.csi.azure.com",
    "csi.hetzner.cloud",
    "dobs.csi.digitalocean.com",
    "cinder.csi.openstack.org",
    "csi.vsphere.vmware.com",
    "csi.san.synology.com",
];
/// tar also ends its archive after an error. The word after that end makes the copy fail.
const TAR: &str = r#"sh -c 'tar -C "$0" -cf - . || echo failed'"#;

/// The parts of the commands that the flags decide. Each is quoted for a shell, except the image.
#[derive(Default)]
pub(crate) struct Tools {
    /// With the flags that select the source.
    pub(crate) kubectl: String,
    /// The flags that select the target, after a space.
    pub(crate) target_flags: String,
    pub(crate) image: String,
}

/// Whether a PersistentVolume names storage that outlives the source. `is_inside` recognizes the source's own servers.
pub(crate) fn is_external(volume: &Value, is_inside: impl Fn(&str) -> bool) -> bool {
    let servers = ["spec.nfs.server", "spec.csi.volumeAttributes.server", "spec.csi.volumeAttributes.source"];
    let mut hosts = servers.iter().filter_map(|path| volume.text(path).split('/').find(|part| !part.is_empty()));
    (PersistentVolume::of(volume).spec().nfs().is_object()
        || EXTERNAL_DRIVERS.contains(&PersistentVolume::of(volume).spec().csi().driver()))
        && !hosts.any(is_inside)
}

fn line(volume: &Volume, is_compose: bool, is_bound: bool) -> String {
    let place = match &volume.location {
        Location::DockerVolume(name) => format!("the Docker volume {name}"),
        Location::DockerContainer { name, path } => format!("{path} of the container {name}"),
        Location::Directory { written, .. } => written.clone(),
        Location::Claim { place, is_block: false } => place.clone(),
        Location::Claim { place, is_block: true } => {
            format!("{place}, a block volume; copy it with dd between two pods")
        }
    };
    let name = if is_compose { volume.claim.clone() } else { format!("{}/{}", volume.namespace, volume.claim) };
    let state = if is_bound { "keeps what it has in the target; the source's" } else { "starts empty; its" };
    format!("PersistentVolumeClaim {name} {state} data is in {place}")
}

fn command(volume: &Volume, tools: &Tools) -> Option<String> {
    let destination = quote(&format!("claim:{}/{}", volume.namespace, volume.claim));
    let copy = |source: &str| format!("balsa volume copy {source} {destination}{}", tools.target_flags);
    let docker = |mount: String, path: &str| {
        format!(
            "docker run --rm --log-driver none {mount}:ro {} {TAR} {} | {}",
            quote(&tools.image),
            quote(path),
            copy("-")
        )
    };
    Some(match &volume.location {
        Location::Claim { is_block: true, .. } => return None,
        Location::Directory { path, .. } if !path.try_exists().unwrap_or(true) => return None,
        Location::Directory { path, .. } => copy(&quote(&path.to_string_lossy())),
        // Docker would create a missing volume.
        Location::DockerVolume(name) => {
            let name = quote(name);
            format!("docker volume inspect {name} >/dev/null && {}", docker(format!("-v {name}:/data"), "/data"))
        }
        Location::DockerContainer { name, path } => docker(format!("--volumes-from {}", quote(name)), path),
        Location::Claim { .. } => {
            let container = json!({
                "name": "copy", "image": tools.image, "command": ["sleep", "86400"],
                "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": true}],
            });
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "balsa-copy-"}, "spec": {
                "containers": [container], "tolerations": [{"operator": "Exists"}], "terminationGracePeriodSeconds": 1,
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": volume.claim}}],
            }});
            format!(
                "(k() {{ {} -n {} \"$@\"; }}; pod=$(echo {} | k create -f - -o name) && trap 'k delete $pod' EXIT && \
                     k wait --for=condition=Ready --timeout=5m $pod && k exec $pod -- {TAR} /data | {})",
                tools.kubectl,
                quote(&volume.namespace),
                quote(&pod.to_string()),
                copy("-")
            )
        }
    })
}

/// Adds the lines and the commands for the report's volumes.
pub(crate) fn describe(report: &mut Report, cluster: &Inventory, tools: &Tools) {
    for volume in &report.volumes {
        if let Location::Directory { written, is_copied: true, .. } = &volume.location {
            let mut claims = report.entries.iter_mut().filter(|entry| entry.kind == "PersistentVolumeClaim");
            if let Some(entry) = claims.find(|entry| entry.name == volume.claim) {
                entry.notes.push(format!("--apply copies {written} into it once; with :ro, each import would copy it"));
            }
            continue;
        }
        let is_bound = crate::empty_claims::is_bound(volume, cluster);
        report.data_not_copied.push(line(volume, report.project_namespace.is_some(), is_bound));
        report.copy_commands.extend(command(volume, tools));
    }
    if !report.copy_commands.is_empty() {
        let workloads =
            report.entries.iter().filter(|entry| entry.object.as_ref().and_then(inventory::pods::spec).is_some());
        let namespaces = std::collections::BTreeSet::from_iter(workloads.map(|entry| quote(&entry.namespace)));
        report
            .copy_commands
            .extend(namespaces.iter().map(|name| format!("balsa start -n {name}{}", tools.target_flags)));
    }
}
