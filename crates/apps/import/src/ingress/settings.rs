//! The settings of a whole ingress controller, as annotations.
//!
//! Sources: the ConfigMap page of ingress-nginx's manual, and the entry points page of Traefik's.

use edge_config::nginx::PREFIX;
use objects::kinds::net::texts;
use objects::views::Service;
use objects::{Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const ALLOWLIST: &str = "nginx.ingress.kubernetes.io/allowlist-source-range";
/// Keys of the ConfigMap that are also annotations.
const SAME: [&str; 7] = [
    "denylist-source-range",
    "ssl-redirect",
    "force-ssl-redirect",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-read-timeout",
    "proxy-send-timeout",
];
/// Parts of the keys that can keep a client from a backend.
const RESTRICTING: [&str; 9] = [
    "block-",
    "snippet",
    "modsecurity",
    "plugins",
    "bind-address",
    "whitelist",
    "allowlist",
    "denylist",
    "proxy-set-headers",
];
/// Starts of the keys that concern only the controller itself, or that are read together.
const INERT: [&str; 5] =
    ["allow-snippet-annotations", "annotation", "nginx-status-", "hsts", "strict-validate-path-type"];
const TRAEFIK_RESTRICTING: [&str; 8] = [
    "middlewares",
    "tls.options",
    "tls_options",
    "clientauth",
    "sourceranges",
    "configfile",
    "providers.file",
    "labelselector",
];

#[derive(Default)]
pub(super) struct Settings {
    /// Defaults for each Ingress.
    pub(super) annotations: BTreeMap<String, String>,
    /// The allowed ranges are those of a load balancer, so an Ingress cannot replace them.
    pub(super) has_outer_ranges: bool,
    /// The restrictions that no annotation expresses.
    pub(super) closing: BTreeSet<String>,
    pub(super) ignored: BTreeSet<String>,
}

impl Settings {
    fn set(&mut self, name: &str, value: &str) {
        if self.annotations.insert(format!("{PREFIX}{name}"), value.into()).is_some_and(|other| other != value) {
            self.closing.insert(format!("two different values of {name}"));
        }
    }

    pub(super) fn read_nginx(&mut self, data: &Value) {
        for (key, value) in data.as_object().into_iter().flatten() {
            let value = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().into());
            match key.as_str() {
                _ if value.is_empty() || INERT.iter().any(|start| key.starts_with(start)) => {}
                "whitelist-source-range" | "allowlist-source-range" => self.set("allowlist-source-range", &value),
                "enable-underscores-in-headers" => {
                    _ = self.annotations.insert("balsa.dev/underscores-in-headers".into(), value)
                }
                key if SAME.contains(&key) => self.set(key, &value),
                key if key.starts_with("global-auth-") && !data.text("global-auth-url").is_empty() => {
                    self.set(key.trim_start_matches("global-"), &value);
                }
                key if value != "false" && RESTRICTING.iter().any(|part| key.contains(part)) => {
                    _ = self.closing.insert(key.into())
                }
                key => _ = self.ignored.insert(key.into()),
            }
        }
        if data.text("hsts") != "false" {
            let age = data.at("hsts-max-age").as_str().unwrap_or("31536000");
            let subdomains = if data.text("hsts-include-subdomains") == "false" { "" } else { "; includeSubDomains" };
            let preload = if data.text("hsts-preload") == "true" { "; preload" } else { "" };
            self.annotations.insert("balsa.dev/hsts".into(), format!("max-age={age}{subdomains}{preload}"));
        }
    }

    /// `line` is an argument, a variable, or a line of the chart's values.
    pub(super) fn read_traefik(&mut self, line: &str) {
        let line = line.split('#').next().unwrap_or(line).trim().to_lowercase();
        if line.ends_with("[]") || line.ends_with("{}") {
            return;
        }
        self.closing.extend(
            TRAEFIK_RESTRICTING.iter().filter(|part| line.contains(*part)).map(|part| format!("Traefik's {part}")),
        );
        if line.contains("redirections") || line.contains("redirectto") {
            self.set("force-ssl-redirect", "true");
        }
        let lost = ["resolver", "proxyprotocol", "forwardedheaders"].into_iter().filter(|part| line.contains(part));
        self.ignored.extend(lost.map(|part| format!("Traefik's {part}")));
    }

    /// The Service in front of the controller.
    pub(super) fn read_service(&mut self, service: &Value) {
        let mut ranges = texts(service, "spec.loadBalancerSourceRanges");
        if ranges.is_empty() {
            ranges.extend(service.annotation("service.beta.kubernetes.io/load-balancer-source-ranges"));
        }
        if !ranges.is_empty() {
            self.set("allowlist-source-range", &ranges.join(","));
            self.has_outer_ranges = true;
        }
        for (key, value) in Service::of(service).metadata().annotations().iter() {
            if (key.contains("internal") && value != "false") || value == "internal" || value == "Internal" {
                self.closing.insert("an internal load balancer".into());
            }
        }
        if let Some(class) =
            Service::of(service).spec().member("loadBalancerClass").as_str().filter(|class| class.contains("tailscale"))
        {
            self.closing.insert(format!("the load balancer class {class}"));
        }
    }
}
