//! The cluster's network settings, which the ConfigMap `kube-system/balsa-network` stores.

use crate::kinds::service_cidr;
use crate::strategy::Objects;
use crate::views::{ConditionStatus, ConfigMap};
use crate::{FieldErrors, Key, Value, ValueExt, json, registry};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "balsa-network";
pub const POD_CIDRS: &str = "podCIDRs";
pub const NODE_CIDR_MASK_SIZE: &str = "nodeCIDRMaskSize";
pub const SERVICE_CIDRS: &str = "serviceCIDRs";
pub const NODE_PORT_RANGE: &str = "nodePortRange";
pub const LOAD_BALANCER_POOL: &str = "loadBalancerPool";
pub const ENCAPSULATION: &str = "encapsulation";
pub const STUB_DOMAINS: &str = "stubDomains";

pub const CLUSTER_DOMAIN: &str = "cluster.local";
/// The Service that leads to the masters, as (namespace, name).
pub const API_SERVICE: (&str, &str) = ("default", "kubernetes");
/// The Service whose address the DNS server of every worker has.
pub const DNS_SERVICE: (&str, &str) = ("kube-system", "kube-dns");
const API_OFFSET: u64 = 1;
const DNS_OFFSET: u64 = 10;

/// The default Service ranges. The first one that does not overlap the pod network is used.
const DEFAULT_V4: [&str; 3] = ["10.96.0.0/16", "172.30.0.0/16", "198.18.0.0/16"];
const DEFAULT_V6: [&str; 2] = ["fd00:10:96::/112", "fc00:10:96::/112"];
/// At most this many addresses of a range are allocated, which bounds the search for a free one.
const RANGE_MAX: u64 = 1 << 20;

/// Consecutive addresses of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    pub first: IpAddr,
    pub last: IpAddr,
}

/// One CIDR of a ServiceCIDR object.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AddedRange {
    pub cidr: IpNet,
    pub is_terminating: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    pub pod_cidrs: Vec<IpNet>,
    /// One for each family; the first is the cluster's default family.
    pub service_cidrs: Vec<IpNet>,
    /// The ranges of the ServiceCIDR objects that are in effect.
    pub added_ranges: Vec<AddedRange>,
    pub node_ports: RangeInclusive<u16>,
    pub load_balancer_pool: Vec<AddressRange>,
    /// Use VXLAN even between workers that share a link.
    pub always_vxlan: bool,
    pub stub_domains: StubDomains,
}

/// The DNS servers for the names at and below each domain, which is in lower case and has no trailing dot.
pub type StubDomains = BTreeMap<String, Vec<SocketAddr>>;

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// The address `offset` places after `first`.
pub fn offset_address(first: IpAddr, offset: u64) -> IpAddr {
    let sum = number(first).wrapping_add(offset.into());
    if first.is_ipv4() { IpAddr::V4((sum as u32).into()) } else { IpAddr::V6(sum.into()) }
}

/// `IPv4` or `IPv6`.
pub fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

pub fn key() -> Key {
    Key::new(registry::CONFIG_MAP, NAMESPACE, NAME)
}

impl AddressRange {
    /// The addresses of a network without its network address and its IPv4 broadcast address.
    pub fn hosts(network: IpNet) -> AddressRange {
        let (first, last) = (network.network(), network.broadcast());
        match number(last) - number(first) {
            0 | 1 => AddressRange { first, last },
            size if first.is_ipv4() => {
                AddressRange { first: offset_address(first, 1), last: offset_address(first, size as u64 - 1) }
            }
            _ => AddressRange { first: offset_address(first, 1), last },
        }
    }

    /// Parses an address, a CIDR or `FIRST-LAST`.
    fn parse(text: &str) -> Option<AddressRange> {
        if let Ok(network) = text.parse() {
            return Some(AddressRange::hosts(network));
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last): (IpAddr, IpAddr) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
        (first.is_ipv4() == last.is_ipv4() && first <= last).then_some(AddressRange { first, last })
    }

    /// The number of addresses that are allocated from this range.
    pub fn size(&self) -> u64 {
        (number(self.last) - number(self.first)).min(u128::from(RANGE_MAX - 1)) as u64 + 1
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let first = self.first;
        (0..self.size()).map(move |offset| offset_address(first, offset))
    }

    fn overlaps(&self, network: &IpNet) -> bool {
        self.first <= network.broadcast() && network.network() <= self.last
    }
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '\n']).map(str::trim).filter(|part| !part.is_empty())
}

