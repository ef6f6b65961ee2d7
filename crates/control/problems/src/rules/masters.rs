//! The masters: their presence, clocks, disks and local backups.

use super::{Context, disks, nodes};
use crate::facts::{Facts, Master};
use crate::finding::{self, Finding, Found, MINUTE_MS, topic};
use objects::problem::{ObjectName, Severity};

const CLOCK_OFFSET_MAX_MS: i64 = 60_000;
/// An upgrade of five masters changes the leader up to five times.
const ELECTIONS_MAX: usize = 7;
/// A backup is tried again after a minute.
pub(super) const BACKUP_RETRY_HOLD_MS: i64 = 90_000;
const DISK: &str = "master-disk";
const BACKUP: &str = "master-backup";

fn about(topic: &str, master: &Master, reason: &'static str, predicate: &str) -> Finding {
    Finding::new(topic, ObjectName::new("Master", "", &master.name), reason, predicate)
}

/// The problems of the masters that are down.
pub(super) fn absent(facts: &Facts) -> impl Iterator<Item = objects::Key> {
    let absent = facts.masters.iter().filter(|master| !master.is_reachable);
    absent.map(|master| finding::id(topic::MASTER, "", &master.name))
}

fn presence(master: &Master, context: &Context) -> Option<Finding> {
    let voters = context.facts.masters.iter().filter(|one| one.is_voter);
    let n_sound = voters.clone().filter(|one| one.is_reachable && one.is_caught_up).count();
    let is_last_failure = master.is_voter && n_sound <= voters.count() / 2 + 1;
    let consequence = if is_last_failure { ", and the next failure of a master stops all writes" } else { "" };
    let finding = if !master.is_reachable {
        let remedy = format!(
            "Run `systemctl status balsa-master` on {}. If the host is lost, run `balsa members remove {}`.",
            master.host, master.name
        );
        about(topic::MASTER, master, "MasterDown", "is down")
            .cause(format!("the leader cannot reach it{consequence}"))
            .remedy(remedy)
    } else if !master.is_caught_up {
        about(topic::MASTER, master, "MasterLagging", "does not keep up with the leader")
            .cause(format!("it has not applied the latest writes{consequence}"))
            .remedy("Check its disk and its network. `balsa members` shows its lag.")
            .after_ms(if master.is_voter { MINUTE_MS } else { 10 * MINUTE_MS })
    } else {
        return None;
    };
    let severity = if is_last_failure { Severity::Critical } else { Severity::Warning };
    Some(finding.severity(severity).explained_by(nodes::on_host_of(master, context)))
}

/// If all other masters differ from the leader, its own clock is the wrong one.
fn clocks(masters: &[Master]) -> Vec<Finding> {
    let others = Vec::from_iter(masters.iter().filter(|master| !master.is_self && master.is_reachable));
    let differs = |master: &&Master| master.clock_offset_ms.saturating_abs() > CLOCK_OFFSET_MAX_MS;
    let mut wrong = Vec::from_iter(others.iter().copied().filter(differs));
    let offset_s = wrong.first().map_or(0, |master| master.clock_offset_ms.saturating_abs() / 1_000);
    if wrong.len() > 1 && wrong.len() == others.len() {
        wrong = masters.iter().filter(|master| master.is_self).collect();
    }
    let finding = |master: &Master| {
        about("master-clock", master, "ClockSkew", "has a wrong clock")
            .cause(format!("it differs from another master's by about {} min", (offset_s + 30) / 60))
            .remedy("Correct the clock, and run `timedatectl set-ntp true`.")
    };
    wrong.into_iter().map(finding).collect()
}

fn reports(master: &Master, context: &Context, found: &mut Found) {
    let read = |report: &metering::Report| (report.disk, report.backup_error.clone());
    let Some((disk, backup_error)) = context.reported(&metering::master_key(&master.name), read) else {
        return found.unknown.extend([DISK, BACKUP].map(|topic| finding::id(topic, "", &master.name)));
    };
    found.add(disk.and_then(|space| disks::shortage(space, disks::NODE_PERCENT_MAX)).map(|shortage| {
        let finding = shortage.finding(|reason, predicate| about(DISK, master, reason, predicate));
        let remedy = "Free space on the disk of its data directory. A master exits when it cannot write.";
        finding.remedy(remedy).explained_by(nodes::short_disk_of(master, context))
    }));
    if !backup_error.is_empty() {
        let finding =
            about(BACKUP, master, "LocalBackupFailed", "cannot save a backup on its disk").cause(backup_error);
        let roots = [finding::id(DISK, "", &master.name)];
        let finding = finding.remedy("Fix the cause. The master tries again every minute.");
        found.add([finding.after_ms(BACKUP_RETRY_HOLD_MS).explained_by(roots)]);
    }
}

pub(super) fn examine(context: &Context, found: &mut Found) {
    for master in &context.facts.masters {
        found.add(presence(master, context));
        reports(master, context, found);
    }
    found.add(clocks(&context.facts.masters));
    if context.facts.n_elections > ELECTIONS_MAX {
        found.add([Finding::of_cluster("leader", "LeaderFlapping", "The leader keeps changing")
            .cause(format!("the cluster has had more than {ELECTIONS_MAX} leaders within 10 min"))
            .remedy("Check the masters' load, disks and network, or choose a slower `profile` in master.yaml.")
            .after_ms(0)]);
    } else if context.facts.has_started_recently {
        found.unknown.push(finding::id(topic::CLUSTER, "", "leader"));
    }
}
