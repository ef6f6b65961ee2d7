//! Leads the Service `kubernetes` to the addresses at which this worker reaches the masters.

use super::Context;
use crate::model::Name;
use crate::nft::Family;
use objects::network::{API_SERVICE, family};
use std::net::SocketAddr;

pub(crate) fn service() -> Name {
    (API_SERVICE.0.into(), API_SERVICE.1.into())
}

/// Those of the Service's `endpoints` that the worker reaches. Without any, the other addresses at which it reaches a master.
pub(super) fn targets(context: Context, family: Family, endpoints: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let reached = context.local.api.iter().copied().filter(|address| Family::of(address.ip()) == family);
    let (listed, others): (Vec<_>, Vec<_>) = reached.partition(|address| endpoints.contains(address));
    if !listed.is_empty() {
        return listed;
    }
    if others.is_empty() { endpoints } else { others }
}

/// A connection cannot be translated to the other IP family.
pub(crate) fn problem(context: Context) -> Option<String> {
    let (wanted, reached) =
        (family(context.cluster.settings.service_cidrs.first()?.addr()), context.local.api.first()?);
    if context.local.api.iter().any(|address| family(address.ip()) == wanted) {
        return None;
    }
    Some(format!(
        "pods cannot reach the API: the Service kubernetes is {wanted}, but this worker reaches the masters only at {reached}; \
         put an {wanted} address of a master into `masters`, or list the other family first in serviceCIDRs"
    ))
}