fn default_service_cidrs(pod_cidrs: &[IpNet]) -> Vec<IpNet> {
    let mut families: Vec<bool> = pod_cidrs.iter().map(|cidr| cidr.addr().is_ipv4()).collect();
    if families.is_empty() {
        families.push(true);
    }
    families.dedup();
    let pick = |is_v4: &bool| {
        let candidates = if *is_v4 { &DEFAULT_V4[..] } else { &DEFAULT_V6[..] };
        let mut candidates = candidates.iter().filter_map(|text| text.parse::<IpNet>().ok());
        candidates.find(|candidate| !pod_cidrs.iter().any(|pods| overlap(pods, candidate)))
    };
    families.iter().take(2).filter_map(pick).collect()
}

fn service_cidrs(text: &str, pod_cidrs: &[IpNet]) -> Result<Vec<IpNet>, String> {
    let cidrs: Result<Vec<IpNet>, _> = list(text).map(|part| part.parse().map(|cidr: IpNet| cidr.trunc())).collect();
    let cidrs = cidrs.map_err(|_| "must be a comma-separated list of CIDRs, such as 10.96.0.0/16")?;
    if cidrs.len() > 2 || matches!(cidrs[..], [a, b] if a.addr().is_ipv4() == b.addr().is_ipv4()) {
        return Err("may specify no more than one CIDR for each IP family".into());
    }
    for cidr in &cidrs {
        if cidr.max_prefix_len() - cidr.prefix_len() < 4 {
            return Err(format!("{cidr} is too small: it must have at least 16 addresses"));
        }
        if let Some(pods) = pod_cidrs.iter().find(|pods| overlap(pods, cidr)) {
            return Err(format!("{cidr} must not overlap the pod network {pods}"));
        }
        if !pod_cidrs.is_empty() && !pod_cidrs.iter().any(|pods| pods.addr().is_ipv4() == cidr.addr().is_ipv4()) {
            return Err(format!("{cidr} is {}, but the pod network has no range of that family", family(cidr.addr())));
        }
    }
    Ok(if cidrs.is_empty() { default_service_cidrs(pod_cidrs) } else { cidrs })
}

/// The prefix length of a new node's IPv4 subnet. The default has 253 addresses for pods.
pub fn node_mask_size(text: &str) -> Result<u8, &'static str> {
    if text.trim().is_empty() {
        return Ok(24);
    }
    let size = text.trim().parse().ok().filter(|size| (22..=28).contains(size));
    size.ok_or("must be a prefix length from 22 (1,021 pods per node) to 28 (13 pods)")
}

fn node_ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    if text.trim().is_empty() {
        return Ok(30_000..=32_767);
    }
    let parsed = text.split_once('-').and_then(|(a, b)| Some(a.trim().parse().ok()?..=b.trim().parse().ok()?));
    parsed
        .filter(|range| *range.start() > 0 && !range.is_empty())
        .ok_or_else(|| "must be FIRST-LAST with ports from 1 to 65535, such as 30000-32767".into())
}

fn pool(text: &str, used: &[IpNet]) -> Result<Vec<AddressRange>, String> {
    let parse = |part: &str| {
        let range = AddressRange::parse(part).ok_or_else(|| {
            format!("{part:?} must be an address, a CIDR or FIRST-LAST, such as 192.0.2.10-192.0.2.50")
        })?;
        if [range.first, range.last].iter().any(|end| end.is_loopback() || end.is_unspecified() || end.is_multicast()) {
            return Err(format!("{part:?} must contain only unicast addresses that other hosts can reach"));
        }
        match used.iter().find(|network| range.overlaps(network)) {
            Some(network) => Err(format!("{part:?} must not overlap the pod or Service network {network}")),
            None => Ok(range),
        }
    };
    list(text).map(parse).collect()
}

/// The format is that of kube-dns.
fn stub_domains(text: &str) -> Result<StubDomains, String> {
    const DOMAINS_MAX: usize = 256;
    if text.trim().is_empty() {
        return Ok(StubDomains::new());
    }
    let listed: BTreeMap<String, Vec<String>> = serde_json::from_str(text)
        .map_err(|_| r#"must be JSON that maps domains to servers, such as {"corp.example": ["10.0.0.53"]}"#)?;
    if listed.len() > DOMAINS_MAX {
        return Err(format!("must have at most {DOMAINS_MAX} domains"));
    }
    let server = |text: &String| {
        let address = text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, 53)));
        let address = address.ok().filter(|address| address.port() != 0);
        address.ok_or_else(|| format!("the server {text:?} must be an IP address, with an optional port"))
    };
    let stub = |(domain, servers): (&String, &Vec<String>)| {
        let name = domain.trim_end_matches('.').to_lowercase();
        if !crate::validate::is_dns_subdomain(&name) || format!(".{name}").ends_with(&format!(".{CLUSTER_DOMAIN}")) {
            return Err(format!("{domain:?} must be a domain name outside {CLUSTER_DOMAIN}"));
        }
        if !(1..=3).contains(&servers.len()) {
            return Err(format!("{domain:?} must have one to three servers"));
        }
        Ok((name, servers.iter().map(server).collect::<Result<_, String>>()?))
    };
    listed.iter().map(stub).collect()
}

