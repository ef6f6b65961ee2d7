//! Service account tokens: their claims, what makes them valid, and the volume that gives a pod one.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin.

use crate::accept::{TOKEN_REQUEST, accept};
use crate::hooks::Attempt;
use crate::{Call, Context, Reply, Request, Step, Stop};
use authz::Identity;
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::token::{self, VOLUME_PREFIX};
use objects::views::{AuthenticationTokenRequest, BoundObjectReference, Pod, Secret, ServiceAccount};
use objects::{FieldErrors, Key, KindId, Record, Status, Timestamp, Value, ValueExt, json, registry};
use state::View;

pub const DEFAULT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// A token outlives the deletion timestamp of an object that it is bound to by this long.
const DELETION_GRACE_MS: i64 = 60_000;
/// Allows for the clocks of the masters.
const NOT_BEFORE_SLACK_S: i64 = 300;
const BOUND: [(&str, KindId); 3] = [("pod", registry::POD), ("secret", registry::SECRET), ("node", registry::NODE)];

/// A value of the signing Secret.
pub fn setting(view: &View, name: &str) -> Option<String> {
    String::from_utf8(
        BASE64_STANDARD.decode(Secret::of(&view.get(&token::signing_secret())?.parsed()).data().get(name)?).ok()?,
    )
    .ok()
}

/// The issuer is also the audience of the API.
pub fn issuer(view: &View) -> String {
    setting(view, "issuer").map_or(DEFAULT_ISSUER.into(), |issuer| issuer.trim().into())
}

/// `lifetime` is the time of issue and the seconds from then; without it the token does not expire.
pub fn claims(
    view: &View,
    account: &Record,
    bound: Option<&Record>,
    audiences: &[Value],
    lifetime: Option<(Timestamp, i64)>,
) -> Value {
    let (issuer, reference) =
        (issuer(view), |record: &Record| json!({"name": record.key.name, "uid": record.header.uid}));
    let mut private = json!({"namespace": account.key.namespace, "serviceaccount": reference(account)});
    if let Some(bound) = bound {
        private[registry::must(bound.key.kind).singular] = reference(bound);
        let node = bound.header.node_name.as_ref().and_then(|node| view.get(&Key::new(registry::NODE, "", node)));
        node.inspect(|node| private["node"] = reference(node));
    }
    let subject = Identity::service_account(&account.key.namespace, &account.key.name).user;
    let mut claims = json!({"iss": issuer, "sub": subject, "aud": if audiences.is_empty() { json!([issuer]) } else { json!(audiences) }, "kubernetes.io": private});
    if let Some((now, seconds)) = lifetime.map(|(now, seconds)| (now.0 / 1_000, seconds)) {
        (claims["iat"], claims["nbf"], claims["exp"]) = (now.into(), now.into(), (now + seconds).into());
    }
    claims
}

/// The `status` of a TokenReview, for claims whose signature is valid. No audience means that of the API.
pub fn review(view: &View, claims: &Value, audiences: &[String], now: Timestamp) -> Result<Value, String> {
    let (private, seconds, own) = (&claims["kubernetes.io"], now.0 / 1_000, [issuer(view)]);
    if claims["exp"].as_i64().is_some_and(|end| seconds >= end)
        || claims["nbf"].as_i64().is_some_and(|start| seconds + NOT_BEFORE_SLACK_S < start)
    {
        return Err("the token has expired or is not valid yet".into());
    }
    // A token for the API stays valid when the issuer is renamed.
    let has = |audience: &&String| {
        claims.items("aud").iter().any(|given| given == *audience || (**audience == own[0] && *given == claims["iss"]))
    };
    let shared: Vec<&String> = if audiences.is_empty() { &own[..] } else { audiences }.iter().filter(has).collect();
    if shared.is_empty() {
        return Err(format!("the token is for the audiences {}", claims["aud"]));
    }
    let (namespace, mut extra) = (private.text("namespace"), json!({}));
    let is_checked = |field: &str| {
        field == "serviceaccount" || (private[field].is_object() && (field != "node" || private["pod"].is_null()))
    };
    for (field, kind) in
        [("serviceaccount", registry::SERVICE_ACCOUNT)].into_iter().chain(BOUND).filter(|(field, _)| is_checked(field))
    {
        let found =
            view.get(&Key::new(kind, if kind == registry::NODE { "" } else { namespace }, private[field].text("name")));
        if !found.is_some_and(|found| {
            found.header.uid == private[field].text("uid")
                && found.header.deletion.is_none_or(|at| now.since_ms(at) < DELETION_GRACE_MS)
        }) {
            return Err(format!("the {field} {} of the token has been deleted", private[field]["name"]));
        }
    }
    for (field, part) in ["pod", "node"]
        .into_iter()
        .filter(|field| private[field].is_object())
        .flat_map(|field| [(field, "name"), (field, "uid")])
    {
        extra[format!("authentication.kubernetes.io/{field}-{part}")] = json!([private[field][part]]);
    }
    let mut user = crate::review::user_info(&Identity::service_account(namespace, private.text("serviceaccount.name")));
    (user["uid"], user["extra"]) = (private.at("serviceaccount.uid").clone(), extra);
    Ok(json!({"authenticated": true, "user": user, "audiences": shared}))
}

