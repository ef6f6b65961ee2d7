//! Who may use a repository. Pure.

use crate::Error;
use crate::catalog::references::images_in;
use authz::{Attributes, Identity, Verdict};
use objects::Record;
use objects::images::{GROUP, RESOURCE};
use objects::views::Pod;
use oci::Repository;
use state::View;

/// An empty `name` stands for all repositories, and an empty namespace for all namespaces.
pub(crate) fn authorize(
    view: &View,
    identity: &Identity,
    verb: &str,
    namespace: &str,
    name: &str,
) -> Result<(), Error> {
    let attributes = Attributes { verb, group: GROUP, resource: RESOURCE.into(), namespace, name, path: "" };
    match authz::authorize(view, identity, &attributes) {
        Verdict::Yes(_) => Ok(()),
        Verdict::No(why) => Err(Error::Denied(why)),
    }
}

/// A pod uses the images of its own namespace, and those that its service account may pull.
fn authorize_pod(view: &View, pod: &Record, repository: &Repository) -> Result<(), Error> {
    let (own, other) = (pod.key.namespace.as_str(), repository.namespace.as_str());
    if own == other {
        return Ok(());
    }
    let pod = pod.contents();
    let account =
        Some(Pod::of(&pod).spec().service_account_name()).filter(|name| !name.is_empty()).unwrap_or("default");
    authorize(view, &Identity::service_account(own, account), "get", other, &repository.name).map_err(|_| {
        Error::Denied(format!(
            "the service account {own}/{account} may not pull from {repository}. To allow it, run: kubectl -n {other} \
             create rolebinding {own}-{account}-pull --clusterrole balsa:image-puller --serviceaccount {own}:{account}"
        ))
    })
}

/// A worker pulls only for its pods, and for those that are moving to it with their volumes. With `uid`, only the rights of
/// that pod count.
pub(crate) fn authorize_node(view: &View, node: &str, uid: Option<&str>, repository: &Repository) -> Result<(), Error> {
    let mut result = Err(Error::Denied(format!("no pod on node {node} uses {repository}")));
    for pod in view.pods_of_node(node).filter(|pod| uid.is_none_or(|uid| pod.header.uid == uid)) {
        if result.is_err() && images_in(pod, view).any(|image| image.repository == *repository) {
            result = authorize_pod(view, pod, repository);
        }
    }
    let may_pull = |pod: &Record| {
        images_in(pod, view).any(|image| image.repository == *repository)
            && authorize_pod(view, pod, repository).is_ok()
    };
    if result.is_err() && uid.is_none() && api::move_plan::arriving_pods(node, view).any(|pod| may_pull(pod)) {
        return Ok(());
    }
    result
}
