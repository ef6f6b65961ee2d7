//! The monitoring pages that a worker serves.

/// One page. All but `Worker` and those of the volumes and the network correspond to a page of the kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// The metrics of the worker, its ingress proxy, its containers and their volumes.
    Worker,
    /// The same without the label `image`, so that queries for cAdvisor's series do not count a container twice.
    Resource,
    /// The same without the series of containers.
    Kubelet,
    Cadvisor,
    Probes,
    Health,
    /// The kubelet's summary API, in JSON.
    Summary,
    /// The pods of the node, as a PodList.
    Pods,
    /// The paths of the encrypted network, in JSON.
    Network,
    /// The same, after the paths to idle peers were checked too.
    NetworkCheck,
    /// The bytes that each built-in volume takes on the disk, by its handle, in JSON.
    Volumes,
    /// The space that a copy of each needs.
    VolumeNeeds,
}

impl Page {
    const ALL: [Page; 12] = [
        Page::Worker,
        Page::Resource,
        Page::Kubelet,
        Page::Cadvisor,
        Page::Probes,
        Page::Health,
        Page::Summary,
        Page::Pods,
        Page::Network,
        Page::NetworkCheck,
        Page::Volumes,
        Page::VolumeNeeds,
    ];

    /// The name by which a master requests the page.
    pub fn name(self) -> &'static str {
        match self {
            Page::Worker => "worker",
            Page::Resource => "resource",
            Page::Kubelet => "kubelet",
            Page::Cadvisor => "cadvisor",
            Page::Probes => "probes",
            Page::Health => "health",
            Page::Summary => "summary",
            Page::Pods => "pods",
            Page::Network => "network",
            Page::NetworkCheck => "network-check",
            Page::Volumes => "volumes",
            Page::VolumeNeeds => "volume-needs",
        }
    }

    /// The inverse of `name`.
    pub fn named(name: &str) -> Option<Page> {
        Page::ALL.into_iter().find(|page| page.name() == name)
    }

    /// The page at a path of the kubelet's port.
    pub fn at(path: &str) -> Option<Page> {
        match path.trim_end_matches('/') {
            "/metrics" => Some(Page::Kubelet),
            "/metrics/resource" => Some(Page::Resource),
            "/metrics/cadvisor" => Some(Page::Cadvisor),
            "/metrics/probes" => Some(Page::Probes),
            "/metrics/slis" => Some(Page::Health),
            "/stats/summary" => Some(Page::Summary),
            "/pods" => Some(Page::Pods),
            "/network" => Some(Page::Network),
            "/network/check" => Some(Page::NetworkCheck),
            "/volumes" => Some(Page::Volumes),
            "/volumes/needs" => Some(Page::VolumeNeeds),
            _ => None,
        }
    }

    /// The subresource of the Node that a caller must be allowed to get.
    pub fn subresource(self) -> &'static str {
        match self {
            Page::Summary => "stats",
            Page::Pods => "pods",
            _ => "metrics",
        }
    }

    /// The media type of the response.
    pub fn content_type(self) -> &'static str {
        if matches!(
            self,
            Page::Summary | Page::Pods | Page::Network | Page::NetworkCheck | Page::Volumes | Page::VolumeNeeds
        ) {
            "application/json"
        } else {
            "text/plain; version=0.0.4; charset=utf-8"
        }
    }
}