impl Settings {
    /// Reads the ConfigMap's `data`. An invalid value is reported in `errors` and replaced by its default.
    pub fn parse(data: &Value, errors: &mut FieldErrors) -> Settings {
        let mut invalid = |key: &str, why: String| errors.invalid(format!("data[{key}]"), &json!(data.text(key)), &why);
        let pod_cidrs: Vec<IpNet> =
            list(data.text(POD_CIDRS)).filter_map(|part| part.parse().ok().map(|cidr: IpNet| cidr.trunc())).collect();
        let service_cidrs = service_cidrs(data.text(SERVICE_CIDRS), &pod_cidrs).unwrap_or_else(|why| {
            invalid(SERVICE_CIDRS, why);
            default_service_cidrs(&pod_cidrs)
        });
        let node_ports = node_ports(data.text(NODE_PORT_RANGE)).unwrap_or_else(|why| {
            invalid(NODE_PORT_RANGE, why);
            30_000..=32_767
        });
        if let Err(why) = node_mask_size(data.text(NODE_CIDR_MASK_SIZE)) {
            invalid(NODE_CIDR_MASK_SIZE, why.into());
        }
        let used = [&pod_cidrs[..], &service_cidrs[..]].concat();
        let load_balancer_pool = pool(data.text(LOAD_BALANCER_POOL), &used).unwrap_or_else(|why| {
            invalid(LOAD_BALANCER_POOL, why);
            Vec::new()
        });
        if !["", "auto", "vxlan"].contains(&data.text(ENCAPSULATION)) {
            invalid(ENCAPSULATION, "must be \"auto\" or \"vxlan\"".into());
        }
        let always_vxlan = data.text(ENCAPSULATION) == "vxlan";
        let stub_domains = stub_domains(data.text(STUB_DOMAINS)).unwrap_or_else(|why| {
            invalid(STUB_DOMAINS, why);
            StubDomains::new()
        });
        crate::encryption::Settings::parse(data, errors);
        Settings {
            pod_cidrs,
            service_cidrs,
            added_ranges: Vec::new(),
            node_ports,
            load_balancer_pool,
            always_vxlan,
            stub_domains,
        }
    }

    /// The stored settings; the defaults while the ConfigMap does not exist.
    pub fn of(objects: &dyn Objects) -> Settings {
        let stored = objects.get(&key()).map(|record| record.value()).unwrap_or_default();
        let mut settings = Settings::parse(&ConfigMap::of(&stored).data().tree(), &mut FieldErrors::default());
        for record in objects.all(registry::SERVICE_CIDR).filter(|record| record.key.name != service_cidr::DEFAULT_NAME)
        {
            let range = record.parsed();
            let ready = service_cidr::readiness(&range);
            if ready.status() == ConditionStatus::True || ready.reason() == service_cidr::TERMINATING {
                let is_terminating = record.header.deletion.is_some();
                settings
                    .added_ranges
                    .extend(service_cidr::cidrs(&range).into_iter().map(|cidr| AddedRange { cidr, is_terminating }));
            }
        }
        settings
    }

    /// The ranges from which cluster IPs are allocated, those of the ConfigMap first.
    pub fn open_cidrs(&self) -> impl Iterator<Item = IpNet> {
        let added = self.added_ranges.iter().filter(|range| !range.is_terminating);
        self.service_cidrs.iter().copied().chain(added.map(|range| range.cidr))
    }

    /// The ranges that can contain cluster IPs, those of the ConfigMap first.
    pub fn routed_cidrs(&self) -> Vec<IpNet> {
        let mut all = self.service_cidrs.clone();
        for range in &self.added_ranges {
            if !all.iter().any(|known| known.contains(&range.cidr)) {
                all.push(range.cidr);
            }
        }
        all
    }

    /// The Service range of a family (`IPv4` or `IPv6`).
    pub fn service_cidr(&self, wanted: &str) -> Option<IpNet> {
        self.service_cidrs.iter().copied().find(|cidr| family(cidr.addr()) == wanted)
    }

    /// The cluster IP of `default/kubernetes`.
    pub fn api_address(&self) -> Option<IpAddr> {
        self.service_cidrs.first().map(|cidr| offset_address(cidr.network(), API_OFFSET))
    }

    /// The cluster IP of `kube-system/kube-dns`.
    pub fn dns_address(&self) -> Option<IpAddr> {
        self.service_cidrs.first().map(|cidr| offset_address(cidr.network(), DNS_OFFSET))
    }

    /// The system Service that a cluster IP is reserved for.
    pub fn reserved_for(&self, address: IpAddr) -> Option<(&'static str, &'static str)> {
        let reserved = [(self.api_address(), API_SERVICE), (self.dns_address(), DNS_SERVICE)];
        reserved.into_iter().find(|(own, _)| *own == Some(address)).map(|(_, service)| service)
    }
}

