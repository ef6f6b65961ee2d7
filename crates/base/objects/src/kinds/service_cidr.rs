//! ServiceCIDR: a further range for cluster IPs.
//!
//! Rules: kubernetes.io/docs/tasks/network/extend-service-ip-ranges.

use super::age;
use super::net::texts;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::views::{Condition, Object, ServiceCIDR};
use crate::{FieldErrors, Value, ValueExt, schema};
use ipnet::IpNet;

/// The object that shows the ranges of the cluster's settings.
pub const DEFAULT_NAME: &str = "kubernetes";
/// The reason of a range that is still routed, and from which nothing is allocated.
pub const TERMINATING: &str = "Terminating";

pub const KIND: Kind = Kind {
    id: registry::SERVICE_CIDR,
    group: "networking.k8s.io",
    kind: "ServiceCIDR",
    plural: "servicecidrs",
    singular: "servicecidr",
    namespaced: false,
    has_status: true,
    schema: "io.k8s.api.networking.v1.ServiceCIDR",
    define: schema::define::<k8s_openapi::api::networking::v1::ServiceCIDR>,
    columns: &[column("CIDRs", TEXT), column("Age", TEXT)],
    row: |range, now| vec![texts(range, "spec.cidrs").join(",").into(), age(range, now)],
    validate,
    validate_update: |new, old, errors| {
        if !ServiceCIDR::of(new).spec().cidrs().to_vec().starts_with(&ServiceCIDR::of(old).spec().cidrs().to_vec()) {
            errors.invalid(
                "spec.cidrs",
                &ServiceCIDR::of(new).spec().cidrs().tree(),
                "field is immutable, except to add a second IP family",
            );
        }
    },
    ..BASE
};

/// The valid entries of `spec.cidrs`.
pub fn cidrs(range: &Value) -> Vec<IpNet> {
    texts(range, "spec.cidrs")
        .into_iter()
        .filter_map(|text| text.parse().ok())
        .map(|cidr: IpNet| cidr.trunc())
        .collect()
}

/// The condition `Ready`, or null.
pub fn readiness(range: &Value) -> Condition<'_> {
    Object::of(range).status().conditions().find("Ready")
}

fn validate(range: &Value, errors: &mut FieldErrors) {
    super::require(range, "", &["spec.cidrs"], errors);
    for (i, cidr) in range.items("spec.cidrs").iter().enumerate() {
        if cidr.as_str().is_none_or(|text| text.parse::<IpNet>().is_err()) {
            errors.invalid(format!("spec.cidrs[{i}]"), cidr, "must be a valid CIDR value");
        }
    }
    let n_v4 = cidrs(range).iter().filter(|cidr| cidr.addr().is_ipv4()).count();
    if n_v4 > 1 || cidrs(range).len() - n_v4 > 1 {
        errors.invalid("spec.cidrs", range.at("spec.cidrs"), "may specify no more than one CIDR for each IP family");
    }
}
