//! Finds the service behind each `--host`, and clears the ports 80 and 443 for the ingress proxy. Pure.

use super::fields::{is_true, scalar};
use super::images::ARCHITECTURES;
use super::ports::{self, Port};
use super::{Model, Options, enabled_services};
use anyhow::{Context, Result, bail, ensure};
use objects::{Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

const PROXY_PORTS: [u16; 2] = [80, 443];
/// The customary names of Traefik's entry points for those ports.
const PUBLIC_ENTRY_POINTS: [&str; 5] = ["web", "websecure", "web-secure", "http", "https"];

/// `NAME[=SERVICE[:PORT]]`.
#[derive(Clone, Debug)]
pub struct Host {
    pub written: String,
    pub name: String,
    service: Option<String>,
    port: Option<u16>,
    /// The workload that has served the host so far.
    pub remembered: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub host: String,
    pub path: String,
    /// As the file writes it.
    pub service: String,
    pub port: u16,
}

type Services = BTreeMap<String, Value>;

impl FromStr for Host {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Host> {
        let (name, backend) = text.split_once('=').unwrap_or((text, ""));
        let (service, port) = backend.split_once(':').map_or((backend, None), |(service, port)| (service, Some(port)));
        let name = name.trim_end_matches('.').to_lowercase();
        let is_label = |label: &str| oci::is_component(label) && !label.contains('_') && label.len() < 64;
        ensure!(
            name.len() < 240 && name.split('.').all(is_label) && name.parse::<std::net::IpAddr>().is_err(),
            "must be a DNS name such as shop.example.com, without a scheme, a port or a wildcard"
        );
        let port =
            port.map(str::parse::<std::num::NonZeroU16>).transpose().context("the port must be from 1 to 65535")?;
        let service = if service.is_empty() { None } else { Some(service.into()) };
        Ok(Host { written: text.into(), name, service, port: port.map(u16::from), remembered: None })
    }
}

impl Host {
    /// Whether it was written with its service or its port.
    pub fn is_explicit(&self) -> bool {
        self.service.is_some() || self.port.is_some()
    }
}

/// The translation reports the entries that are invalid.
fn parsed(entry: &Value) -> Vec<Port> {
    ports::parse(entry.clone(), &mut Vec::new()).unwrap_or_default()
}

pub(crate) fn tcp_ports(service: &Value) -> Vec<Port> {
    let entries = service.items("ports").iter().chain(service.items("expose"));
    entries.flat_map(parsed).filter(|port| port.protocol == "TCP").collect()
}

pub(crate) fn only<T: Ord>(items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut distinct = BTreeSet::from_iter(items);
    if distinct.len() == 1 { distinct.pop_first() } else { None }
}

fn is_traefik(service: &Value) -> bool {
    let name = service.text("image").rsplit('/').next().unwrap_or("");
    name.split([':', '@']).next() == Some("traefik")
}

/// By their keys in lowercase, without the prefix.
fn traefik_labels(service: &Value) -> BTreeMap<String, String> {
    let of_swarm = super::Fields::of("", service.at("deploy").clone()).pairs("labels");
    let labels = service.at("labels").as_object().into_iter().flatten().chain(&of_swarm);
    labels
        .filter_map(|(key, value)| Some((key.to_lowercase().strip_prefix("traefik.")?.into(), scalar(value)?)))
        .collect()
}

/// Splits a rule at each `||` outside parentheses.
fn alternatives(rule: &str) -> Vec<String> {
    let mut depth = 0_i64;
    let parts = rule.split(|letter| {
        depth += i64::from(letter == '(') - i64::from(letter == ')');
        depth == 0 && letter == '|'
    });
    parts.filter(|part| !part.is_empty()).map(String::from).collect()
}

fn rules(service: &Value) -> Vec<String> {
    let labels = traefik_labels(service);
    if labels.get("enable").is_some_and(|flag| !is_true(&flag.as_str().into())) {
        return Vec::new();
    }
    labels
        .into_iter()
        .filter(|(key, _)| key.starts_with("http.routers.") && key.ends_with(".rule"))
        .flat_map(|(_, rule)| alternatives(&rule))
        .collect()
}

/// The path prefix of a rule that otherwise matches only hosts.
fn path_of(rule: &str) -> Result<String> {
    let (mut terms, mut path) = (rule.split(['&', '|']).map(|term| term.trim_matches([' ', '(', ')'])), None);
    let unknown = terms.find(|term| match term.split(['`', '"']).collect::<Vec<_>>()[..] {
        [""] | ["Host(", ..] => false,
        ["PathPrefix(", prefix, ""] => path.replace(prefix).is_some(),
        _ => true,
    });
    ensure!(unknown.is_none(), "Traefik's rule {rule} matches more than hosts and one PathPrefix");
    Ok(path.unwrap_or("/").into())
}

fn is_public(entry_point: &str, services: &Services) -> bool {
    let mut commands =
        services.values().filter(|one| is_traefik(one)).map(|proxy| proxy.at("command").to_string().to_lowercase());
    let flags = PROXY_PORTS.map(|port| format!("--entrypoints.{entry_point}.address=:{port}"));
    PUBLIC_ENTRY_POINTS.contains(&entry_point)
        || commands.any(|command| command.split(['"', ' ', '\\']).any(|word| flags.iter().any(|flag| flag == word)))
}

/// A route without its login, its list of addresses or its private port would be open to all.
fn require_no_restriction(service: &Value, services: &Services) -> Result<()> {
    let defined = Vec::from_iter(services.values().flat_map(|one| traefik_labels(one).into_keys()));
    for (key, names) in traefik_labels(service) {
        let is_restriction = key.starts_with("frontend.") || key.ends_with(".tls.options");
        ensure!(!is_restriction, "the label traefik.{key} cannot be applied");
        if key.starts_with("http.") && key.ends_with(".entrypoints") {
            let has_public = names.to_lowercase().split(',').any(|name| is_public(name.trim(), services));
            ensure!(has_public, "Traefik's entry point {names} may be private");
        }
        if !key.ends_with(".middlewares") {
            continue;
        }
        for name in names.split(',').map(|name| name.trim().trim_end_matches("@docker")) {
            let harmless =
                ["redirectscheme", "compress"].map(|ty| format!("http.middlewares.{}.{ty}", name.to_lowercase()));
            let is_harmless = defined.iter().any(|key| harmless.iter().any(|prefix| key.starts_with(prefix)));
            ensure!(is_harmless, "Traefik's middleware {name} cannot be applied");
        }
    }
    for proxy in services.values().filter(|one| is_traefik(one)) {
        let settings = format!("{}{}", proxy.at("command"), proxy.at("environment")).to_lowercase();
        ensure!(!settings.contains("middlewares"), "the middlewares of Traefik's entry points cannot be applied");
    }
    Ok(())
}

fn publishes(service: &Value, is_wanted: fn(u16) -> bool) -> bool {
    tcp_ports(service).iter().any(|port| port.published.is_some_and(is_wanted))
}

fn names_host(rule: &str, host: &Host) -> bool {
    rule.split(['`', '"']).any(|word| word.eq_ignore_ascii_case(&host.name))
}

fn is_built_server(service: &Value) -> bool {
    !service.at(ARCHITECTURES).is_null() && !tcp_ports(service).is_empty()
}

/// The services behind a host. Only Traefik's rules can give it several.
fn choose<'a>(host: &Host, services: &'a Services) -> Result<Vec<(&'a String, &'a Value)>> {
    let having = |is_it: &dyn Fn(&Value) -> bool| {
        Vec::from_iter(services.iter().filter(|(_, one)| !is_traefik(one) && is_it(one)))
    };
    let gone = |name: &str| {
        format!(
            "it leads to {name}, which is not an enabled service of this project; move it with --host {0}=SERVICE, or drop it \
             with --remove-host {0}",
            host.name
        )
    };
    if let Some(name) = &host.service {
        let named = services.get_key_value(name).filter(|(_, service)| !is_traefik(service));
        return Ok(vec![named.with_context(|| gone(name))?]);
    }
    let named = having(&|service| rules(service).iter().any(|rule| names_host(rule, host)));
    if !named.is_empty() {
        return Ok(named);
    }
    if let Some(workload) = &host.remembered {
        let same = services.iter().find(|(name, _)| super::label(name) == *workload);
        return Ok(vec![same.with_context(|| gone(workload))?]);
    }
    let signs: [fn(&Value) -> bool; 4] = [
        |service| !rules(service).is_empty() || publishes(service, |port| port == 80),
        |service| !service.at(ARCHITECTURES).is_null() && publishes(service, |_| true),
        is_built_server,
        |_| true,
    ];
    let mut found = signs.iter().map(|sign| having(sign)).find(|found| !found.is_empty()).unwrap_or_default();
    // A stock image with a rule for another host can be a tool, such as a database console.
    if found.iter().all(|(_, one)| !rules(one).is_empty() && !is_built_server(one)) {
        found.extend(having(&is_built_server));
    }
    let names = Vec::from_iter(found.iter().map(|(name, _)| name.as_str())).join(", ");
    ensure!(found.len() == 1, "it could lead to {names}; choose one with --host {}=SERVICE", host.name);
    Ok(found)
}

