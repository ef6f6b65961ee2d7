//! Chooses the IP families, cluster IPs and node ports of a Service.
//!
//! A value is free if its claim object does not exist. The claims are created in the Service's transaction, so a
//! concurrent choice of the same value fails there and is drawn again.

use super::{KIND, address_claim, claims, has_node_ports, is_headless, needs_health_check, port_at, port_claim};
use crate::kinds::net::{each, texts};
use crate::kinds::node::{external_addresses, internal_addresses};
use crate::network::{self, AddressRange, Settings, offset_address};
use crate::strategy::Objects;
use crate::views::{Endpoints, Service, ServicePort, ServiceType};
use crate::{FieldErrors, Key, Status, Value, ValueExt, json, registry, tunnel_port};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use stdx::Rng;

fn invalid(service: Service, path: &str, value: &Value, why: &str) -> Status {
    let mut errors = FieldErrors::default();
    errors.invalid(path, value, why);
    Status::invalid(&KIND, service.name(), errors)
}

/// Completes `spec.ipFamilies` and `spec.ipFamilyPolicy` from the request and the cluster's families.
pub(super) fn choose_families(
    service: &mut Value,
    old: Option<&Value>,
    objects: &dyn Objects,
    _: &mut Rng,
) -> Result<(), Status> {
    if Service::of(service).spec().type_() == ServiceType::ExternalName {
        return Ok(());
    }
    let configured: Vec<&str> =
        Settings::of(objects).service_cidrs.iter().map(|cidr| network::family(cidr.addr())).collect();
    let has_selector = !Service::of(service).spec().selector().is_empty();
    // The endpoints of such a Service are the user's, so the cluster's families do not limit it.
    let is_unlimited = is_headless(Service::of(service)) && !has_selector;
    let available = if is_unlimited { [&configured[..], &["IPv4", "IPv6"]].concat() } else { configured };
    if Service::of(service).spec().ip_family_policy().is_empty() {
        Service::edit(service).spec().ip_family_policy().set(if is_unlimited {
            "RequireDualStack"
        } else {
            "SingleStack"
        });
    }
    let policy = Service::of(service).spec().member("ipFamilyPolicy").to_value();
    let mut families: Vec<String> = texts(service, "spec.ipFamilies").into_iter().map(String::from).collect();
    for (field, what) in [("spec.clusterIPs", "cluster IPs"), ("spec.ipFamilies", "IP families")] {
        if policy == "SingleStack" && service.items(field).len() == 2 {
            let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
            return Err(invalid(Service::of(service), "spec.ipFamilyPolicy", &policy, &why));
        }
    }
    let given = super::cluster_ips(service).into_iter().skip(families.len());
    families.extend(given.map(|address| network::family(address).to_string()));
    // A headless Service that gains a selector keeps the families that it only prefers.
    let is_kept = policy == "PreferDualStack"
        && is_headless(Service::of(service))
        && old.is_some_and(|old| {
            Service::of(old).spec().ip_family_policy() == policy && texts(old, "spec.ipFamilies") == families
        });
    for (i, family) in families.iter().enumerate() {
        if !is_kept && ["IPv4", "IPv6"].contains(&family.as_str()) && !available.contains(&family.as_str()) {
            let path = format!("spec.ipFamilies[{i}]");
            return Err(invalid(Service::of(service), &path, &json!(family), "not configured on this cluster"));
        }
    }
    if policy == "RequireDualStack" && available.len() < 2 {
        let why = "this cluster is not configured for dual-stack services";
        return Err(invalid(Service::of(service), "spec.ipFamilyPolicy", &policy, why));
    }
    let wanted = if policy == "SingleStack" { 1 } else { 2 };
    for family in available {
        if families.len() < wanted && !families.iter().any(|chosen| chosen == family) {
            families.push(family.into());
        }
    }
    Service::edit(service).spec().ip_families().set(families);
    Ok(())
}

/// Finds a free offset in `0..size`. The lowest `band` offsets are used last, which keeps them for explicit requests.
fn draw(size: u64, band: u64, rng: &mut Rng, is_free: impl Fn(u64) -> bool) -> Option<u64> {
    let band = if band < size { band } else { 0 };
    let start = band + rng.below(size - band);
    (start..size).chain(band..start).chain(0..band).find(|offset| is_free(*offset))
}

struct Allocator<'a> {
    settings: Settings,
    objects: &'a dyn Objects,
    /// The claims of the stored version of the Service.
    own: BTreeSet<Key>,
    rng: &'a mut Rng,
}

