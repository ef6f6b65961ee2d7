//! The monitoring pages that a worker serves.

/// One page. All but `Worker` correspond to a page of the kubelet.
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
}

impl Page {
    const ALL: [Page; 7] =
        [Page::Worker, Page::Resource, Page::Kubelet, Page::Cadvisor, Page::Probes, Page::Health, Page::Summary];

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
            _ => None,
        }
    }

    /// The subresource of the Node that a caller must be allowed to get.
    pub fn subresource(self) -> &'static str {
        if self == Page::Summary { "stats" } else { "metrics" }
    }

    /// The media type of the response.
    pub fn content_type(self) -> &'static str {
        if self == Page::Summary { "application/json" } else { "text/plain; version=0.0.4; charset=utf-8" }
    }
}
