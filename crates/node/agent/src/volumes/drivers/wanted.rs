//! The volumes of a pod that drivers mount, and the arguments of the calls for them.

use super::ledger::VolumeId;
use crate::assigned::sources::Sources;
use crate::volumes::{claims, fs_group};
use objects::kinds::net::texts;
use objects::storage::LOCAL_DRIVER;
use objects::views::{CSIDriverSpec, PersistentVolume, Pod, Volume, VolumeMode};
use objects::volumes::protocol::{Grant, PodVolume};
use objects::{Value, ValueExt, json, volumes};
use plugins::api::csi::capabilities::Type;
use plugins::api::csi::volume_capability::{AccessMode, AccessType, Mode, Mount};
use plugins::api::csi::{Empty, VolumeCapability};
use plugins::csi::Driver;
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

const PREFIX: &str = "csi.storage.k8s.io";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Wanted {
    pub(super) id: VolumeId,
    pub(super) user: PodVolume,
    /// The PersistentVolume, or one with only `spec.csi` for an inline volume.
    volume: Value,
    /// Names the volume in its target path.
    directory: String,
    pub(super) is_inline: bool,
    pub(super) is_read_only: bool,
    /// The quantity to which this node must grow it.
    pub(super) grows_to: Option<String>,
    account: String,
    group: Option<u32>,
    pub(super) owns_only_on_mismatch: bool,
}

/// A claim that is not bound yet is left out.
pub(super) fn of(sources: &Sources) -> Vec<Wanted> {
    let pod = &sources.assignment.pod;
    let one = |entry: Volume| {
        let (name, uid, mut grows_to) = (entry.name(), Pod::of(pod).uid(), None);
        let volume = match entry.csi().present() {
            Some(source) => {
                let mut volume = json!({"metadata": {"name": name}, "spec": {"csi": source}});
                PersistentVolume::edit(&mut volume)
                    .spec()
                    .csi()
                    .volume_handle()
                    .set(format!("csi-{}", volumes::digest(&format!("{uid}{name}"))));
                volume
            }
            None if !entry.persistent_volume_claim().is_set() && !entry.ephemeral().is_set() => return None,
            None => {
                let (claim, volume) = claims::bound(sources, name).ok()?;
                if volumes::needs_node_expansion(claim, volume) {
                    grows_to = Some(
                        PersistentVolume::of(volume).spec().capacity().storage().as_str().unwrap_or_default().into(),
                    );
                }
                volume.clone()
            }
        };
        let driver = Some(PersistentVolume::of(&volume).spec().csi().driver()).filter(|driver| !driver.is_empty())?;
        if driver == LOCAL_DRIVER && entry.csi().present().is_none() {
            return None;
        }
        let text = |path: &str| pod.text(path).to_string();
        Some(Wanted {
            id: (driver.into(), PersistentVolume::of(&volume).spec().csi().volume_handle().into()),
            user: PodVolume {
                namespace: text("metadata.namespace"),
                pod: text("metadata.name"),
                uid: uid.into(),
                volume: name.into(),
            },
            directory: PersistentVolume::of(&volume).name().into(),
            is_inline: entry.csi().is_set(),
            is_read_only: claims::is_read_only(sources, entry),
            grows_to,
            account: text("spec.serviceAccountName"),
            group: fs_group(pod),
            owns_only_on_mismatch: Pod::of(pod).spec().security_context().fs_group_change_policy() == "OnRootMismatch",
            volume,
        })
    };
    let mut all: Vec<Wanted> = Pod::of(pod).spec().volumes().iter().filter_map(one).collect();
    // A pod can name one claim in several volumes, or give an inline volume the name of a PersistentVolume.
    let mut taken = BTreeSet::from_iter(all.iter().filter(|one| one.is_inline).map(|one| one.directory.clone()));
    for wanted in all.iter_mut().filter(|one| !one.is_inline) {
        if !taken.insert(wanted.directory.clone()) {
            wanted.directory = format!("~{}", wanted.user.volume);
        }
    }
    all
}

impl Wanted {
    pub(super) fn key(&self) -> (String, String) {
        (self.user.uid.clone(), self.user.volume.clone())
    }

    pub(super) fn is_block(&self) -> bool {
        PersistentVolume::of(&self.volume).spec().volume_mode() == VolumeMode::Block
    }

    /// These two are the kubelet's paths, relative to its directory.
    pub(super) fn staging_path(&self) -> PathBuf {
        let base = Path::new(plugins::STAGES).join("kubernetes.io/csi");
        if self.is_block() {
            return base.join("volumeDevices/staging").join(PersistentVolume::of(&self.volume).name());
        }
        base.join(&self.id.0).join(volumes::digest(&self.id.1)).join("globalmount")
    }

    pub(super) fn target_path(&self) -> PathBuf {
        if self.is_block() {
            let base = Path::new(plugins::STAGES).join("kubernetes.io/csi/volumeDevices/publish");
            return base.join(&self.directory).join(&self.user.uid);
        }
        let base = Path::new(plugins::PODS).join(&self.user.uid).join("volumes/kubernetes.io~csi");
        base.join(&self.directory).join("mount")
    }

