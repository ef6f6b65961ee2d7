//! Connects the image registry to this master's membership, credentials and API.

use anyhow::Result;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use front::Front;
use http_body_util::BodyExt;
use image_registry::{Health, Limits, Masters, Member, Registry};
use member::config::MasterConfig;
use member::files::DataDir;
use protos::cluster as pb;
use raft_node::Node;
use std::io;
use std::sync::Arc;
use tonic::Status;

/// Metadata of `RemoveMember` and `ReplaceMember`. A new field would break the programs that construct those requests.
const DISCARD_LAYERS: &str = "balsa-discard-layers";
pub(crate) const DISCARD: &str = "pass --discard-layers";

struct Peers {
    config: MasterConfig,
    node: Node,
    client: outbound::streaming::Client,
}

#[async_trait::async_trait]
impl Masters for Peers {
    fn own_id(&self) -> u64 {
        self.node.id()
    }

    fn own_names(&self, view: &state::View) -> image_registry::OwnNames {
        image_registry::OwnNames { hosts: self.config.alt_names_in(view), port: self.config.api_port }
    }

    fn members(&self) -> Vec<Member> {
        let members = self.node.status().members.into_iter();
        members
            .map(|one| Member { id: one.id, name: one.member.name, address: one.member.api_addr, is_voter: one.voter })
            .collect()
    }

    async fn send(&self, to: &Member, request: Request) -> io::Result<Response> {
        let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
        Ok(self.client.send(&to.address, request).await?.map(Body::new))
    }
}

pub(crate) fn open(
    config: &MasterConfig,
    dir: &DataDir,
    node: &Node,
    front: &Front,
    threads: &tokio::runtime::Handle,
) -> Result<Arc<Registry>> {
    let limits = config.limits.clone().unwrap_or_default();
    let limits = Limits {
        total_bytes: limits.registry_bytes()?,
        namespace_bytes: limits.registry_namespace_bytes()?,
        keep_free_bytes: limits.registry_keep_free_bytes()?,
    };
    let peers = Peers {
        config: config.clone(),
        node: node.clone(),
        client: member::join::streaming_client(dir, authz::Role::Master),
    };
    Ok(Registry::open(front.clone(), Arc::new(peers), &dir.0, limits, threads.clone()))
}

/// Adds the registry's paths to those of REST.
pub(crate) fn route(registry: &Arc<Registry>, rest: Router) -> Router {
    let registry = registry.clone();
    let handler = axum::routing::any(move |request: Request| registry.handle(request));
    rest.route("/v2", handler.clone()).route("/v2/", handler.clone()).route("/v2/{*path}", handler)
}

pub(crate) fn status(registry: &Registry) -> Option<pb::RegistryStatus> {
    let Health { layers, bytes, bytes_max, under_replicated, missing } = registry.health();
    (layers > 0).then_some(pb::RegistryStatus { layers, bytes, bytes_max, under_replicated, missing })
}

pub(crate) fn add_metrics(registry: &Registry, scrape: &mut telemetry::Scrape) {
    let health = registry.health();
    for (name, help, value) in [
        ("balsa_registry_bytes", "The size of all image layers.", health.bytes),
        ("balsa_registry_limit_bytes", "The value of limits.registrySize.", health.bytes_max),
        (
            "balsa_registry_under_replicated_layers",
            "Layers on fewer than a majority of the voters.",
            health.under_replicated,
        ),
        ("balsa_registry_missing_layers", "Layers that no reachable master has.", health.missing),
    ] {
        scrape.add(name, help, &[], value as f64);
    }
}

pub(crate) fn with_flag<T>(message: T, name: &'static str, is_set: bool) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if is_set {
        request.metadata_mut().insert(name, tonic::metadata::MetadataValue::from_static("true"));
    }
    request
}

pub(crate) fn has_flag<T>(request: &tonic::Request<T>, name: &str) -> bool {
    request.metadata().get(name).is_some_and(|value| value == "true")
}

/// A request that takes a member out of the cluster.
pub fn removal<T>(message: T, discards_layers: bool) -> tonic::Request<T> {
    with_flag(message, DISCARD_LAYERS, discards_layers)
}

pub(crate) fn discards_layers<T>(request: &tonic::Request<T>) -> bool {
    has_flag(request, DISCARD_LAYERS)
}

/// Rejects the removal of a member that may have the last copy of a layer. `name` can also be its ID.
pub(crate) async fn require_other_copies(
    registry: &Registry,
    members: &[pb::Member],
    name: &str,
    remedy: &str,
) -> Result<(), Status> {
    for member in members.iter().filter(|member| member.name == name || format!("{:x}", member.id) == name) {
        let images = registry.images_only_on(member.id).await.map_err(|error| Status::internal(error.to_string()))?;
        if let Some(first) = images.first() {
            return Err(Status::failed_precondition(format!(
                "no reachable master other than {name} has all layers of {} images, such as {first}. Keep it running \
                 until `balsa status` reports enough copies, or {remedy} and push those images again",
                images.len()
            )));
        }
    }
    Ok(())
}
