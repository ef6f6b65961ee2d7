//! Serves discovery, the OpenAPI documents and the version.

use crate::{accept, aggregation, document, json_response, monitoring};
use api::{discovery, openapi};
use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, header};
use objects::Status;
use state::View;

/// The aggregated form of discovery that a client asks for: its version, and how the answer is marked.
/// Clients name all that they know; the newest is the best. kubectl before 1.30 knows only v2beta1.
fn aggregated_version(accept: &str) -> Option<(&'static str, &'static str)> {
    let asks_for = |version: &str| {
        accept.split(',').any(|media| {
            let parameters: Vec<&str> = media.split(';').map(str::trim).collect();
            parameters.contains(&"g=apidiscovery.k8s.io") && parameters.contains(&format!("v={version}").as_str())
        })
    };
    let known = [
        ("v2", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
        ("v2beta1", "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"),
    ];
    known.into_iter().find(|(version, _)| asks_for(version))
}

fn typed(mut response: Response, content_type: &'static str) -> Result<Response, Status> {
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    Ok(response)
}

pub(crate) fn serve(view: &View, address: &str, parts: &[&str], headers: &HeaderMap) -> Result<Response, Status> {
    let installed = aggregation::groups(view);
    // Only its own server knows the resources of an APIService. Given the older form, clients ask for each group.
    let aggregated = aggregated_version(accept(headers)).filter(|_| installed.is_empty());
    match parts {
        ["version"] => document(Some(discovery::version("unknown"))),
        [root @ ("api" | "apis")] if let Some((version, content_type)) = aggregated => {
            let body = discovery::aggregated(*root == "api", version, view);
            typed(
                json_response(200, if *root == "api" { body } else { monitoring::listed_in(body) }.to_string()),
                content_type,
            )
        }
        ["api"] => document(Some(discovery::legacy_root(true, address, view))),
        ["apis"] => {
            let mut root = monitoring::listed_in(discovery::legacy_root(false, address, view));
            if let Some(groups) = root["groups"].as_array_mut() {
                groups.retain(|group| installed.iter().all(|other| other["name"] != group["name"]));
                groups.extend(installed);
            }
            document(Some(root))
        }
        ["api", version] => document(discovery::resources("", version, view)),
        ["apis", group] => {
            document(installed.into_iter().find(|one| one["name"] == *group).or_else(|| discovery::group(group, view)))
        }
        ["apis", group, version] => document(discovery::resources(group, version, view)),
        ["openapi", "v2"] => {
            let (body, content_type) = crate::swagger::negotiate(accept(headers), view);
            typed(Response::new(Body::from(body)), content_type)
        }
        ["openapi", "v3"] => document(Some(openapi::index(view))),
        ["openapi", "v3", rest @ ..] if let Some(json) = openapi::document(&rest.join("/"), view) => {
            Ok(json_response(200, json))
        }
        _ => document(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_every_age_get_the_discovery_they_know() {
        let of = |accept: &str| aggregated_version(accept).map(|(version, _)| version);
        let beta = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";
        let v2 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
        assert_eq!(of(&format!("{beta},application/json")), Some("v2beta1"));
        assert_eq!(of(&format!("{v2},{beta},application/json")), Some("v2"));
        assert_eq!(of("application/json;as=APIGroupDiscoveryList; g=apidiscovery.k8s.io; v=v2"), Some("v2"));
        assert_eq!(of("application/json;g=apidiscovery.k8s.io;v=v3"), None);
        assert_eq!(of("application/json"), None);
    }
}
