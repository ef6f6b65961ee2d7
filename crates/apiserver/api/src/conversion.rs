//! Custom resources between their stored form and the version that a request names.
//!
//! Rules: kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definition-versioning.

use crate::{Call, Request, Responses, Stop};
use bytes::Bytes;
use crd::Definition;
use objects::views::{Object, ReviewResponse, WebhookConversion};
use objects::{Kind, Record, Status, Value, ValueExt, json, record};
use state::View;
use std::sync::Arc;

const TIMEOUT_S: u64 = 30;

/// `None` for a built-in kind.
pub fn definition(kind: &Kind, view: &View) -> Result<Option<Arc<Definition>>, Status> {
    match crd::definition_of(view, kind).filter(|definition| definition.version(kind.version).is_some()) {
        None if kind.id.is_custom() => {
            Err(Status::new(404, "NotFound", "the server could not find the requested resource"))
        }
        found => Ok(found),
    }
}

/// Prunes an object and adds the defaults, by the schema of its own version.
pub(crate) fn conform(definition: &Definition, object: &mut Value) {
    if let Some(version) = Object::of(object).api_version().rsplit('/').next().and_then(|name| definition.version(name))
    {
        version.schema().prune(object, &mut String::new(), &mut Vec::new());
        version.schema().fill(object);
    }
}

/// Of the metadata, a webhook may change only labels and annotations.
fn take_converted(object: &mut Value, converted: Object, api_version: &str) -> Result<(), String> {
    if converted.api_version() != api_version
        || ["kind", "metadata.name", "metadata.uid"].iter().any(|path| converted.tree().at(path) != object.at(path))
    {
        return Err(format!(
            "a converted object must have the apiVersion {api_version}, and keep its kind, name and UID"
        ));
    }
    let mut metadata = std::mem::replace(object, converted.to_value())["metadata"].take();
    ["labels", "annotations"]
        .iter()
        .for_each(|field| objects::strategy::restore(&mut metadata, &converted.metadata().tree(), field));
    let problems = objects::schema::schemas().check(objects::schema::OBJECT_META, &metadata).mistyped;
    object["metadata"] = metadata;
    problems.first().map_or(Ok(()), |(path, expected)| Err(format!("metadata.{path} must be of type {expected}")))
}

pub(crate) fn convert(
    definition: &Definition,
    objects: &mut [Value],
    to: &Kind,
    responses: &Responses,
) -> Result<(), Stop> {
    let api_version = to.api_version();
    let mut others: Vec<&mut Value> =
        objects.iter_mut().filter(|object| Object::of(object).api_version() != api_version).collect();
    if definition.webhook.is_null() {
        others.iter_mut().for_each(|object| Object::edit(object).api_version().set(api_version.as_str()));
    } else if !others.is_empty() {
        let version =
            crate::hooks::review_version(WebhookConversion::of(&definition.webhook).conversion_review_versions());
        let review = json!({"apiVersion": format!("apiextensions.k8s.io/{version}"), "kind": "ConversionReview", "request": {"desiredAPIVersion": api_version, "objects": others}});
        let failed = |why: &str| Status::internal(format!("conversion webhook for {} failed: {why}", to.resource()));
        let response = responses
            .get(Call::Webhook {
                config: WebhookConversion::of(&definition.webhook).client_config().to_value(),
                timeout_s: TIMEOUT_S,
                review,
            })?
            .as_ref()
            .map_err(|why| failed(why))?;
        let response = ReviewResponse::of(response);
        let converted = response.converted_objects();
        if response.result().status() != "Success" || converted.len() != others.len() {
            return Err(failed(
                response.result().member("message").as_str().unwrap_or("it did not return every object"),
            )
            .into());
        }
        others
            .iter_mut()
            .zip(converted)
            .try_for_each(|(object, converted)| take_converted(object, converted, &api_version))
            .map_err(|why| failed(&why))?;
    }
    others.into_iter().for_each(|object| conform(definition, object));
    Ok(())
}

/// A stored object in the form that a write works on: a custom resource in the version of the request.
pub(crate) fn working_form(request: &Request, view: &View, record: &Record) -> Result<Value, Stop> {
    let mut object = [record.value()];
    if let Some(definition) = definition(request.served.kind, view)? {
        conform(&definition, &mut object[0]);
        convert(&definition, &mut object, request.served.kind, &request.responses)?;
    }
    Ok(object[0].take())
}

pub(crate) fn to_stored_form(request: &Request, view: &View, object: &mut Value) -> Result<(), Stop> {
    let Some(definition) = definition(request.served.kind, view)? else { return Ok(()) };
    convert(&definition, std::slice::from_mut(object), definition.storage().kind, &request.responses)
}

/// Whether stored bytes are already what a client of this version must receive.
pub fn is_presentable(definition: &Definition, kind: &Kind, json: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Head<'a> {
        api_version: &'a str,
    }
    let is_of_version = || {
        serde_json::from_slice::<Head>(json).is_ok_and(|head| head.api_version.rsplit('/').next() == Some(kind.version))
    };
    record::revision_of(json) > definition.revision && (definition.versions.len() == 1 || is_of_version())
}

/// Stored objects in the version of `kind`, with the current defaults.
pub fn present(
    definition: &Definition,
    kind: &Kind,
    stored: &[Bytes],
    responses: &Responses,
) -> Result<Vec<Bytes>, Stop> {
    let mut objects: Vec<Value> = stored.iter().map(|json| serde_json::from_slice(json).unwrap_or_default()).collect();
    objects.iter_mut().for_each(|object| conform(definition, object));
    convert(definition, &mut objects, kind, responses)?;
    Ok(objects.iter().map(|object| object.to_string().into()).collect())
}