    pub(super) fn capability(&self, driver: &Driver) -> VolumeCapability {
        let modes = texts(&self.volume, "spec.accessModes");
        let mode = match modes.first().copied() {
            _ if modes.contains(&"ReadWriteMany") => Mode::MultiNodeMultiWriter,
            Some("ReadOnlyMany") => Mode::MultiNodeReaderOnly,
            _ if !driver.has(Type::SingleNodeMultiWriter) => Mode::SingleNodeWriter,
            Some("ReadWriteOncePod") => Mode::SingleNodeSingleWriter,
            _ => Mode::SingleNodeMultiWriter,
        };
        let group = if driver.has(Type::VolumeMountGroup) { self.group } else { None };
        let mount = Mount {
            fs_type: PersistentVolume::of(&self.volume).spec().csi().fs_type().into(),
            mount_flags: texts(&self.volume, "spec.mountOptions").into_iter().map(String::from).collect(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        };
        VolumeCapability {
            access_type: Some(if self.is_block() { AccessType::Block(Empty {}) } else { AccessType::Mount(mount) }),
            access_mode: Some(AccessMode { mode: mode.into() }),
        }
    }

    pub(super) fn attributes(&self) -> HashMap<String, String> {
        serde_json::from_value(PersistentVolume::of(&self.volume).spec().csi().volume_attributes().to_value())
            .unwrap_or_default()
    }

    /// The `volume_context` and the `secrets` of NodePublishVolume.
    pub(super) fn publish_arguments(&self, grant: &Grant) -> [HashMap<String, String>; 2] {
        let (mut context, mut secrets) = (self.attributes(), HashMap::from_iter(grant.publish_secrets.clone()));
        if self.is_inline {
            // A pod must not pass itself off as another.
            context.retain(|key, _| !key.starts_with(PREFIX));
        }
        if CSIDriverSpec::of(&grant.driver).pod_info_on_mount() == Some(true) {
            let PodVolume { namespace, pod, uid, .. } = &self.user;
            let is_inline = self.is_inline.to_string();
            let facts = [
                ("pod.name", pod),
                ("pod.namespace", namespace),
                ("pod.uid", uid),
                ("serviceAccount.name", &self.account),
                ("ephemeral", &is_inline),
            ];
            context.extend(facts.map(|(key, value)| (format!("{PREFIX}/{key}"), value.clone())));
        }
        let holder = if CSIDriverSpec::of(&grant.driver).service_account_token_in_secrets() == Some(true) {
            &mut secrets
        } else {
            &mut context
        };
        holder.extend(grant.tokens.clone().map(|tokens| (format!("{PREFIX}/serviceAccount.tokens"), tokens)));
        [context, secrets]
    }

    /// The group to which the worker gives the volume's files.
    pub(super) fn owning_group(&self, driver: &Driver, grant: &Grant) -> Option<u32> {
        let is_single_node = self.is_inline
            || texts(&self.volume, "spec.accessModes").iter().any(|mode| mode.starts_with("ReadWriteOnce"));
        let applies = match CSIDriverSpec::of(&grant.driver).fs_group_policy() {
            "None" => false,
            "File" => true,
            _ => is_single_node && !PersistentVolume::of(&self.volume).spec().csi().fs_type().is_empty(),
        };
        if applies && !self.is_read_only && !self.is_block() && !driver.has(Type::VolumeMountGroup) {
            self.group
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assigned::assignment::Assignment;

    fn inline(source: Value) -> Wanted {
        let spec = json!({"serviceAccountName": "own", "securityContext": {"fsGroup": 7}, "volumes": [{"name": "v", "csi": source}]});
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec});
        let assignment = Assignment { pod, ..Assignment::default() };
        of(&Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null }).remove(0)
    }

    #[test]
    fn a_pod_cannot_forge_what_the_driver_learns_about_it() {
        let wanted =
            inline(json!({"driver": "d", "volumeAttributes": {"a": "b", "csi.storage.k8s.io/pod.namespace": "other"}}));
        let arguments =
            |driver: Value| wanted.publish_arguments(&Grant { driver, tokens: Some("T".into()), ..Grant::default() });
        let [context, secrets] = arguments(json!({"podInfoOnMount": true}));
        assert_eq!(
            [
                &context["a"],
                &context["csi.storage.k8s.io/pod.namespace"],
                &context["csi.storage.k8s.io/serviceAccount.tokens"]
            ],
            ["b", "n", "T"]
        );
        assert!(secrets.is_empty());
        let [context, secrets] = arguments(json!({"serviceAccountTokenInSecrets": true}));
        assert_eq!((context.len(), secrets.len()), (1, 1));
    }

    #[test]
    fn the_fs_group_policy_decides_who_owns_the_files() {
        let mut driver = disks::driver(disks::Store(PathBuf::new()));
        let group = |driver: &Driver, policy: &str, source: Value| {
            inline(source).owning_group(driver, &Grant { driver: json!({"fsGroupPolicy": policy}), ..Grant::default() })
        };
        let (typed, untyped) = (json!({"driver": "d", "fsType": "ext4"}), json!({"driver": "d"}));
        assert_eq!([group(&driver, "", typed.clone()), group(&driver, "File", untyped.clone())], [Some(7); 2]);
        assert_eq!([group(&driver, "", untyped), group(&driver, "None", typed.clone())], [None; 2]);
        driver.capabilities.push(Type::VolumeMountGroup);
        assert_eq!(group(&driver, "File", typed), None);
    }

    #[test]
    fn a_target_path_names_the_persistent_volume_and_is_unique() {
        let claimed = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": "c"}});
        let volumes = json!([claimed("a"), claimed("b"), {"name": "inline", "csi": {"driver": "d"}}]);
        let objects = vec![
            json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "c", "uid": "c1"}, "spec": {"volumeName": "pv"}}),
            json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": {"claimRef": {"uid": "c1"}, "csi": {"driver": "d"}}}),
        ];
        let pod = json!({"metadata": {"uid": "u"}, "spec": {"volumes": volumes}});
        let assignment = Assignment { pod, objects, ..Assignment::default() };
        let wanted = of(&Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null });
        assert_eq!(
            Vec::from_iter(wanted.iter().map(Wanted::target_path)),
            ["pv", "~b", "inline"].map(|name| PathBuf::from(format!("pods/u/volumes/kubernetes.io~csi/{name}/mount")))
        );
    }
}
