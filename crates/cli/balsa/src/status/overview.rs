//! The lines of `balsa status` about nodes, projects, backups and certificates. Pure.

use cli_support::text::printable;
use objects::Timestamp;
use objects::time::human;
use protos::cluster::{CertificateOverview, NodeOverview, OverviewResponse, ProjectOverview};

/// A heading, and its entries.
type Section = Vec<String>;

fn section(heading: String, entries: impl Iterator<Item = (String, String)>, n_total: u64) -> Section {
    let entries = Vec::from_iter(entries);
    let width = entries.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let n_more = n_total.saturating_sub(entries.len() as u64);
    let lines = entries.iter().map(|(name, text)| printable(&format!("{name:width$}  {text}")));
    [heading].into_iter().chain(lines).chain((n_more > 0).then(|| format!("and {n_more} more"))).collect()
}

fn counted(n: u64, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

fn node(node: &NodeOverview) -> (String, String) {
    let state = if node.ready { "ready" } else { "NOT READY" };
    let cordon = if node.cordoned { ", cordoned" } else { "" };
    (node.name.clone(), format!("{state}{cordon}, {}", counted(node.pods, "pod")))
}

fn project(project: &ProjectOverview) -> (String, String) {
    let state =
        if project.problems == 0 { String::new() } else { format!(", {}", counted(project.problems, "problem")) };
    (format!("{}/{}", project.namespace, project.name), counted(project.services, "service") + &state)
}

fn certificate(certificate: &CertificateOverview, now: Timestamp) -> (String, String) {
    let state = match Timestamp(certificate.expires_ms).since_ms(now) {
        left_ms @ 1.. => format!("expires in {}", human(left_ms)),
        left_ms => format!("EXPIRED {} ago", human(left_ms.saturating_neg())),
    };
    (certificate.name.clone(), state)
}

fn backups(overview: &OverviewResponse, now: Timestamp) -> Section {
    let bucket = if overview.has_bucket { "to a bucket" } else { "no bucket; see `balsa backup setup`" };
    let oldest =
        overview.oldest_backup_ms.map(|at| format!("; the oldest is {} old", human(now.since_ms(Timestamp(at)))));
    let claims = format!(
        "{} of {} backed up{}",
        overview.claims_backed_up,
        counted(overview.claim_count, "volume"),
        oldest.unwrap_or_default()
    );
    [format!("backups: {bucket}")].into_iter().chain((overview.claim_count > 0).then_some(claims)).collect()
}

/// A master of the previous release has no overview.
pub(super) fn sections(overview: Option<&OverviewResponse>, state_backup: Vec<String>, now: Timestamp) -> Vec<Section> {
    let Some(all) = overview else { return vec![state_backup] };
    let nodes = format!("nodes: {} of {} ready", all.nodes_ready, all.node_count);
    let certificates = all.certificates.iter().map(|one| certificate(one, now));
    vec![
        section(nodes, all.nodes.iter().map(node), all.node_count),
        section(format!("projects: {}", all.project_count), all.projects.iter().map(project), all.project_count),
        [backups(all, now), state_backup].concat(),
        section(format!("certificates: {}", all.certificate_count), certificates, all.certificate_count),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_stands_out_and_long_lists_are_cut() {
        let overview = OverviewResponse {
            nodes: vec![NodeOverview { name: "a".into(), ready: false, cordoned: true, pods: 1 }],
            node_count: 3,
            nodes_ready: 2,
            projects: vec![ProjectOverview { namespace: "shop".into(), name: "shop".into(), services: 2, problems: 1 }],
            project_count: 1,
            has_bucket: true,
            claim_count: 2,
            claims_backed_up: 1,
            oldest_backup_ms: Some(0),
            certificates: vec![CertificateOverview { name: "shop/tls".into(), expires_ms: 30_000 }],
            certificate_count: 1,
        };
        let text = sections(Some(&overview), vec!["local".into()], Timestamp(90_000)).concat().join("\n");
        expect_test::expect![[r#"
            nodes: 2 of 3 ready
            a  NOT READY, cordoned, 1 pod
            and 2 more
            projects: 1
            shop/shop  2 services, 1 problem
            backups: to a bucket
            1 of 2 volumes backed up; the oldest is 90s old
            local
            certificates: 1
            shop/tls  EXPIRED 60s ago"#]]
        .assert_eq(&text);
    }
}
