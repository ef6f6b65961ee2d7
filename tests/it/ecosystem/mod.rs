//! Operators, webhooks, tokens and the protection of the masters, with real containers.

mod identity;
mod operator;
mod protection;
mod streams;

use crate::cluster::Cluster;
use serde_json::Value;
use testkit::{assert_contains, eventually};

impl Cluster {
    /// kubectl with the words of a line.
    pub(crate) fn words(&self, line: &str) -> Result<String, String> {
        self.try_kubectl(&line.split(' ').collect::<Vec<_>>(), "")
    }

    /// Waits until the output or the error of a kubectl command has this text.
    pub(crate) fn eventually_prints(&self, line: &str, text: &str) {
        eventually(&format!("kubectl {line}"), || {
            let (Ok(printed) | Err(printed)) = self.words(line);
            assert_contains(&printed, text);
        });
    }

    /// Adds sections to the configuration of a master, and restarts it.
    pub(crate) fn reconfigure(&self, master: &str, sections: &Value) {
        self.dev(&["kill", master]);
        let path = self.dir.join("nodes").join(master).join("config.yaml");
        let mut config: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        config.as_object_mut().unwrap().extend(sections.as_object().unwrap().clone());
        std::fs::write(path, config.to_string()).unwrap();
        self.dev(&["start", master]);
        self.eventually_prints(&format!("--context {master} get namespace default"), "Active");
    }
}

#[test]
fn operators_webhooks_and_tokens_work_exclusive() {
    let Some(cluster) = crate::workloads::cluster("operators_webhooks_and_tokens_work_exclusive", 3, 2) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| identity::tokens_are_bound_to_their_objects(&cluster));
        scope.spawn(|| identity::an_approved_request_gets_a_certificate(&cluster));
        scope.spawn(|| streams::spdy_and_websockets_work(&cluster));
        scope.spawn(|| protection::a_quota_holds_under_concurrent_writes(&cluster));
    });
    operator::works_across_a_leader_kill(&cluster);
    identity::a_provider_logs_users_in(&cluster);
    protection::limits_hold_and_requests_are_audited(&cluster);
}