/// Validates a write to the settings' ConfigMap. The Service ranges must keep covering the users' cluster IPs.
pub fn validate(config_map: &Value, objects: &dyn Objects, errors: &mut FieldErrors) {
    let data = config_map.at("data");
    let settings = Settings { added_ranges: Settings::of(objects).added_ranges, ..Settings::parse(data, errors) };
    crate::encryption::validate_switch(data, objects, errors);
    if list(data.text(POD_CIDRS)).count() != settings.pod_cidrs.len() {
        let why = "must be networks in CIDR notation, separated by commas";
        errors.invalid(format!("data[{POD_CIDRS}]"), &json!(data.text(POD_CIDRS)), why);
    }
    if !errors.is_empty() || settings.service_cidrs == Settings::of(objects).service_cidrs {
        return;
    }
    for record in objects.all(registry::SERVICE) {
        let name = (record.key.namespace.as_str(), record.key.name.as_str());
        let service = record.value();
        let mut addresses = crate::kinds::service::cluster_ips(&service).into_iter();
        let is_outside = |address: &IpAddr| !settings.open_cidrs().any(|cidr| cidr.contains(address));
        if let Some(address) = addresses.find(is_outside).filter(|_| name != API_SERVICE && name != DNS_SERVICE) {
            let why = format!("must contain {address}, the cluster IP of {}; delete that Service first", record.key);
            return errors.invalid(format!("data[{SERVICE_CIDRS}]"), &json!(data.text(SERVICE_CIDRS)), &why);
        }
    }
}

/// A Service or Gateway on the nodes' addresses must not capture SSH, or the default ports of the masters.
pub const RESERVED_PORTS: [i64; 3] = [22, 6443, 6444];

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(data: Value) -> (Settings, Vec<String>) {
        let mut errors = FieldErrors::default();
        let settings = Settings::parse(&data, &mut errors);
        (settings, errors.0.into_iter().map(|error| error.path).collect())
    }

    #[test]
    fn default_service_ranges_follow_the_pod_network() {
        let ranges = |pods: &str| format!("{:?}", parse(json!({POD_CIDRS: pods})).0.service_cidrs);
        assert_eq!(ranges("10.244.0.0/16"), "[10.96.0.0/16]");
        assert_eq!(ranges("10.0.0.0/8"), "[172.30.0.0/16]");
        assert_eq!(ranges("fd00:1::/48, 10.244.0.0/16"), "[fd00:10:96::/112, 10.96.0.0/16]");
    }

    #[test]
    fn a_pool_lists_addresses_ranges_and_networks() {
        let (settings, errors) = parse(json!({LOAD_BALANCER_POOL: "192.0.2.1, 192.0.2.8/30,192.0.2.20 - 192.0.2.21"}));
        let all: Vec<IpAddr> = settings.load_balancer_pool.iter().flat_map(AddressRange::addresses).collect();
        assert_eq!(format!("{all:?} {errors:?}"), "[192.0.2.1, 192.0.2.9, 192.0.2.10, 192.0.2.20, 192.0.2.21] []");
    }

    #[test]
    fn invalid_values_name_their_key() {
        for (key, value) in [
            (SERVICE_CIDRS, "10.244.1.0/24"),
            (SERVICE_CIDRS, "10.1.0.0/29"),
            (SERVICE_CIDRS, "fd00::/112"),
            (SERVICE_CIDRS, "10.1.0.0/16,10.2.0.0/16"),
            (NODE_PORT_RANGE, "0-10"),
            (NODE_PORT_RANGE, "20-10"),
            (LOAD_BALANCER_POOL, "192.0.2.9-192.0.2.1"),
            (LOAD_BALANCER_POOL, "10.96.0.77"),
            (ENCAPSULATION, "gre"),
            (NODE_CIDR_MASK_SIZE, "16"),
        ] {
            assert_eq!(parse(json!({POD_CIDRS: "10.244.0.0/16", key: value})).1, [format!("data[{key}]")], "{value}");
        }
    }

    #[test]
    fn stub_domains_have_servers_and_lie_outside_the_cluster() {
        let parsed = stub_domains(r#"{"Corp.Example.": ["10.0.0.53", "[fd00::1]:5353"]}"#).unwrap();
        assert_eq!(format!("{parsed:?}"), r#"{"corp.example": [10.0.0.53:53, [fd00::1]:5353]}"#);
        for bad in [
            "corp",
            r#"{"a": ["10.0.0.1:0"]}"#,
            r#"{"a": []}"#,
            r#"{"a": ["ns.example"]}"#,
            r#"{"svc.cluster.local": ["10.0.0.1"]}"#,
        ] {
            assert!(stub_domains(bad).is_err(), "{bad}");
        }
    }
}