fn port_of(service: &Value) -> Option<u16> {
    let (ports, labels) = (tcp_ports(service), traefik_labels(service));
    let labelled = labels.iter().filter(|(key, _)| key.starts_with("http.") && key.ends_with(".port"));
    let among = |is_it: fn(&Port) -> bool| only(ports.iter().filter(|port| is_it(port)).map(|port| port.target));
    only(labelled.filter_map(|(_, port)| port.parse().ok()))
        .or(among(|port| port.published == Some(80)))
        .or(among(|port| port.target != 443 && port.published != Some(443)))
}

fn routes_of(host: &Host, services: &Services) -> Result<BTreeSet<Route>> {
    let mut routes = BTreeSet::new();
    for (name, service) in choose(host, services)? {
        ensure!(
            !super::tasks::is_scheduled(service),
            "{name} runs on a schedule; choose a server with --host {}=SERVICE",
            host.name
        );
        let Some(port) = host.port.or(port_of(service)) else {
            bail!("the HTTP port of {name} is not known; specify it as --host {}={name}:PORT", host.name);
        };
        let mut rules = rules(service);
        if rules.iter().any(|rule| names_host(rule, host)) {
            rules.retain(|rule| names_host(rule, host));
        }
        let paths =
            require_no_restriction(service, services).and_then(|()| rules.iter().map(|rule| path_of(rule)).collect());
        let mut paths: Vec<String> = paths.map_err(|why| {
            anyhow::anyhow!("services.{name}: {why}; remove that, or deploy with --no-host and write an Ingress with the same effect")
        })?;
        if paths.is_empty() {
            paths.push("/".into());
        }
        routes.extend(paths.into_iter().map(|path| Route {
            host: host.name.clone(),
            path,
            service: name.clone(),
            port,
        }));
    }
    Ok(routes)
}

