//! Chooses the port that a lone Dockerfile publishes. Pure.
//!
//! `EXPOSE` also names the ports of debuggers, metrics and base images, which Docker would not open.

use super::Model;
use super::routes::tcp_ports;
use anyhow::{Result, bail};
use inventory::Inventory;
use objects::Value;
use objects::views::Service;
use std::collections::BTreeSet;

/// The customary ports of HTTP servers.
const HTTP_PORTS: [u16; 5] = [80, 3000, 5000, 8000, 8080];

fn choose(exposed: &BTreeSet<u16>, published: &BTreeSet<u16>) -> Result<Vec<u16>> {
    let kept = Vec::from_iter(exposed.intersection(published).copied());
    if !kept.is_empty() {
        return Ok(kept);
    }
    if exposed.len() <= 1 {
        return Ok(Vec::from_iter(exposed.iter().copied()));
    }
    let customary = Vec::from_iter(HTTP_PORTS.into_iter().filter(|port| exposed.contains(port)));
    if customary.len() != 1 {
        let listed = Vec::from_iter(exposed.iter().map(u16::to_string)).join(", ");
        bail!("the image exposes the ports {listed}; choose one with --publish PORT, or pass --host NAME=SERVICE:PORT");
    }
    Ok(customary)
}

/// `asked` are the values of `--publish`. Without any, the ports that are already published stay.
pub(crate) fn publish(model: &mut Model, asked: &[u16], cluster: &Inventory) -> Result<()> {
    let present = cluster.get("Service", &model.namespace, &format!("{}-published", model.name));
    let present = present.into_iter().flat_map(|service| Service::of(service).spec().ports());
    let published = BTreeSet::from_iter(present.filter_map(|port| port.port()?.try_into().ok()));
    for service in model.services_mut().values_mut() {
        let exposed = BTreeSet::from_iter(tcp_ports(service).iter().map(|port| port.target));
        let chosen = if asked.is_empty() { choose(&exposed, &published)? } else { asked.into() };
        if let Some(keys) = service.as_object_mut() {
            keys.insert("ports".into(), Value::from_iter(chosen.iter().map(|port| format!("{port}:{port}"))));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_port_is_published_unless_more_already_are() {
        let chosen = |exposed: &[u16], published: &[u16]| {
            choose(&exposed.iter().copied().collect(), &published.iter().copied().collect()).ok()
        };
        assert_eq!(chosen(&[9229, 3000], &[]), Some(vec![3000]));
        assert_eq!(chosen(&[6379], &[80]), Some(vec![6379]));
        assert_eq!(chosen(&[80, 443, 9229], &[80, 443]), Some(vec![80, 443]));
        assert_eq!([chosen(&[80, 8080], &[]), chosen(&[5432, 9187], &[])], [None, None]);
    }
}
