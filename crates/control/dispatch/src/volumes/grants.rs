//! Allows a worker to publish a volume, and gives it the Secrets and tokens for its driver.

use super::{Changes, secret, transact};
use front::Front;
use objects::storage::{self, bytes};
use objects::views::{
    CSIDriverSpec, CSIVolumeSource, PersistentVolume, PersistentVolumeClaim, Pod, SecretReference, VolumeAttachment,
};
use objects::volumes::holders::{self, Hold, Holders};
use objects::volumes::protocol::{Grant, PodVolume, Texts};
use objects::{Event, Key, Record, Value, json, registry, token, volumes};
use state::View;
use std::sync::Arc;
use std::time::Duration;

/// How long one call waits for an attachment.
const WAIT_MAX: Duration = Duration::from_secs(10);

fn pod_of<'a>(view: &'a View, node: &str, wanted: &PodVolume) -> Result<&'a Arc<Record>, String> {
    let pod = view.get(&Key::new(registry::POD, &wanted.namespace, &wanted.pod));
    let pod = pod.filter(|pod| pod.header.uid == wanted.uid && pod.header.node_name.as_deref() == Some(node));
    pod.ok_or_else(|| "the pod is no longer assigned to this node".into())
}

/// The claim and the PersistentVolume behind a volume of a pod.
fn bound<'a>(view: &'a View, pod: &Value, name: &str) -> Result<(&'a Arc<Record>, &'a Arc<Record>), String> {
    let find = || {
        let claim = view.get(&storage::claims_of(Pod::of(pod)).into_iter().find(|used| used.volume == name)?.claim)?;
        let volume = view.get(&Key::new(
            registry::PERSISTENT_VOLUME,
            "",
            claim.view::<PersistentVolumeClaim>().spec().volume_name(),
        ))?;
        if volume.view::<PersistentVolume>().spec().claim_ref().uid() == claim.header.uid {
            Some((claim, volume))
        } else {
            None
        }
    };
    find().ok_or_else(|| "the claim is not bound".into())
}

fn tokens(changes: &Changes, pod: &Record, driver: CSIDriverSpec) -> Result<Option<String>, String> {
    if driver.token_requests().is_empty() {
        return Ok(None);
    }
    let (view, now, name) = (changes.view, changes.front.now(), pod.value()["spec"]["serviceAccountName"].take());
    let account = view.get(&Key::new(registry::SERVICE_ACCOUNT, &pod.key.namespace, name.as_str().unwrap_or("")));
    let (account, mut by_audience) = (account.ok_or("the pod's ServiceAccount does not exist")?, json!({}));
    for request in driver.token_requests() {
        let audience =
            Vec::from_iter(Some(request.audience()).filter(|audience| !audience.is_empty()).map(Value::from));
        let seconds = request.expiration_seconds().unwrap_or(token::DEFAULT_S);
        let claims = api::tokens::claims(view, account, Some(pod), &audience, Some((now, seconds)));
        let signed = changes.front.services.authenticator.sign(view, &claims).map_err(|_| "cannot sign a token")?;
        by_audience[request.audience()] =
            json!({"token": signed, "expirationTimestamp": now.plus_secs(seconds).rfc3339()});
    }
    Ok(Some(by_audience.to_string()))
}

fn inline_grant(changes: &Changes, pod: &Record, source: CSIVolumeSource) -> Result<Grant, String> {
    let driver = volumes::driver_spec(changes.view, source.driver());
    if !CSIDriverSpec::of(&driver).volume_lifecycle_modes().contains("Ephemeral") {
        return Err(format!("CSIDriver {:?} must list Ephemeral in volumeLifecycleModes", source.driver()));
    }
    let publish_secrets = match source.node_publish_secret_ref().name() {
        "" => Texts::new(),
        name => secret(changes.view, &pod.key.namespace, name)?,
    };
    Ok(Grant { tokens: tokens(changes, pod, CSIDriverSpec::of(&driver))?, driver, publish_secrets, ..Grant::default() })
}

fn persistent_grant(changes: &Changes, pod: &Record, volume: PersistentVolume, node: &str) -> Result<Grant, String> {
    let (view, source) = (changes.view, volume.spec().csi());
    let driver = volumes::driver_spec(view, source.driver());
    if !driver.is_null() && !CSIDriverSpec::of(&driver).volume_lifecycle_modes().contains("Persistent") {
        return Err(format!("CSIDriver {:?} must list Persistent in volumeLifecycleModes", source.driver()));
    }
    let referred = |reference: SecretReference| match reference.present() {
        Some(reference) => secret(view, reference.namespace(), reference.name()),
        None => Ok(Texts::new()),
    };
    let attachment =
        view.get(&volumes::attachment_key(&volume.tree(), node)).map(|one| one.value()).unwrap_or_default();
    Ok(Grant {
        publish_context: serde_json::from_value(
            VolumeAttachment::of(&attachment).status().attachment_metadata().to_value(),
        )
        .unwrap_or_default(),
        stage_secrets: referred(source.node_stage_secret_ref())?,
        publish_secrets: referred(source.node_publish_secret_ref())?,
        expand_secrets: referred(source.node_expand_secret_ref())?,
        tokens: tokens(changes, pod, CSIDriverSpec::of(&driver))?,
        driver,
    })
}

