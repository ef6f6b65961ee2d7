//! The part of `balsa status` that a single master knows: its peers, and the last scheduled backup.

use cli_support::connection::is_overdue;
use objects::Timestamp;
use protos::cluster as pb;
use std::collections::BTreeSet;

pub(super) fn print(status: &pb::StatusResponse, now: Timestamp) {
    let leader = if status.leader.is_empty() { "none" } else { &status.leader };
    println!(
        "leader {leader}   term {}   revision {}   reported by {}",
        status.term, status.revision, status.answered_by
    );
    print_members(status, None);
    super::margin::lines(status, now).iter().for_each(|line| println!("{line}"));
    println!("feature level {}{}", status.feature_level, waiting(status));
}

pub(super) fn backup_line(backup: &pb::BackupStatus, now: Timestamp) -> String {
    let age = match backup.last_at_ms {
        0 => "none yet".into(),
        at => format!("{} old", objects::time::age(Some(&Timestamp(at).rfc3339()), now)),
    };
    let last = match backup.failure.as_str() {
        "" => format!("last scheduled backup {} by {}, {age}", backup.last_file, backup.by),
        why => format!("the last scheduled backup FAILED on {} ({why}); last successful backup: {age}", backup.by),
    };
    let overdue = match is_overdue(backup, now) {
        true => {
            ": OVERDUE; check that the leader's configuration has a `backup:` section. (If you disabled scheduled \
             backups, delete the ConfigMap kube-system/balsa-backups.)"
        }
        false => "",
    };
    let untidied = match backup.untidied.as_str() {
        "" => String::new(),
        why => format!("; old backups were not deleted ({why})"),
    };
    format!("{last}{overdue}{untidied}")
}

/// Who keeps the feature level from rising to what others know, after the level itself.
fn waiting(status: &pb::StatusResponse) -> String {
    let in_force = status.feature_level;
    let levels = || status.members.iter().map(|member| member.feature_level);
    let Some(next) = levels().filter(|level| *level > in_force).min() else { return String::new() };
    let behind = status.members.iter().filter(|member| member.feature_level <= in_force);
    let behind: Vec<&str> = behind.map(|member| member.name.as_str()).collect();
    match behind.is_empty() {
        true => format!("; about to rise to {next}"),
        false => format!("; rises to {next} after upgrading {}", behind.join(", ")),
    }
}

/// `answering`: the ids of who answers, where that was asked.
pub(crate) fn print_members(status: &pb::StatusResponse, answering: Option<&BTreeSet<u64>>) {
    println!("{:<12} {:<8} {:<10}{:>6}  {:<22} {:<14} CAUGHT-UP", "NAME", "ROLE", "REACHABLE", "LAG", "API", "ID");
    let word = |is: Option<bool>| is.map_or("-", |is| if is { "yes" } else { "no" });
    for member in &status.members {
        let role = match (member.leader, member.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let lag = member.lag.map_or("-".to_string(), |lag| lag.to_string());
        let reachable = word(answering.map(|ids| ids.contains(&member.id)).or(member.reachable));
        let (name, api, id, caught_up) = (&member.name, &member.api_addr, member.id, word(member.caught_up));
        println!("{name:<12} {role:<8} {reachable:<10}{lag:>6}  {api:<22} {id:<14x} {caught_up}");
    }
}

/// Two masters, m1 and m2, which leads; and how to reach them, but for the server.
#[cfg(test)]
pub(crate) fn two_masters() -> (pb::StatusResponse, client::Access) {
    let member = |name: &str, leader| pb::Member {
        name: name.into(),
        api_addr: format!("{name}:6443"),
        leader,
        voter: true,
        ..Default::default()
    };
    let status = pb::StatusResponse { members: vec![member("m1", false), member("m2", true)], ..Default::default() };
    (status, client::Access { ca: String::new(), identity: None, servers: Vec::new(), namespace: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_nobody_takes_any_more_is_told() {
        let hour = 3_600_000;
        let backup = |last_at_ms, failure: &str| pb::BackupStatus {
            by: "m1".into(),
            last_at_ms,
            last_file: "/b/f".into(),
            failure: failure.into(),
            interval_ms: 6 * hour,
            untidied: String::new(),
        };
        let line = |backup: pb::BackupStatus| backup_line(&backup, Timestamp(100 * hour));
        assert_eq!(line(backup(89 * hour, "")), "last scheduled backup /b/f by m1, 11h old");
        assert!(line(backup(87 * hour, "")).contains("13h old: OVERDUE; check that the leader's configuration"));
        assert!(
            line(backup(99 * hour, "full"))
                .starts_with("the last scheduled backup FAILED on m1 (full); last successful")
        );
        assert!(line(backup(0, "full")).ends_with("none yet"));
        let untidied = pb::BackupStatus { untidied: "read-only".into(), ..backup(99 * hour, "") };
        assert_eq!(
            line(untidied),
            "last scheduled backup /b/f by m1, 60m old; old backups were not deleted (read-only)"
        );
    }
}