pub(super) fn allocate(
    service: &mut Value,
    old: Option<&Value>,
    objects: &dyn Objects,
    rng: &mut Rng,
) -> Result<(), Status> {
    tunnel_port::check(registry::SERVICE, tunnel_port::in_service, (service, old), objects)?;
    let own = old.map(claims).unwrap_or_default().into_iter().collect();
    let mut allocator = Allocator { settings: Settings::of(objects), objects, own, rng };
    let is_unchanged = |field: &&str| old.is_some_and(|old| old.at(field) == service.at(field));
    if !["spec.externalIPs", "spec.ports"].iter().all(is_unchanged) {
        allocator.check_external_ips(Service::of(service))?;
    }
    if Service::of(service).spec().type_() != ServiceType::ExternalName && !is_headless(Service::of(service)) {
        allocator.cluster_ips(service)?;
    }
    if has_node_ports(service) {
        allocator.node_ports(service)?;
    }
    Ok(())
}

/// The TCP ports of SSH, the ingress proxy and the masters.
const PROTECTED_PORTS: [i64; 5] = [22, 80, 443, 6_443, 6_444];

impl Allocator<'_> {
    /// An external IP must not capture the traffic of a load balancer, of a pod, or of the nodes' own servers (CVE-2020-8554).
    fn check_external_ips(&self, service: Service) -> Result<(), Status> {
        let tcp = service.spec().ports().iter().filter(|port| port.protocol() == "TCP");
        let protected =
            tcp.filter_map(|port| port_at(&port.tree(), "port")).find(|port| PROTECTED_PORTS.contains(port));
        let mut node_addresses: BTreeSet<IpAddr> = BTreeSet::new();
        if protected.is_some() && !service.spec().external_ips().is_empty() {
            for node in self.objects.all(registry::NODE).map(|node| node.value()) {
                node_addresses.extend(internal_addresses(&node).into_iter().chain(external_addresses(&node)));
            }
        }
        let masters =
            self.objects.get(&Key::new(registry::ENDPOINTS, "default", "kubernetes")).map(|stored| stored.parsed());
        let masters = masters
            .iter()
            .flat_map(|endpoints| Endpoints::of(endpoints).subsets())
            .flat_map(|subset| subset.addresses());
        let masters: BTreeSet<IpAddr> = masters.filter_map(|address| address.ip().parse().ok()).collect();
        for (i, entry) in service.spec().external_ips().iter().enumerate() {
            let Ok(address) = entry.trim().parse() else { continue };
            let why = match protected {
                _ if self.settings.load_balancer_pool.iter().any(|range| range.contains(address)) => {
                    "is in the load balancer pool; use type LoadBalancer with spec.loadBalancerIP".into()
                }
                _ if self.settings.pod_cidrs.iter().any(|range| range.contains(&address)) => {
                    "is in the pod network; use an address outside the cluster that is routed to a worker".into()
                }
                Some(port) if node_addresses.contains(&address) => {
                    format!("is the address of a node, whose port {port} is reserved; use another port, or an Ingress")
                }
                Some(port) if masters.contains(&address) => {
                    format!("is the address of a master, whose port {port} is reserved; use another port")
                }
                _ => continue,
            };
            return Err(invalid(service, &format!("spec.externalIPs[{i}]"), &entry.into(), &why));
        }
        Ok(())
    }

    fn cluster_ips(&mut self, service: &mut Value) -> Result<(), Status> {
        let mut addresses = super::cluster_ips(service);
        let name = (Service::of(service).namespace(), Service::of(service).name());
        for (i, family) in texts(service, "spec.ipFamilies").into_iter().enumerate() {
            let Some(cidr) = self.settings.service_cidr(family) else { continue };
            let of_family = self.settings.open_cidrs().filter(|cidr| network::family(cidr.addr()) == family);
            let ranges: Vec<AddressRange> = of_family.map(AddressRange::hosts).collect();
            let is_taken = |address: IpAddr| {
                self.objects.get(&address_claim(address)).is_some()
                    || self.settings.reserved_for(address).is_some_and(|owner| owner != name)
            };
            let Some(&address) = addresses.get(i) else {
                // Kubernetes' static band: a sixteenth of the range, from 16 to 256 addresses.
                let drawn = ranges.iter().find_map(|range| {
                    let (band, at) = ((range.size() / 16).clamp(16, 256), |offset| offset_address(range.first, offset));
                    draw(range.size(), band, self.rng, |offset| !is_taken(at(offset))).map(at)
                });
                let address = drawn.ok_or_else(|| {
                    Status::internal(format!(
                        "failed to allocate a serviceIP: range is full: every address of {cidr} is in use; delete a \
                         Service, create a ServiceCIDR, or widen serviceCIDRs in the ConfigMap kube-system/balsa-network"
                    ))
                })?;
                addresses.push(address);
                continue;
            };
            let problem = match () {
                () if self.own.contains(&address_claim(address)) => continue,
                () if !ranges.iter().any(|range| range.contains(address)) => {
                    format!("the provided IP ({address}) is not in the valid range. The range of valid IPs is {cidr}")
                }
                () if is_taken(address) => "provided IP is already allocated".into(),
                () => continue,
            };
            let why = format!("failed to allocate IP {address}: {problem}");
            return Err(invalid(
                Service::of(service),
                "spec.clusterIPs",
                &Service::of(service).spec().cluster_ips().tree(),
                &why,
            ));
        }
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        Service::edit(service).spec().cluster_ip().set(addresses.first().cloned().unwrap_or_default());
        Service::edit(service).spec().cluster_ips().set(addresses);
        Ok(())
    }

    fn node_ports(&mut self, service: &mut Value) -> Result<(), Status> {
        let (mut used, mut by_port) = (BTreeSet::new(), BTreeMap::new());
        for (i, port) in Service::of(service).spec().ports().iter().enumerate() {
            if let Some(number) = port_at(&port.tree(), "nodePort") {
                self.check_port(service, &format!("spec.ports[{i}].nodePort"), number)?;
                used.insert(number);
                by_port.insert(port.port(), number);
            }
        }
        let health = port_at(service, "spec.healthCheckNodePort");
        if let Some(number) = health {
            self.check_port(service, "spec.healthCheckNodePort", number)?;
            if !used.insert(number) {
                let why = "provided port is already allocated";
                return Err(invalid(Service::of(service), "spec.healthCheckNodePort", &json!(number), why));
            }
        }
        if Service::of(service).spec().allocate_load_balancer_node_ports() != Some(false) {
            for port in each(service, "spec.ports").filter(|port| port_at(port, "nodePort").is_none()) {
                // The same port over TCP and UDP shares one node port.
                let number = match by_port.get(&ServicePort::of(port).port()) {
                    Some(number) => *number,
                    None => self.draw_port(&mut used)?,
                };
                by_port.insert(ServicePort::of(port).port(), number);
                ServicePort::edit(port).node_port().set(number);
            }
        }
        if needs_health_check(Service::of(service)) && health.is_none() {
            Service::edit(service).spec().health_check_node_port().set(self.draw_port(&mut used)?);
        }
        Ok(())
    }

    fn check_port(&self, service: &Value, path: &str, number: i64) -> Result<(), Status> {
        let (range, claim) = (&self.settings.node_ports, port_claim(number));
        let why = match () {
            () if self.own.contains(&claim) => return Ok(()),
            () if !u16::try_from(number).is_ok_and(|number| range.contains(&number)) => format!(
                "provided port is not in the valid range. The range of valid ports is {}-{}",
                range.start(),
                range.end()
            ),
            () if self.objects.get(&claim).is_some() => "provided port is already allocated".into(),
            () => return Ok(()),
        };
        Err(invalid(Service::of(service), path, &json!(number), &why))
    }

    fn draw_port(&mut self, used: &mut BTreeSet<i64>) -> Result<i64, Status> {
        let (first, last) = (i64::from(*self.settings.node_ports.start()), *self.settings.node_ports.end());
        let size = self.settings.node_ports.len() as u64;
        let port = |offset: u64| first + offset as i64;
        let is_free = |offset| {
            port(offset) != tunnel_port::PORT
                && !used.contains(&port(offset))
                && self.objects.get(&port_claim(port(offset))).is_none()
        };
        // Kubernetes' static band: a thirty-second of the range, from 16 to 128 ports.
        let number = draw(size, (size / 32).clamp(16, 128), self.rng, is_free).map(port).ok_or_else(|| {
            Status::internal(format!(
                "failed to allocate a nodePort: range is full: every port of {first}-{last} is in use; delete a \
                 Service, or widen nodePortRange in the ConfigMap kube-system/balsa-network"
            ))
        })?;
        used.insert(number);
        Ok(number)
    }
}
