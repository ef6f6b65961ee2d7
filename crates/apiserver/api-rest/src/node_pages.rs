//! The monitoring pages of a worker, under its Node.

use crate::stream;
use api::{Request, Verb};
use authz::Attributes;
use axum::response::Response;
use front::{Answer, Front};
use http::{HeaderValue, header};
use metering::Page;
use objects::Status;

/// The subresources that `serve` handles.
pub(crate) const SUBRESOURCES: [&str; 3] = ["metrics", "proxy", "stats"];

/// `proxied` is the path after `/proxy`.
fn page_of(subresource: &str, proxied: Option<&str>) -> Option<Page> {
    match proxied.map(Page::at) {
        // Existing scrape configurations expect the containers' series here.
        Some(Some(Page::Kubelet)) => Some(Page::Resource),
        Some(page) => page,
        None if subresource == "stats" => Some(Page::Summary),
        None => Some(Page::Worker),
    }
}

pub(crate) async fn serve(front: &Front, mut request: Request, proxied: Option<&str>) -> Result<Response, Status> {
    let Some(page) = page_of(&request.subresource, proxied) else {
        let why = "a node's proxy serves only pods, network, volumes, metrics, metrics/{cadvisor,probes,resource,slis} and stats/summary";
        return Err(Status::new(404, "NotFound", why));
    };
    if request.verb != Verb::Get {
        return Err(Status::method_not_allowed());
    }
    // Kubernetes requires `nodes/proxy`. The narrower right that its kubelet checks is enough for metrics.
    let resource = format!("nodes/{}", page.subresource());
    let narrow = Attributes { verb: "get", resource, name: &request.name, ..Attributes::default() };
    if page != Page::Pods && front.authorize(&request.identity, &narrow).is_ok() {
        request.subresource = page.subresource().into();
    }
    request.params = vec![("page".into(), page.name().into())];
    let Answer::Worker(call) = front.call(&request).await? else {
        return Err(Status::internal("unexpected result for a node's page"));
    };
    let mut response = stream::log(front, &call).await?;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(page.content_type()));
    Ok(response)
}
