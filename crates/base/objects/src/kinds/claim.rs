//! The claims that make cluster IPs, pool addresses and node ports unique.
//!
//! The API creates and deletes a claim in the transaction of the Service that holds the value. Users can create
//! further IPAddress objects, which reserves their addresses. Node port claims are not served.

use super::age;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::validate::NameRule;
use crate::views::IPAddress;
use crate::{Key, Timestamp, Value, ValueExt, json, schema};
use k8s_openapi::api::networking::v1;

pub const IP_ADDRESS: Kind = Kind {
    id: registry::IP_ADDRESS,
    group: "networking.k8s.io",
    kind: "IPAddress",
    plural: "ipaddresses",
    singular: "ipaddress",
    short_names: &["ip"],
    namespaced: false,
    schema: "io.k8s.api.networking.v1.IPAddress",
    define: schema::define::<v1::IPAddress>,
    name_rule: NameRule::PathSegment,
    columns: &[column("ParentRef", TEXT)],
    row,
    validate: validate_address,
    validate_update: |new, old, errors| crate::validate::immutable(new, old, "spec.parentRef", errors),
    ..BASE
};

pub const NODE_PORT_CLAIM: Kind = Kind {
    id: registry::NODE_PORT_CLAIM,
    group: "internal.balsa.dev",
    kind: "NodePortClaim",
    plural: "nodeportclaims",
    singular: "nodeportclaim",
    short_names: &[],
    columns: &[column("Age", TEXT)],
    row: |claim, now| vec![age(claim, now)],
    internal: true,
    validate: super::core::validate_nothing,
    read_only: Some("claims are created and deleted with their holder"),
    ..IP_ADDRESS
};

/// Makes the ID of a custom kind unique.
pub const KIND_ID_CLAIM: Kind = Kind {
    id: registry::KIND_ID_CLAIM,
    kind: "KindIdClaim",
    plural: "kindidclaims",
    singular: "kindidclaim",
    ..NODE_PORT_CLAIM
};

/// Assigns a subnet of the pod network to a node. It outlives the Node, so that a worker that registers again keeps it.
pub const SUBNET_CLAIM: Kind = Kind {
    id: registry::SUBNET_CLAIM,
    kind: "SubnetClaim",
    plural: "subnetclaims",
    singular: "subnetclaim",
    ..NODE_PORT_CLAIM
};

/// The claim at `key` for the object at `holder`.
pub fn object(key: &Key, holder: &Key, uid: &str, now: Timestamp) -> Value {
    let (kind, holder_kind) = (registry::must(key.kind), registry::must(holder.kind));
    json!({
        "apiVersion": kind.api_version(), "kind": kind.kind,
        "metadata": {"name": key.name.as_str(), "uid": uid, "creationTimestamp": now.rfc3339()},
        "spec": {"parentRef": {
            "group": holder_kind.group, "resource": holder_kind.plural,
            "namespace": holder.namespace.as_str(), "name": holder.name.as_str(),
        }},
    })
}

fn validate_address(claim: &Value, errors: &mut crate::FieldErrors) {
    let name = claim.text("metadata.name");
    if !name.parse::<std::net::IpAddr>().is_ok_and(|address| address.to_string() == name) {
        errors.invalid("metadata.name", claim.at("metadata.name"), "must be an IP address in its canonical form");
    }
    super::require(claim, "", &["spec.parentRef.name", "spec.parentRef.resource"], errors);
}

/// Whether the claim at `key` belongs to a Service that has its address. Only a change of that Service may change it.
pub fn is_held(key: &Key, objects: &dyn crate::strategy::Objects) -> bool {
    if key.kind != registry::IP_ADDRESS {
        return false;
    }
    let Some(claim) = objects.get(key).map(|record| record.view::<IPAddress>()) else { return false };
    let parent = claim.spec().parent_ref();
    let service = objects.get(&Key::new(registry::SERVICE, parent.namespace(), parent.name()));
    let claims = registry::must(registry::SERVICE).strategy.claims;
    service.zip(claims).is_some_and(|(service, claims)| claims(&service.value()).contains(key))
}

fn row(claim: &Value, _: Timestamp) -> Vec<Value> {
    let parent = IPAddress::of(claim).spec().parent_ref();
    let resource = format!("{}.{}", parent.resource(), parent.group()).to_lowercase();
    let parts = [resource.trim_end_matches('.'), parent.namespace(), parent.name()];
    vec![Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("/").into()]
}
