//! Lets a pod name an image by the address to which it was pushed.
//!
//! The stored pod keeps that name, because tools such as Skaffold find their pods by it. The worker gets the name under
//! `balsa.internal`, so the same grants apply.

use bytes::Bytes;
use objects::Value;
use objects::images::by_pushed_name;
use objects::views::Pod;
use state::View;

const NAMES: [(&str, &str); 4] = [
    ("/spec/containers", "/image"),
    ("/spec/initContainers", "/image"),
    ("/spec/ephemeralContainers", "/image"),
    ("/spec/volumes", "/image/reference"),
];

/// `json` is `pod` as its worker would get it.
pub(crate) fn resolved(json: Bytes, pod: Pod, view: &View) -> Bytes {
    let resolve = |image: &str| {
        by_pushed_name(image, pod.namespace(), view).unwrap_or_else(|error| {
            tracing::error!(%error, image, "the worker gets the image's name unchanged");
            None
        })
    };
    let of_volumes = pod.spec().volumes().iter().map(|volume| volume.image().reference());
    let mut images = pod.spec().all_containers().map(|container| container.image()).chain(of_volumes);
    if images.all(|image| resolve(image).is_none()) {
        return json;
    }
    let Ok(mut sent) = serde_json::from_slice::<Value>(&json) else { return json };
    for (list, field) in NAMES {
        let items = sent.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for image in items.filter_map(|item| item.pointer_mut(field)) {
            if let Some(name) = image.as_str().and_then(resolve) {
                *image = name.into();
            }
        }
    }
    sent.to_string().into()
}