fn inline_source(pod: Pod, name: &str) -> Option<Value> {
    pod.spec().volumes().iter().find(|volume| volume.name() == name)?.csi().present().map(|source| source.to_value())
}

pub(super) fn refresh(changes: &mut Changes, node: &str, wanted: &PodVolume) -> Result<Grant, String> {
    let pod = pod_of(changes.view, node, wanted)?;
    if let Some(source) = inline_source(pod.view(), &wanted.volume) {
        return inline_grant(changes, pod, CSIVolumeSource::of(&source));
    }
    persistent_grant(
        changes,
        pod,
        PersistentVolume::of(&bound(changes.view, &pod.value(), &wanted.volume)?.1.value()),
        node,
    )
}

/// What a node must still wait for before it can publish a volume.
fn obstacle(view: &View, volume: PersistentVolume, holders: &Holders, node: &str) -> Option<String> {
    if holders.get(node).is_none_or(|hold| *hold == Hold::Leaving) {
        let other = holders.keys().find(|other| *other != node && !volumes::is_multi_node(&volume.tree()));
        return Some(other.map_or("waiting for the volume to be attached".into(), |other| {
            format!("waiting for node {other} to release the volume")
        }));
    }
    let (driver, key) = (volume.spec().csi().driver(), volumes::attachment_key(&volume.tree(), node));
    let attachment =
        view.get(&key).filter(|one| one.header.deletion.is_none()).map(|one| one.value()).unwrap_or_default();
    let attachment = VolumeAttachment::of(&attachment);
    if !volumes::needs_attachment(view, driver) || attachment.status().attached() == Some(true) {
        return None;
    }
    Some(match attachment.status().attach_error().message() {
        "" => format!("waiting for the attacher of {driver} to complete VolumeAttachment {}", key.name),
        error => format!("the attacher of {driver} failed: {error}"),
    })
}

/// The inner error is a reason to wait.
fn try_acquire(changes: &mut Changes, node: &str, wanted: &PodVolume) -> Result<Result<Grant, String>, String> {
    let (view, pod) = (changes.view, pod_of(changes.view, node, wanted)?.value());
    if inline_source(Pod::of(&pod), &wanted.volume).is_none() {
        let (_, record) = bound(view, &pod, &wanted.volume)?;
        let mut volume = record.value();
        let mut holders = holders::of(&volume).map_err(|error| error.to_string())?;
        if let Some(why) = obstacle(view, PersistentVolume::of(&volume), &holders, node) {
            return Ok(Err(why));
        }
        holders.insert(node.into(), Hold::InUse(record.header.revision.0));
        holders::store(&mut volume, &holders);
        changes.update(record, volume);
    }
    refresh(changes, node, wanted).map(Ok)
}

pub(super) async fn acquire(front: &Front, node: &str, wanted: &PodVolume) -> Result<Grant, String> {
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    let [mut volumes, mut attachments] =
        [registry::PERSISTENT_VOLUME, registry::VOLUME_ATTACHMENT].map(|kind| front.store.watch(kind));
    loop {
        volumes.mark_unchanged();
        attachments.mark_unchanged();
        let why = match transact(front, |changes| try_acquire(changes, node, wanted)).await? {
            Ok(grant) => return Ok(grant),
            Err(why) => why,
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => return Err(why),
            Ok(()) = volumes.changed() => {}
            Ok(()) = attachments.changed() => {}
        }
    }
}

pub(super) fn expanded(changes: &mut Changes, node: &str, wanted: &PodVolume, size: &str) -> Result<(), String> {
    let (record, volume) = bound(changes.view, &pod_of(changes.view, node, wanted)?.value(), &wanted.volume)?;
    let (mut claim, volume) = (record.value(), volume.value());
    let capacity = PersistentVolume::of(&volume).spec().capacity().storage();
    // After another expansion, the worker has more to do.
    if !volumes::needs_node_expansion(&claim, &volume) || bytes(&size.into()) != bytes(&capacity.tree()) {
        return Ok(());
    }
    PersistentVolumeClaim::edit(&mut claim).status().capacity().insert("storage", capacity.to_value());
    PersistentVolumeClaim::edit(&mut claim).status().allocated_resource_statuses().remove();
    volumes::remove_conditions(&mut claim, &[volumes::RESIZE_PENDING, "Resizing", "NodeResizeError"]);
    changes.update(record, claim);
    changes.tell(record, Event::normal("FileSystemResizeSuccessful", format!("Resized to {size} on node {node}")));
    Ok(())
}
