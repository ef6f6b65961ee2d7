//! Mutating and validating admission webhooks.

use super::expressions::{Compiled, RequestVariables, Scope};
use super::{Attempt, review, unset};
use crate::{Call, Stop};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::budget::Exhausted;
use objects::json::ParseError;
use objects::views::{MutatingWebhook, MutatingWebhookConfiguration, Object, ReviewResponse};
use objects::{KindId, Served, Status, Value, ValueExt, json, registry};
use std::sync::Arc;

const WARNINGS_MAX: usize = 20;
const WARNING_CHARS_MAX: usize = 1_000;

fn configurations(attempt: &Attempt, kind: KindId) -> Vec<Arc<Compiled>> {
    attempt.view.list(kind, "", None).map(|record| Compiled::of(record)).collect()
}

fn each(configurations: &[Arc<Compiled>]) -> impl Iterator<Item = (&Compiled, MutatingWebhook<'_>)> {
    configurations.iter().flat_map(|compiled| {
        MutatingWebhookConfiguration::of(&compiled.object).webhooks().iter().map(move |webhook| (&**compiled, webhook))
    })
}

fn failure(webhook: MutatingWebhook, why: &str) -> Result<(), Status> {
    match webhook.failure_policy().as_str() {
        "Ignore" => Ok(()),
        _ => Err(Status::internal(format!(
            "Internal error occurred: failed calling webhook {:?}: {why}",
            webhook.name()
        ))),
    }
}

/// The call to a webhook, if it applies to this attempt.
fn call(
    attempt: &Attempt,
    (compiled, webhook): (&Compiled, MutatingWebhook),
    object: &Value,
) -> Result<Option<(Served, Call)>, Stop> {
    let Some(served) = attempt.matched(webhook.cast(), "rules", object) else { return Ok(None) };
    let described = attempt.described(object, &served)?;
    let applies = if webhook.match_conditions().is_empty() {
        Ok(true)
    } else {
        Scope::new(attempt, compiled, RequestVariables::of(&described)).meets_conditions(webhook.cast())
    };
    if !applies.or_else(|why| failure(webhook, &why).map(|()| false))? {
        return Ok(None);
    }
    let review = json!({"apiVersion": format!("admission.k8s.io/{}", super::review_version(webhook.admission_review_versions())), "kind": "AdmissionReview", "request": described});
    Ok(Some((
        served,
        Call::Webhook {
            config: webhook.client_config().to_value(),
            timeout_s: webhook.timeout_seconds().and_then(|n| u64::try_from(n).ok()).unwrap_or(10),
            review,
        },
    )))
}

/// The response if it allows the request; `None` for a failure that is ignored.
fn allowing<'a>(
    webhook: MutatingWebhook,
    response: &'a Result<Value, String>,
    warnings: &mut Vec<String>,
) -> Result<Option<&'a Value>, Status> {
    let response = match response {
        Ok(response) => response,
        Err(why) => return failure(webhook, why).map(|()| None),
    };
    warnings.extend(
        ReviewResponse::of(response)
            .warnings()
            .iter()
            .filter(|warning| !warning.is_empty())
            .take(WARNINGS_MAX)
            .map(|text| text.chars().take(WARNING_CHARS_MAX).collect()),
    );
    if ReviewResponse::of(response).allowed() {
        return Ok(Some(response));
    }
    let code = ReviewResponse::of(response)
        .status()
        .code()
        .and_then(|n| u64::try_from(n).ok())
        .filter(|code| (400..600).contains(code))
        .unwrap_or(400) as u16;
    let reason = [(403, "Forbidden"), (409, "Conflict"), (422, "Invalid"), (500, "InternalError")]
        .into_iter()
        .find(|(known, _)| *known == code)
        .map_or("BadRequest", |(_, reason)| reason);
    let why = ["status.message", "status.reason"]
        .iter()
        .find_map(|path| response.at(path).as_str())
        .map_or(" without explanation".into(), |why| format!(": {why}"));
    Err(Status::new(code, reason, format!("admission webhook {:?} denied the request{why}", webhook.name())))
}

