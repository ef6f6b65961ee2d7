//! The Ingress annotations of other controllers that the built-in proxy does not implement. See also `nginx`.

use objects::Value;
use objects::views::Ingress;

/// Parts of the keys of other ingress controllers.
const FOREIGN: [&str; 17] = [
    "ingress.kubernetes.io/",
    "kubernetes.io/ingress.allow-http",
    "kubernetes.io/ingress.global-static-ip-name",
    "nginx.org/",
    "nginx.com/",
    "haproxy.org/",
    "haproxy.com/",
    "haproxy-ingress.github.io/",
    "konghq.com/",
    "projectcontour.io/",
    "traefik.",
    "k8s.apisix.apache.org/",
    "zalando.org/",
    "ingress.pomerium.io/",
    "higress.io/",
    "appprotect.f5.com/",
    "ingress.cilium.io/",
];

/// Words in the domains of controllers that are not listed above.
const PROXY_WORDS: [&str; 5] = ["ingress", "router", "haproxy", "nginx", "ngrok"];
/// Parts of names that ask for a restriction, whatever their domain.
const GUARDS: [&str; 6] = ["auth-type", "auth-url", "basic-auth", "whitelist", "allowlist", "source-range"];

/// Parts of the names of annotations that can keep a client from reaching a backend. Snippets, plugins and middlewares
/// can do anything.
const RESTRICTING: [&str; 30] = [
    "auth",
    "jwt",
    "oidc",
    "satisfy",
    "client-ca",
    "client-cert",
    "tls.options",
    "white",
    "allowlist",
    "allow-list",
    "allow_",
    "allowed_",
    "black",
    "block",
    "deny",
    "source-range",
    "cidrs",
    "security",
    "waf",
    "app-protect",
    "snippet",
    "middleware",
    "plugin",
    "policy",
    "policies",
    "skipper",
    "entrypoint",
    "private-ip",
    "/scheme",
    "/override",
];

/// Keys that contain such a part and restrict nothing.
const HARMLESS: [&str; 5] =
    ["limit-whitelist", "limit-allowlist", "ssl-policy", "referrer-policy", "content-security-policy"];

fn foreign(ingress: Ingress<'_>) -> impl Iterator<Item = (&str, &str)> {
    let annotations = ingress.metadata().annotations().iter();
    let annotations = annotations.map(|(key, value)| (key, value.trim()));
    annotations.filter(|(key, _)| is_foreign(key))
}

fn is_foreign(key: &str) -> bool {
    let (domain, name) = key.split_once('/').unwrap_or(("", key));
    FOREIGN.iter().any(|part| key.contains(part))
        || domain.split(['.', '-']).any(|word| PROXY_WORDS.contains(&word))
        || (!domain.is_empty() && GUARDS.iter().any(|part| name.contains(part)))
}

fn may_restrict(key: &str, value: &str) -> bool {
    let name = key.find('/').map_or(key, |slash| &key[slash..]).to_lowercase();
    let is_off = ["", "false", "none", "internet-facing"].contains(&value);
    // Any other entry point of Traefik may be an internal one.
    let is_public = name.contains("entrypoint")
        && value.split(',').all(|one| ["web", "websecure", "http", "https"].contains(&one.trim()));
    !is_off
        && !is_public
        && RESTRICTING.iter().any(|part| name.contains(part))
        && !HARMLESS.iter().any(|part| name.contains(part))
}

/// Whether the routes of an Ingress must not be served, because it asks for a restriction that is not applied.
pub fn is_closed(ingress: &Value) -> bool {
    foreign(Ingress::of(ingress)).any(|(key, value)| may_restrict(key, value))
}

/// One sentence for each annotation that is not applied. Those that close the Ingress come first.
pub fn problems(ingress: &Value) -> Vec<String> {
    let (closing, ignored): (Vec<_>, Vec<_>) =
        foreign(Ingress::of(ingress)).partition(|(key, value)| may_restrict(key, value));
    let closing = closing.into_iter().map(|(key, _)| {
        format!("the annotation {key} can restrict access and is not supported, so all routes of this Ingress return 503; remove it to serve them without the restriction")
    });
    let ignored = ignored.into_iter().map(|(key, _)| {
        let why =
            if key.starts_with(crate::nginx::PREFIX) { "is not implemented" } else { "is for another controller" };
        format!("the annotation {key} {why} and has no effect")
    });
    closing.chain(ignored).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn only_annotations_that_can_restrict_access_close_an_ingress() {
        for (key, value, expected) in [
            ("nginx.ingress.kubernetes.io/auth-type", "basic", true),
            ("nginx.ingress.kubernetes.io/auth-url", "http://a", true),
            ("nginx.ingress.kubernetes.io/auth-tls-verify-client", "on", true),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8", true),
            ("nginx.ingress.kubernetes.io/denylist-source-range", "10.0.0.0/8", true),
            ("nginx.ingress.kubernetes.io/configuration-snippet", "deny all;", true),
            ("traefik.ingress.kubernetes.io/router.middlewares", "a@kubernetescrd", true),
            ("traefik.ingress.kubernetes.io/router.entrypoints", "web,internal", true),
            ("haproxy.router.openshift.io/ip_whitelist", "10.0.0.0/8", true),
            ("ingress.bluemix.net/appid-auth", "a", true),
            ("k8s.ngrok.com/traffic-policy", "a", true),
            ("unknown.example/auth-type", "basic", true),
            ("acme.cert-manager.io/http01-override-ingress-name", "a", false),
            ("konghq.com/plugins", "key-auth", true),
            ("haproxy.org/allow-list", "10.0.0.1", true),
            ("alb.ingress.kubernetes.io/scheme", "internal", true),
            ("traefik.ingress.kubernetes.io/router.entrypoints", "web, websecure", false),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "", false),
            ("nginx.ingress.kubernetes.io/enable-global-auth", "false", false),
            ("nginx.ingress.kubernetes.io/limit-whitelist", "10.0.0.0/8", false),
            ("nginx.ingress.kubernetes.io/cors-allow-origin", "*", false),
            ("nginx.ingress.kubernetes.io/proxy-body-size", "8m", false),
            ("example.com/author", "a", false),
        ] {
            assert_eq!(is_closed(&json!({"metadata": {"annotations": {key: value}}})), expected, "{key}: {value}");
        }
    }

    #[test]
    fn a_key_of_ingress_nginx_is_not_called_another_controllers() {
        let problem = |key: &str| problems(&json!({"metadata": {"annotations": {key: "8k"}}})).concat();
        assert!(problem("nginx.ingress.kubernetes.io/proxy-buffer-size").contains("is not implemented"));
        assert!(problem("nginx.org/proxy-buffer-size").contains("is for another controller"));
    }
}
