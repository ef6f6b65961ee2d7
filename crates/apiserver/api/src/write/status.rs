//! Fills in what a client may leave out when it writes a status.

use objects::views::{ClaimPhase, Namespace, PersistentVolume, PersistentVolumeClaim, Pod, VolumePhase};
use objects::{KindId, Timestamp, Value, json, registry};

pub(super) fn complete(kind: KindId, object: &mut Value, old: &Value, now: Timestamp) {
    match kind {
        registry::POD => complete_pod(object, Pod::of(old)),
        registry::NAMESPACE => {
            // Policies select a namespace by this label, so no write may change it.
            Namespace::edit(object)
                .metadata()
                .labels()
                .insert("kubernetes.io/metadata.name", Namespace::of(old).name());
            Namespace::edit(object).status().phase().set_default("Active");
        }
        registry::PERSISTENT_VOLUME_CLAIM => {
            PersistentVolumeClaim::edit(object).status().phase().set_default(ClaimPhase::Pending)
        }
        registry::PERSISTENT_VOLUME => complete_volume(object, PersistentVolume::of(old), now),
        registry::SIGNING_REQUEST => {
            let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
            for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
                for field in ["lastUpdateTime", "lastTransitionTime"] {
                    condition.entry(field).or_insert_with(|| now.rfc3339().into());
                }
            }
        }
        _ => {}
    }
}

/// `podIP` is the first of `podIPs`, and takes precedence.
fn complete_pod(pod: &mut Value, old: Pod) {
    let status = &mut pod["status"];
    if status["qosClass"].is_null() && !old.status().qos_class().is_empty() {
        status["qosClass"] = old.status().qos_class().into();
    }
    match (&status["podIP"], &status["podIPs"][0]["ip"]) {
        (only, first) if only == first => {}
        (Value::Null, first) => status["podIP"] = first.clone(),
        (only, _) => status["podIPs"] = json!([{"ip": only}]),
    }
}

fn complete_volume(volume: &mut Value, old: PersistentVolume, now: Timestamp) {
    PersistentVolume::edit(volume).status().phase().set_default(VolumePhase::Pending);
    let (new, old) = (PersistentVolume::of(volume).status(), old.status());
    let (given, known) = (new.last_phase_transition_time(), old.last_phase_transition_time());
    if given.is_none() || given == known {
        let since = if new.phase() == old.phase() { known } else { Some(now) };
        PersistentVolume::edit(volume).status().last_phase_transition_time().set_or_remove(since);
    }
}