fn invoke(
    attempt: &Attempt,
    (compiled, webhook): (&Compiled, MutatingWebhook),
    object: &mut Value,
    warnings: &mut Vec<String>,
) -> Result<(), Stop> {
    let Some((served, call)) = call(attempt, (compiled, webhook), object)? else { return Ok(()) };
    let response = allowing(webhook, attempt.request.responses.get(call)?, warnings)?;
    let Some(patch) = response
        .map(|response| ReviewResponse::of(response).patch().unwrap_or_default())
        .filter(|patch| !patch.is_empty() && !object.is_null())
    else {
        return Ok(());
    };
    let invalid = |why: String| {
        Status::internal(format!("admission webhook {:?} returned an invalid patch: {why}", webhook.name()))
    };
    let json = BASE64_STANDARD.decode(patch).unwrap_or_default();
    let patch = match objects::json::parse_noting_duplicates(&json) {
        Ok((patch, _)) => patch,
        Err(ParseError::Syntax(_)) => return Err(invalid("it is not JSON in base64".into()).into()),
        Err(ParseError::TooMany { path }) => return Err(invalid(format!("{path}: {Exhausted}")).into()),
    };
    if patch.is_null() {
        return Ok(());
    }
    let change = |object: &mut Value| objects::patch::json_patch(object, &patch).map_err(|error| error.to_string());
    // As in Kubernetes, a webhook's unknown fields are dropped without a warning.
    apply_change(attempt, &served, object, change)?.map_err(invalid)?;
    Ok(())
}

/// Changes an object in the form `served`, and defaults the result. Returns the unknown fields that it
/// dropped. The inner error says why the change is invalid.
pub(super) fn apply_change(
    attempt: &Attempt,
    served: &Served,
    object: &mut Value,
    change: impl FnOnce(&mut Value) -> Result<(), String>,
) -> Result<Result<Vec<String>, String>, Stop> {
    attempt.translate(object, served, true)?;
    let (original, ty) = (object.clone(), review::type_of(object, served));
    let filled = ty.map(|ty| {
        unset::write_as_go(ty, object);
        object.clone()
    });
    let identity = |object: &Value| {
        let object = Object::of(object);
        [object.api_version(), object.kind(), object.namespace()].map(String::from)
    };
    if let Err(why) = change(object) {
        return Ok(Err(why));
    }
    if identity(object) != identity(&original) {
        return Ok(Err("it changes the kind or the namespace".into()));
    }
    filled.inspect(|filled| unset::clear(object, filled, &original));
    let (accepted, unknown) = match crate::accept::mutated(served, attempt.view, object.take()) {
        Ok(result) => result,
        Err(status) => return Ok(Err(status.message)),
    };
    *object = accepted;
    attempt.translate(object, served, false)?;
    if Object::of(object).kind() == served.kind.kind && attempt.request.subresource != "status" {
        (served.kind.default)(object);
    }
    Ok(Ok(unknown))
}

pub(super) fn mutate(attempt: &Attempt, object: &mut Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
    let (configurations, mut repeatable) = (configurations(attempt, registry::MUTATING_WEBHOOKS), Vec::new());
    for webhook in each(&configurations) {
        invoke(attempt, webhook, object, warnings)?;
        repeatable.extend((webhook.1.reinvocation_policy() == "IfNeeded").then(|| (webhook, object.clone())));
    }
    for (webhook, as_it_left_it) in repeatable {
        if as_it_left_it != *object {
            invoke(attempt, webhook, object, &mut Vec::new())?;
        }
    }
    Ok(())
}

pub(super) fn validate(attempt: &Attempt, object: &Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
    let (configurations, mut missing) = (configurations(attempt, registry::VALIDATING_WEBHOOKS), Vec::new());
    for webhook in each(&configurations) {
        let Some((_, call)) = call(attempt, webhook, object)? else { continue };
        match attempt.request.responses.find(&call) {
            Some(response) => drop(allowing(webhook.1, response, warnings)?),
            None => missing.push(call),
        }
    }
    if missing.is_empty() { Ok(()) } else { Err(Stop::Call(missing)) }
}
