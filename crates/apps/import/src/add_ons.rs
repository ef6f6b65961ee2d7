//! Recognizes the components of Kubernetes and k3s whose work Balsa does itself.

use inventory::{group_and_kind, pods};
use objects::views::{Object, RoleBinding, Secret};
use objects::{Value, ValueExt};

struct AddOn {
    /// The names of its objects in the system namespaces, and of its cluster-scoped objects. `*` stands for any end.
    names: &'static [&'static str],
    /// Its objects in any namespace have this value in the label `app.kubernetes.io/name`.
    chart: Option<&'static str>,
    note: &'static str,
}

const ADD_ONS: [AddOn; 9] = [
    AddOn { names: &["coredns", "kube-dns"], chart: None, note: "CoreDNS: every worker serves cluster DNS" },
    AddOn { names: &["kube-proxy"], chart: None, note: "kube-proxy: every worker implements Services" },
    AddOn {
        names: &[
            "metrics-server",
            "metrics-server:*",
            "metrics-server-auth-reader",
            "aggregated-metrics-reader",
            "v1beta1.metrics.k8s.io",
        ],
        chart: Some("metrics-server"),
        note: "metrics-server: the masters serve metrics.k8s.io",
    },
    AddOn { names: &["svclb"], chart: None, note: "ServiceLB: workers serve LoadBalancer Services" },
    AddOn {
        names: &[
            "local-path-config",
            "local-path-provisioner",
            "local-path-provisioner-bind",
            "local-path-provisioner-role",
            "local-path-provisioner-service-account",
        ],
        chart: Some("local-path-provisioner"),
        note: "local-path-provisioner: workers create local volumes",
    },
    AddOn {
        names: &[
            "traefik",
            "traefik-crd",
            "traefik-kube-system",
            "helm-traefik*",
            "helm-kube-system-traefik*",
            "helm-install-traefik*",
            "chart-values-traefik*",
            "chart-content-traefik*",
            "sh.helm.release.v1.traefik.*",
            "sh.helm.release.v1.traefik-crd.*",
        ],
        chart: None,
        note: "Traefik of k3s: every worker has an ingress proxy",
    },
    AddOn {
        names: &["ingress-nginx", "ingress-nginx-admission", "ingress-nginx-controller"],
        chart: Some("ingress-nginx"),
        note: "ingress-nginx: every worker has an ingress proxy",
    },
    AddOn {
        names: &["flannel", "kube-flannel-cfg", "kube-flannel-ds", "kindnet"],
        chart: None,
        note: "Pod network: workers route pod traffic",
    },
    AddOn {
        names: &[
            "k3s",
            "k3s-serving",
            "k3s-controller",
            "k3s-etcd-snapshots",
            "k3s-cloud-controller-manager*",
            "kubeadm:*",
            "kubeadm-config",
            "kubeadm-certs",
            "kubelet-config",
            "kube-apiserver-kubelet-admin",
            "kube-apiserver-legacy-service-account-token-tracking",
            "clustercidrs-node",
            "bootstrap-token",
            "cluster-dns",
        ],
        chart: None,
        note: "Control plane of the source: the masters need none of its settings",
    },
];
/// The add-ons that run in any namespace, by the start of their images' paths. They would compete with the workers for the hosts.
const BY_IMAGE: [(&[&str], &str); 4] = [
    (
        &["cilium/cilium", "cilium/operator", "cilium/hubble-", "cilium/clustermesh-"],
        "Cilium: workers route pod traffic, and enforce NetworkPolicy",
    ),
    (&["calico/", "tigera/operator"], "Calico: workers route pod traffic, and enforce NetworkPolicy"),
    (&["metallb/", "bitnami/metallb-"], "MetalLB: workers announce the addresses of `loadBalancerPool`"),
    (&["rancher/system-upgrade-controller"], "system-upgrade-controller: use `balsa upgrade`"),
];
const SYSTEM_NAMESPACES: [&str; 4] = ["kube-system", "kube-public", "kube-flannel", "local-path-storage"];
/// No add-on has objects of these kinds that the import could drop.
const USERS_KINDS: [&str; 11] = [
    "StorageClass",
    "IngressClass",
    "Namespace",
    "CustomResourceDefinition",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "HelmChartConfig",
    "Ingress",
    "NetworkPolicy",
    "CronJob",
    "StatefulSet",
];

