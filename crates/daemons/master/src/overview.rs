//! `Cluster.Overview`: the nodes, projects, backups and certificates in a few lines each. Pure.

use objects::compose::PROJECT;
use objects::kinds::node::Summary;
use objects::problem::{ObjectName, Severity};
use objects::volumes::backup;
use objects::{KindId, registry};
use protos::cluster as pb;
use state::View;
use std::collections::BTreeMap;

const LISTED_MAX: usize = 20;
const SERVICES: [KindId; 4] = [registry::DEPLOYMENT, registry::DAEMON_SET, registry::JOB, registry::CRON_JOB];

fn add_nodes(view: &View, overview: &mut pb::OverviewResponse) {
    let mut nodes = Vec::from_iter(view.list(registry::NODE, "", None).map(|node| (node, Summary::of(node))));
    overview.node_count = nodes.len() as u64;
    overview.nodes_ready = nodes.iter().filter(|(_, summary)| summary.ready == "True").count() as u64;
    nodes.sort_by_key(|(_, summary)| (summary.ready == "True", !summary.is_cordoned));
    for (node, summary) in nodes.into_iter().take(LISTED_MAX) {
        let pods = view.pods_of_node(&node.key.name);
        overview.nodes.push(pb::NodeOverview {
            name: node.key.name.to_string(),
            ready: summary.ready == "True",
            cordoned: summary.is_cordoned,
            pods: pods.filter(|pod| !matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))).count()
                as u64,
        });
    }
}

fn add_projects(view: &View, overview: &mut pb::OverviewResponse) {
    let mut services: BTreeMap<(&str, &str), Vec<ObjectName>> = BTreeMap::new();
    let workloads = SERVICES.into_iter().flat_map(|kind| view.list(kind, "", None));
    for workload in workloads.filter(|workload| workload.header.controller().is_none()) {
        if let Some(project) = workload.annotation(PROJECT) {
            services.entry((&workload.key.namespace, project)).or_default().push((&workload.key).into());
        }
    }
    let project = |((namespace, name), services): ((&str, &str), Vec<ObjectName>)| {
        let open = view.list(registry::PROBLEM, namespace, None).map(|record| problems::stored(record));
        let own =
            open.filter(|one| one.severity > Severity::Notice && services.iter().any(|service| one.concerns(service)));
        let problems = own.count() as u64;
        pb::ProjectOverview {
            namespace: namespace.into(),
            name: name.into(),
            services: services.len() as u64,
            problems,
        }
    };
    overview.projects = services.into_iter().map(project).collect();
    overview.project_count = overview.projects.len() as u64;
    overview.projects.sort_by_key(|project| project.problems == 0);
    overview.projects.truncate(LISTED_MAX);
}

fn add_backups(view: &View, overview: &mut pb::OverviewResponse) {
    overview.has_bucket = trust::Trust::of(view).is_some_and(|trust| trust.backups.destination.is_some());
    let claims = view.list(registry::PERSISTENT_VOLUME_CLAIM, "", None);
    for claim in claims.filter(|claim| claim.header.phase.as_deref() == Some("Bound")) {
        overview.claim_count += 1;
        if let Ok(backup::Status { succeeded_ms: at_ms @ 1.., .. }) = backup::Status::of(&claim.contents()) {
            overview.claims_backed_up += 1;
            overview.oldest_backup_ms = Some(overview.oldest_backup_ms.map_or(at_ms, |oldest| oldest.min(at_ms)));
        }
    }
}

fn add_certificates(view: &View, overview: &mut pb::OverviewResponse) {
    let sites = problems::certificates::served(view)
        .into_iter()
        .map(|(key, end)| (format!("{}/{}", key.namespace, key.name), end));
    let authority = problems::certificates::ca_expiry(view).map(|end| ("cluster CA".to_string(), end));
    overview.certificates =
        sites.chain(authority).map(|(name, end)| pb::CertificateOverview { name, expires_ms: end.0 }).collect();
    overview.certificate_count = overview.certificates.len() as u64;
    overview.certificates.sort_by_key(|certificate| certificate.expires_ms);
    overview.certificates.truncate(LISTED_MAX);
}

pub(crate) fn of(view: &View) -> pb::OverviewResponse {
    let mut overview = pb::OverviewResponse::default();
    for add in [add_nodes, add_projects, add_backups, add_certificates] {
        add(view, &mut overview);
    }
    overview
}