fn bound_object<'a>(request: &Request, reference: BoundObjectReference, view: &'a View) -> Result<&'a Record, Status> {
    let (name, kinds) = (reference.name(), BOUND.map(|(_, kind)| registry::must(kind)));
    let unknown =
        || Status::bad_request("a token can be bound to a Pod, a Secret or a Node").at("spec.boundObjectRef.kind");
    let kind = kinds.into_iter().find(|kind| kind.kind == reference.kind()).ok_or_else(unknown)?;
    let record = view
        .get(&Key::new(kind.id, if kind.namespaced { &request.namespace } else { "" }, name))
        .ok_or_else(|| Status::not_found(kind, name))?;
    if kind.id == registry::POD && record.view::<Pod>().spec().service_account_name() != request.name {
        return Err(Status::bad_request(format!("pod {name:?} runs with another service account"))
            .at("spec.boundObjectRef.name"));
    }
    match reference.uid() {
        uid if uid.is_empty() || uid == record.header.uid => Ok(record),
        uid => Err(Status::conflict(
            kind,
            name,
            &format!("the UID in the bound object reference ({uid}) does not match the UID in record"),
        )),
    }
}

/// The subresource `token` of a ServiceAccount.
pub(crate) fn issue(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let (mut asked, mut warnings) = accept(request, &TOKEN_REQUEST, request.body.value.clone())?;
    let (account, mut errors) = (crate::read::find(request, view)?, FieldErrors::default());
    let attempt = Attempt::creation(request, view);
    AuthenticationTokenRequest::edit(&mut asked).spec().expiration_seconds().set_default(token::DEFAULT_S);
    AuthenticationTokenRequest::edit(&mut asked).metadata().namespace().set(request.namespace.as_str());
    attempt.mutate(&mut asked, &mut warnings)?;
    let named = AuthenticationTokenRequest::of(&asked);
    if !["", &request.name].contains(&named.name()) {
        errors.invalid("metadata.name", &named.name().into(), "must match the name of the service account");
    }
    if !["", &account.header.uid].contains(&named.uid()) {
        let why = "the UID in the token request does not match the UID of the service account";
        return Err(Status::conflict(request.served.kind, &request.name, why).into());
    }
    AuthenticationTokenRequest::edit(&mut asked).spec().expiration_seconds().set_default(token::DEFAULT_S);
    token::validate_lifetime(&AuthenticationTokenRequest::of(&asked).spec().tree(), "spec", &mut errors);
    if !errors.is_empty() {
        return Err(Status::invalid(
            &objects::Kind { kind: TOKEN_REQUEST.kind, group: TOKEN_REQUEST.group, ..registry::CUSTOM },
            &request.name,
            errors,
        )
        .into());
    }
    let metadata = [
        ("name", request.name.clone()),
        ("namespace", request.namespace.clone()),
        ("uid", account.header.uid.to_string()),
        ("creationTimestamp", context.now.rfc3339()),
    ];
    for (field, value) in metadata {
        asked["metadata"][field] = value.into();
    }
    if AuthenticationTokenRequest::of(&asked).spec().audiences().is_empty() {
        AuthenticationTokenRequest::edit(&mut asked).spec().audiences().set(json!([issuer(view)]));
    }
    attempt.validate(&asked, &mut warnings)?;
    let bound = AuthenticationTokenRequest::of(&asked)
        .spec()
        .bound_object_ref()
        .present()
        .map(|reference| bound_object(request, reference, view))
        .transpose()?;
    let seconds = AuthenticationTokenRequest::of(&asked).spec().expiration_seconds().unwrap_or(0);
    let claims = claims(
        view,
        account,
        bound,
        &AuthenticationTokenRequest::of(&asked).spec().audiences().to_vec(),
        Some((context.now, seconds)),
    );
    let signed = if request.options.dry_run {
        "".into()
    } else {
        request.responses.get(Call::Sign(claims))?.clone().map_err(Status::unavailable)?
    };
    asked["status"] = json!({"token": signed, "expirationTimestamp": context.now.plus_secs(seconds).rfc3339()});
    Ok(Step::Answer(Reply::Value { value: asked, created: true, warnings }))
}

/// Mounts a token, the CA and the namespace into every container of a new pod, unless the pod or its account opts out.
pub(crate) fn mount(pod: &mut Value, account: ServiceAccount, view: &View, rng: &mut stdx::Rng) {
    let is_wanted = Pod::of(pod)
        .spec()
        .automount_service_account_token()
        .or(account.automount_service_account_token())
        .unwrap_or(true);
    if !is_wanted || view.get(&token::signing_secret()).is_none() {
        return;
    }
    let volume = token::volume_of(pod).cloned().unwrap_or_else(|| {
        json!({"name": ([VOLUME_PREFIX, &rng.suffix(5)].concat()), "projected": {"defaultMode": 420, "sources": [
            {"serviceAccountToken": {"expirationSeconds": token::OF_DEFAULT_VOLUME_S, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
        ]}})
    });
    token::mount_everywhere(pod, &volume, |_| true);
}