pub(crate) fn is_of_nginx(object: &Value) -> bool {
    object.label("app.kubernetes.io/name") == Some("ingress-nginx")
}

fn replacement_by_image(workload: &Value) -> Option<&'static str> {
    let images =
        Vec::from_iter(pods::spec(workload)?.containers().iter().map(|container| format!("/{}", container.image())));
    let is_used = |start: &&str| images.iter().any(|image| image.contains(&format!("/{start}")));
    BY_IMAGE.iter().find(|(starts, _)| starts.iter().any(is_used)).map(|(_, note)| *note)
}

/// The built-in feature that replaces this object.
pub(crate) fn replacement(object: &Value) -> Option<&'static str> {
    let ((group, kind), name) = (group_and_kind(object), Object::of(object).name());
    if USERS_KINDS.contains(&kind) {
        return None;
    }
    let own = [Object::of(object).namespace(), object.annotation("meta.helm.sh/release-namespace").unwrap_or("")];
    let mut namespaces =
        own.into_iter().chain(RoleBinding::of(object).subjects().iter().map(|subject| subject.namespace()));
    let is_system = namespaces.all(|namespace| namespace.is_empty() || SYSTEM_NAMESPACES.contains(&namespace));
    let name = match name.strip_prefix("system:").unwrap_or(name) {
        _ if group == "k3s.cattle.io" || name.ends_with(".node-password.k3s") => "k3s",
        _ if Secret::of(object).type_() == "bootstrap.kubernetes.io/token" => "bootstrap-token",
        _ if kind == "DaemonSet" && name.starts_with("svclb-") => "svclb",
        name => name,
    };
    // The release of a replaced chart would otherwise install it again.
    let release = if Secret::of(object).type_() == "helm.sh/release.v1" { object.label("name") } else { None };
    // Users label their certificates and settings after the program that reads them.
    let is_from_chart = |chart: &&str| name.contains(chart) || !["Secret", "ConfigMap"].contains(&kind);
    let chart = object.label("app.kubernetes.io/name").filter(is_from_chart).or(release);
    let is_named = |pattern: &&str| pattern.strip_suffix('*').map_or(name == *pattern, |start| name.starts_with(start));
    let matches = |add_on: &&AddOn| {
        (chart.is_some() && add_on.chart == chart) || (is_system && add_on.names.iter().any(is_named))
    };
    ADD_ONS.iter().find(matches).map(|add_on| add_on.note).or_else(|| replacement_by_image(object))
}

/// Why an object that only a replaced component reads would have no effect.
pub(crate) fn orphaned(object: &Value, has_traefik: bool) -> Option<&'static str> {
    match group_and_kind(object) {
        ("traefik.io" | "traefik.containo.us", _) if !has_traefik => {
            Some("only Traefik reads this kind; rewrite it as an Ingress or a Gateway API route, or install Traefik")
        }
        ("helm.cattle.io", _) => {
            Some("the Helm controller of k3s is not included; manage the release with `helm upgrade`")
        }
        ("cilium.io" | "projectcalico.org" | "crd.projectcalico.org" | "operator.tigera.io", kind)
            if !kind.starts_with("TracingPolicy") =>
        {
            Some("Cilium and Calico do not run, so it has no effect; rewrite a policy as a NetworkPolicy")
        }
        ("metallb.io", _) => {
            Some("MetalLB does not run; set `loadBalancerPool` in the ConfigMap kube-system/balsa-network")
        }
        ("upgrade.cattle.io", _) => Some("system-upgrade-controller does not run; use `balsa upgrade`"),
        ("", "ConfigMap") if Object::of(object).name() == "coredns-custom" => Some("CoreDNS rules are not applied"),
        _ => None,
    }
}
