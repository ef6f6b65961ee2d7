//! `Observe.TryPod`: checks a pod's admission, and has a node pull its image.

use crate::Sender;
use api::{Body, Reply, Request, Verb};
use authz::{Attributes, Identity, Verdict};
use front::image_trials::{ask_worker, order};
use front::{Answer, Front};
use objects::images::{self, by_pushed_name, is_built_in};
use objects::kinds::node::{self, CAPABILITY_IMAGE_CHECKS};
use objects::needs::{NodeChoice, tolerates};
use objects::views::{Node, Pod};
use objects::{Key, Record, Served, Status, Value, registry};
use protos::observe::try_pod_response::Image;
use protos::observe::{TryPodRequest, TryPodResponse};
use state::View;

/// Returns the pod as it would be stored, and the warnings.
async fn admit(
    front: &Front,
    (identity, origin): Sender,
    asked: &TryPodRequest,
) -> Result<(Value, Vec<String>), Status> {
    let served = Served::stored(registry::must(registry::POD));
    let namespace = asked.namespace.clone();
    let mut request = Request { origin, namespace, ..Request::new(identity, Verb::Create, served) };
    (request.options.dry_run, request.options.skips_quota) = (true, true);
    front.authorize_early(&request).await?;
    if asked.namespace.is_empty() {
        return Err(Status::bad_request("namespace: Required value"));
    }
    let parse = |request: &mut Request| Body::parse(&asked.pod).map(|body| request.body = body);
    match front.call_with_body(&mut request, asked.pod.len(), parse).await? {
        Answer::Reply(Reply::Value { value, warnings, .. }) => Ok((value, warnings)),
        _ => Err(Status::internal("a dry run did not return its object")),
    }
}

/// The registry applies the same rule to the pull.
fn check_grant(pod: Pod, name: String, view: &View) -> Image {
    let path = name.split_once('/').map_or("", |(_, path)| path);
    let repository = path.split([':', '@']).next().unwrap_or_default();
    let (owner, repository) = repository.split_once('/').unwrap_or((repository, ""));
    let (own, account) = (pod.namespace(), pod.spec().service_account_name());
    let attributes = Attributes {
        verb: "get",
        group: images::GROUP,
        resource: images::RESOURCE.into(),
        namespace: owner,
        name: repository,
        path: "",
    };
    if owner == own
        || matches!(authz::authorize(view, &Identity::service_account(own, account), &attributes), Verdict::Yes(_))
    {
        return Image::BuiltIn(name);
    }
    Image::Failure(format!(
        "the service account {own}/{account} may not pull it. To allow that, run: kubectl -n {owner} create rolebinding \
         {own}-{account}-pull --clusterrole balsa:image-puller --serviceaccount {own}:{account}"
    ))
}

/// Only a node that the pod could run on receives its pull Secrets. An image from an archive can be on some nodes only.
fn choose_node(pod: Pod, image: &str, preferred: &str, view: &View) -> Option<String> {
    let choice = NodeChoice::of(pod.spec());
    let is_allowed = |record: &&std::sync::Arc<Record>| {
        let node = record.view::<Node>();
        let mut taints = node.spec().taints().iter().filter(|taint| taint.effect() != "PreferNoSchedule");
        node::Summary::of(record).has_capability(CAPABILITY_IMAGE_CHECKS)
            && node.status().conditions().is_true("Ready")
            && choice.allows(&record.key.name, &record.header.labels)
            && taints.all(|taint| tolerates(pod.spec(), taint))
    };
    if let Some(record) = view.get(&Key::new(registry::NODE, "", preferred)).filter(is_allowed) {
        return Some(record.key.name.to_string());
    }
    let lacks_image = |record: &&std::sync::Arc<Record>| {
        let cached = record.view::<Node>().status().images();
        !cached.iter().flat_map(|one| one.names()).any(|name| name.ends_with(image))
    };
    let record = view.list(registry::NODE, "", None).filter(is_allowed).min_by_key(lacks_image)?;
    Some(record.key.name.to_string())
}

pub(crate) async fn try_pod(front: &Front, sender: Sender, asked: TryPodRequest) -> Result<TryPodResponse, Status> {
    let (pod, warnings) = admit(front, sender, &asked).await?;
    let mut response = TryPodResponse { warnings, ..TryPodResponse::default() };
    if asked.skip_image {
        return Ok(response);
    }
    let (view, name) = (front.store.view(), Pod::of(&pod).spec().containers().first().unwrap_or_default().image());
    let built_in = if is_built_in(name) {
        Some(name.into())
    } else {
        by_pushed_name(name, &asked.namespace, &view).map_err(|error| Status::internal(error.to_string()))?
    };
    response.image = Some(if let Some(name) = built_in {
        check_grant(Pod::of(&pod), name, &view)
    } else if let Some(node) = choose_node(Pod::of(&pod), name, &asked.node, &view) {
        let order = order(&pod, &view);
        drop(view);
        response.node = node;
        ask_worker(front, &response.node, order).await.unwrap_or_else(Image::Unchecked)
    } else {
        Image::Unchecked("no ready node with containerd could run the pod".into())
    });
    Ok(response)
}
