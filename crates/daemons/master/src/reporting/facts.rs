//! Gathers what the rules need beyond the state, and shares this master's own part with the leader.

use super::Reporter;
use metering::{REPORT_EVERY_MS, Report, Trend};
use problems::{Facts, Master, StateBackups};
use state::View;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

impl Reporter {
    /// Sorted by name. A master counts as sound until the first greeting shows otherwise.
    pub(super) fn masters(&self) -> Vec<Master> {
        let master = |one: raft_node::MemberStatus| Master {
            host: member::config::host_of(&one.member.api_addr).into(),
            name: one.member.name,
            is_self: one.id == self.node.id(),
            is_voter: one.voter,
            is_reachable: one.standing.is_none_or(|known| known.is_reachable),
            is_caught_up: one.standing.is_none_or(|known| known.is_caught_up != Some(false)),
            clock_offset_ms: one.standing.and_then(|known| known.clock_offset_ms).unwrap_or(0),
        };
        let mut masters: Vec<Master> = self.node.status().members.into_iter().map(master).collect();
        masters.sort_by(|a, b| a.name.cmp(&b.name));
        masters
    }

    /// These are the costly ones, and change slowly.
    pub(super) fn add_storage_facts(&self, facts: &mut Facts, view: &View) {
        facts.state_backups = crate::backup::status(view).map(|status| StateBackups {
            is_overdue: cli_support::connection::is_overdue(&status, facts.now),
            failure: status.failure,
            untidied: status.untidied,
        });
        let health = self.images.health();
        facts.registry = problems::Registry {
            bytes: health.bytes,
            bytes_max: health.bytes_max,
            n_under_replicated: health.under_replicated,
            n_missing: health.missing,
        };
    }

    pub(super) fn update_facts(&self, facts: &mut Facts, leading_since: Instant) {
        facts.now = self.front.now();
        facts.elapsed_ms = leading_since.elapsed().as_millis() as i64;
        facts.masters = self.masters();
        let is_recent = |at: &&Instant| (at.elapsed().as_millis() as i64) < Facts::ELECTIONS_WINDOW_MS;
        facts.n_elections = self.leaders.lock().elected.iter().filter(is_recent).count();
        facts.has_started_recently = is_recent(&&self.started);
    }
}

/// The report travels with those of this master's workers.
pub(super) async fn share_own_report(reporter: Arc<Reporter>) {
    let started = Instant::now();
    let mut trend = Trend::default();
    loop {
        let dir = reporter.backups.data_dir();
        let space = tokio::task::spawn_blocking(move || member::disk_space(&dir)).await.ok().flatten();
        let now = reporter.front.now();
        let report = Report {
            sequence: now.0.unsigned_abs(),
            disk: space.map(|space| trend.observe(space, started.elapsed().as_millis() as i64)),
            backup_error: reporter.backups.local_failure().unwrap_or_default(),
            ..Report::default()
        };
        let encoded = objects::json!(report).to_string();
        reporter.hub.usage.receive(&metering::master_key(&reporter.name), encoded.into(), now);
        tokio::time::sleep(Duration::from_millis(REPORT_EVERY_MS.unsigned_abs())).await;
    }
}
