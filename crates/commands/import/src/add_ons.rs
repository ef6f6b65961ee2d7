//! Recognizes the components of Kubernetes and k3s whose work Balsa does itself.

use crate::classify::group_and_kind;
use objects::{Value, ValueExt};

struct AddOn {
    /// Its objects in `kube-system`, and its cluster-scoped objects, have one of these names or prefixes.
    names: &'static [&'static str],
    /// Its objects in any namespace have one of these values in the label `app.kubernetes.io/name`.
    charts: &'static [&'static str],
    note: &'static str,
}

const ADD_ONS: [AddOn; 9] = [
    AddOn { names: &["coredns", "kube-dns"], charts: &[], note: "CoreDNS: every worker serves cluster DNS" },
    AddOn { names: &["kube-proxy"], charts: &[], note: "kube-proxy: every worker implements Services" },
    AddOn {
        names: &["metrics-server", "aggregated-metrics-reader", "v1beta1.metrics.k8s.io"],
        charts: &["metrics-server"],
        note: "metrics-server: the masters serve metrics.k8s.io",
    },
    AddOn { names: &["svclb"], charts: &[], note: "ServiceLB: workers serve LoadBalancer Services" },
    AddOn {
        names: &["local-path"],
        charts: &["local-path-provisioner"],
        note: "local-path-provisioner: workers create local volumes",
    },
    AddOn {
        names: &[
            "traefik",
            "helm-traefik",
            "helm-install-traefik",
            "chart-values-traefik",
            "chart-content-traefik",
            "sh.helm.release.v1.traefik",
        ],
        charts: &[],
        note: "Traefik of k3s: every worker has an ingress proxy",
    },
    AddOn {
        names: &["ingress-nginx"],
        charts: &["ingress-nginx"],
        note: "ingress-nginx: every worker has an ingress proxy; the controller's ConfigMap settings are not carried over",
    },
    AddOn {
        names: &["flannel", "kube-flannel", "kindnet"],
        charts: &[],
        note: "Pod network: workers route pod traffic",
    },
    AddOn {
        names: &[
            "k3s",
            "kubeadm",
            "kubelet-config",
            "kube-apiserver",
            "clustercidrs-node",
            "bootstrap-token",
            "cluster-dns",
        ],
        charts: &[],
        note: "Control plane of the source: the masters need none of its settings",
    },
];
const SYSTEM_NAMESPACES: [&str; 4] = ["kube-system", "kube-public", "kube-flannel", "local-path-storage"];

fn is_named(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', ':', '.']))
}

/// The built-in feature that replaces this object.
pub(crate) fn replacement(object: &Value) -> Option<&'static str> {
    let (group, kind) = group_and_kind(object);
    let name = object.text("metadata.name");
    // `coredns-custom` holds the user's own rules, which must be reported.
    if ["StorageClass", "IngressClass", "Namespace", "CustomResourceDefinition", "PersistentVolume"].contains(&kind)
        || name == "coredns-custom"
    {
        return None;
    }
    let namespace = object.text("metadata.namespace");
    let is_system = namespace.is_empty() || SYSTEM_NAMESPACES.contains(&namespace);
    let name = match name.strip_prefix("system:").unwrap_or(name) {
        _ if group == "k3s.cattle.io" || name.ends_with(".node-password.k3s") => "k3s",
        name => name,
    };
    // The release of a replaced chart would otherwise install it again.
    let release = if object.text("type") == "helm.sh/release.v1" { object.label("name") } else { None };
    let chart = object.label("app.kubernetes.io/name").or(release).unwrap_or("");
    let matches = |add_on: &&AddOn| {
        add_on.charts.contains(&chart) || is_system && add_on.names.iter().any(|prefix| is_named(name, prefix))
    };
    ADD_ONS.iter().find(matches).map(|add_on| add_on.note)
}

/// Why an object that only a replaced component reads would have no effect.
pub(crate) fn orphaned(object: &Value) -> Option<&'static str> {
    match group_and_kind(object) {
        ("traefik.io" | "traefik.containo.us", _) if object.text("kind") != "CustomResourceDefinition" => {
            Some("only Traefik reads this kind; rewrite it as an Ingress or a Gateway API route, or install Traefik")
        }
        ("helm.cattle.io", _) => {
            Some("the Helm controller of k3s is not included; manage the release with `helm upgrade`")
        }
        ("", "ConfigMap") if object.text("metadata.name") == "coredns-custom" => Some("CoreDNS rules are not applied"),
        _ => None,
    }
}