/// Returns whether the service published a port of the proxy.
fn unpublish(service: &mut Value) -> bool {
    let collides = |port: &Port| port.published.is_some_and(|published| PROXY_PORTS.contains(&published));
    let (colliding, mut kept): (Vec<Value>, Vec<Value>) =
        service.items("ports").iter().cloned().partition(|entry| parsed(entry).iter().any(collides));
    if colliding.is_empty() {
        return false;
    }
    let mut exposed = service.items("expose").to_vec();
    for port in colliding.iter().flat_map(parsed) {
        let inside = format!("{}/{}", port.target, port.protocol);
        match port.published {
            Some(published) if !collides(&port) => kept.push(format!("{published}:{inside}").into()),
            _ => exposed.push(inside.into()),
        }
    }
    service.set("ports", kept);
    service.set("expose", exposed);
    true
}

impl Model {
    /// The names of the workloads that the ingress proxy replaces.
    pub fn proxies(&self) -> Vec<String> {
        self.services().filter(|(_, service)| is_traefik(service)).map(|(name, _)| super::label(name)).collect()
    }

    /// Adds a note for each change to the project.
    pub fn route(&mut self, hosts: &[Host], options: &Options, notes: &mut Vec<String>) -> Result<Vec<Route>> {
        if hosts.is_empty() {
            return Ok(Vec::new());
        }
        let (enabled, mut routes) = (enabled_services(self, options, &mut Vec::new())?, Vec::new());
        for host in hosts {
            routes.extend(routes_of(host, &enabled).with_context(|| format!("--host {}", host.name))?);
        }
        let places = BTreeSet::from_iter(routes.iter().map(|route| (&route.host, &route.path)));
        ensure!(
            places.len() == routes.len(),
            "--host: a name has two services for one path; specify --host NAME=SERVICE once"
        );
        notes.extend(
            routes.iter().map(|Route { host, path, service, port }| format!("{host}{path} leads to {service}:{port}")),
        );
        let (services, proxies) =
            (self.services_mut(), Vec::from_iter(enabled.iter().filter(|(_, one)| is_traefik(one))));
        for (name, _) in &proxies {
            services.remove(*name);
            notes.push(format!(
                "{name} is left out with its configuration files, because the ingress proxy replaces Traefik"
            ));
        }
        for (name, service) in services.iter_mut().filter(|(name, _)| enabled.contains_key(*name)) {
            service.object("depends_on").retain(|other, _| proxies.iter().all(|(proxy, _)| *proxy != other));
            if unpublish(service) {
                notes.push(format!(
                    "{name} does not publish the ports 80 and 443, because the ingress proxy serves them"
                ));
            }
            if routes.iter().any(|route| route.service == *name) {
                service.object("labels").retain(|key, _| !key.starts_with("traefik."));
            }
        }
        Ok(routes)
    }
}
