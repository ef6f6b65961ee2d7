//! Allows a worker to publish a volume, and gives it the Secrets and tokens for its driver.

use super::{Changes, secret, transact};
use front::Front;
use objects::storage::{self, bytes};
use objects::views::Pod;
use objects::volumes::holders::{self, Hold, Holders};
use objects::volumes::protocol::{Grant, PodVolume, Texts};
use objects::{Event, Key, Record, Value, ValueExt, json, registry, token, volumes};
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
        let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", claim.value().text("spec.volumeName")))?;
        if volume.value().text("spec.claimRef.uid") == claim.header.uid { Some((claim, volume)) } else { None }
    };
    find().ok_or_else(|| "the claim is not bound".into())
}

fn tokens(changes: &Changes, pod: &Record, driver: &Value) -> Result<Option<String>, String> {
    if driver.items("tokenRequests").is_empty() {
        return Ok(None);
    }
    let (view, now, name) = (changes.view, changes.front.now(), pod.value()["spec"]["serviceAccountName"].take());
    let account = view.get(&Key::new(registry::SERVICE_ACCOUNT, &pod.key.namespace, name.as_str().unwrap_or("")));
    let (account, mut by_audience) = (account.ok_or("the pod's ServiceAccount does not exist")?, json!({}));
    for request in driver.items("tokenRequests") {
        let audience = Vec::from_iter(request.get("audience").filter(|audience| *audience != "").cloned());
        let seconds = request.at("expirationSeconds").as_i64().unwrap_or(token::DEFAULT_S);
        let claims = api::tokens::claims(view, account, Some(pod), &audience, Some((now, seconds)));
        let signed = changes.front.services.authenticator.sign(view, &claims).map_err(|_| "cannot sign a token")?;
        by_audience[request.text("audience")] =
            json!({"token": signed, "expirationTimestamp": now.plus_secs(seconds).rfc3339()});
    }
    Ok(Some(by_audience.to_string()))
}

fn inline_grant(changes: &Changes, pod: &Record, source: &Value) -> Result<Grant, String> {
    let driver = volumes::driver_spec(changes.view, source.text("driver"));
    if !driver.items("volumeLifecycleModes").iter().any(|mode| mode == "Ephemeral") {
        return Err(format!("CSIDriver {:?} must list Ephemeral in volumeLifecycleModes", source.text("driver")));
    }
    let publish_secrets = match source.text("nodePublishSecretRef.name") {
        "" => Texts::new(),
        name => secret(changes.view, &pod.key.namespace, name)?,
    };
    Ok(Grant { tokens: tokens(changes, pod, &driver)?, driver, publish_secrets, ..Grant::default() })
}

fn persistent_grant(changes: &Changes, pod: &Record, volume: &Value, node: &str) -> Result<Grant, String> {
    let (view, source) = (changes.view, volume.at("spec.csi"));
    let driver = volumes::driver_spec(view, source.text("driver"));
    if !driver.is_null() && !driver.items("volumeLifecycleModes").iter().any(|mode| mode == "Persistent") {
        return Err(format!("CSIDriver {:?} must list Persistent in volumeLifecycleModes", source.text("driver")));
    }
    let referred = |field: &str| match source.get(field) {
        Some(reference) => secret(view, reference.text("namespace"), reference.text("name")),
        None => Ok(Texts::new()),
    };
    let attachment = view.get(&volumes::attachment_key(volume, node)).map(|one| one.value()).unwrap_or_default();
    Ok(Grant {
        publish_context: serde_json::from_value(attachment.at("status.attachmentMetadata").clone()).unwrap_or_default(),
        stage_secrets: referred("nodeStageSecretRef")?,
        publish_secrets: referred("nodePublishSecretRef")?,
        expand_secrets: referred("nodeExpandSecretRef")?,
        tokens: tokens(changes, pod, &driver)?,
        driver,
    })
}

fn inline_source(pod: &Value, name: &str) -> Option<Value> {
    pod.items("spec.volumes").iter().find(|volume| volume.text("name") == name)?.get("csi").cloned()
}

pub(super) fn refresh(changes: &mut Changes, node: &str, wanted: &PodVolume) -> Result<Grant, String> {
    let pod = pod_of(changes.view, node, wanted)?;
    if let Some(source) = inline_source(&pod.value(), &wanted.volume) {
        return inline_grant(changes, pod, &source);
    }
    persistent_grant(changes, pod, &bound(changes.view, &pod.value(), &wanted.volume)?.1.value(), node)
}

/// What a node must still wait for before it can publish a volume.
fn obstacle(view: &View, volume: &Value, holders: &Holders, node: &str) -> Option<String> {
    if holders.get(node).is_none_or(|hold| *hold == Hold::Leaving) {
        let other = holders.keys().find(|other| *other != node && !volumes::is_multi_node(volume));
        return Some(other.map_or("waiting for the volume to be attached".into(), |other| {
            format!("waiting for node {other} to release the volume")
        }));
    }
    let (driver, key) = (volume.text("spec.csi.driver"), volumes::attachment_key(volume, node));
    let attachment =
        view.get(&key).filter(|one| one.header.deletion.is_none()).map(|one| one.value()).unwrap_or_default();
    if !volumes::needs_attachment(view, driver) || attachment.at("status.attached") == true {
        return None;
    }
    Some(match attachment.text("status.attachError.message") {
        "" => format!("waiting for the attacher of {driver} to complete VolumeAttachment {}", key.name),
        error => format!("the attacher of {driver} failed: {error}"),
    })
}

/// The inner error is a reason to wait.
fn try_acquire(changes: &mut Changes, node: &str, wanted: &PodVolume) -> Result<Result<Grant, String>, String> {
    let (view, pod) = (changes.view, pod_of(changes.view, node, wanted)?.value());
    if inline_source(&pod, &wanted.volume).is_none() {
        let (_, record) = bound(view, &pod, &wanted.volume)?;
        let mut volume = record.value();
        let mut holders = holders::of(&volume).map_err(|error| error.to_string())?;
        if let Some(why) = obstacle(view, &volume, &holders, node) {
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
    let capacity = volume.at("spec.capacity.storage");
    // After another expansion, the worker has more to do.
    if !volumes::needs_node_expansion(&claim, &volume) || bytes(&size.into()) != bytes(capacity) {
        return Ok(());
    }
    claim.set("status.capacity.storage", capacity.clone());
    claim.remove_at("status.allocatedResourceStatuses");
    volumes::remove_conditions(&mut claim, &[volumes::RESIZE_PENDING, "Resizing", "NodeResizeError"]);
    changes.update(record, claim);
    changes.tell(record, Event::normal("FileSystemResizeSuccessful", format!("Resized to {size} on node {node}")));
    Ok(())
}
