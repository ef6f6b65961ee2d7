//! The cluster's settings for the ingress proxy, which are stored in the ConfigMap `kube-system/balsa-edge`.

use crate::strategy::Objects;
use crate::views::ConfigMap;
use crate::{FieldErrors, Key, Value, ValueExt, json, registry};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

const NAME: &str = "balsa-edge";
const KEYS: [&str; 7] =
    ["accessLog", "acmeCA", "acmeDirectory", "acmeEmail", "ingressAddress", "proxyProtocol", "trustedProxies"];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub access_log: bool,
    /// The peers whose forwarding headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// Connections from `trusted_proxies` start with a PROXY protocol header.
    pub proxy_protocol: bool,
}

/// Where Ingresses are published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngressAddress {
    /// At the address of every worker.
    Workers,
    /// At one address of the pool, which can be chosen.
    Pool(Option<IpAddr>),
}

impl IngressAddress {
    fn parse(text: &str) -> Result<IngressAddress, String> {
        match (text, text.parse()) {
            ("", _) => Ok(IngressAddress::Workers),
            ("pool", _) => Ok(IngressAddress::Pool(None)),
            (_, Ok(address)) => Ok(IngressAddress::Pool(Some(address))),
            (_, Err(_)) => Err("must be \"pool\", or an address of loadBalancerPool".into()),
        }
    }

    pub fn of(objects: &dyn Objects) -> IngressAddress {
        let stored = objects.get(&key()).map(|record| record.value()).unwrap_or_default();
        IngressAddress::parse(ConfigMap::of(&stored).data().get("ingressAddress").unwrap_or_default().trim())
            .unwrap_or(IngressAddress::Workers)
    }
}

pub fn key() -> Key {
    Key::new(registry::CONFIG_MAP, "kube-system", NAME)
}

/// Parses addresses and CIDRs that are separated by commas or white space.
pub fn networks(text: &str) -> Result<Vec<IpNet>, String> {
    let parse = |one: &str| {
        let network = one.parse().or_else(|_| one.parse::<IpAddr>().map(IpNet::from));
        network.map_err(|_| format!("must list addresses or CIDRs, which {one:?} is not"))
    };
    text.split([',', ' ', '\t', '\r', '\n']).filter(|one| !one.is_empty()).map(parse).collect()
}

/// Parses the spellings that Go's `strconv.ParseBool` accepts.
pub fn flag(text: &str) -> Result<bool, String> {
    match text {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
        _ => Err("must be \"true\" or \"false\"".into()),
    }
}

fn check_acme_setting(key: &str, text: &str) -> Result<(), String> {
    let is_word = !text.contains(|one: char| one.is_whitespace() || one.is_control());
    let (is_valid, remedy) = match key {
        "acmeDirectory" => (
            is_word && !text.contains('@') && text.strip_prefix("https://").is_some_and(|rest| !rest.is_empty()),
            "must be the https URL of an ACME directory",
        ),
        "acmeEmail" => (is_word && text.contains('@') && !text.contains([',', '?']), "must be one email address"),
        _ => (text.contains("-----BEGIN CERTIFICATE-----"), "must be certificates in PEM"),
    };
    if is_valid || text.is_empty() { Ok(()) } else { Err(remedy.into()) }
}

impl Settings {
    fn parse(data: &Value, errors: &mut FieldErrors) -> Settings {
        let mut settings = Settings::default();
        for (key, value) in data.as_object().into_iter().flatten() {
            let (path, text) = (format!("data[{key}]"), value.as_str().unwrap_or("").trim());
            let parsed = match key.as_str() {
                "accessLog" => flag(text).map(|is_on| settings.access_log = is_on),
                "proxyProtocol" => flag(text).map(|is_on| settings.proxy_protocol = is_on),
                "trustedProxies" => networks(text).map(|networks| settings.trusted_proxies = networks),
                "ingressAddress" => IngressAddress::parse(text).map(drop),
                "acmeCA" | "acmeDirectory" | "acmeEmail" => check_acme_setting(key, text),
                _ => {
                    errors.unsupported(path, &json!(key), &KEYS);
                    continue;
                }
            };
            if let Err(why) = parsed {
                errors.invalid(path, value, &why);
            }
        }
        if settings.proxy_protocol && settings.trusted_proxies.is_empty() {
            errors.required("data[trustedProxies]", "list the load balancers that send the PROXY protocol");
        }
        settings
    }

    pub fn of(objects: &dyn Objects) -> Settings {
        let stored = objects.get(&key()).map(|record| record.value()).unwrap_or_default();
        Settings::parse(&ConfigMap::of(&stored).data().tree(), &mut FieldErrors::default())
    }

    pub fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&peer))
    }
}

pub(crate) fn validate(config_map: &Value, errors: &mut FieldErrors) {
    if (config_map.text("metadata.namespace"), config_map.text("metadata.name")) == ("kube-system", NAME) {
        Settings::parse(config_map.at("data"), errors);
    }
}
