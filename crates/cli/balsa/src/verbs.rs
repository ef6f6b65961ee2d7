//! The verbs of operators and users, over gRPC.

use crate::members;
use crate::trust;
use crate::user::{self, Scope};
use anyhow::Result;
use clap::Subcommand;
use cli_support::connection::{Where, is_overdue, present_status, status_json};
use cli_support::output::{Format, TableFormat};
use objects::Timestamp;
use protos::cluster as pb;
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show the cluster's leader, term, members and replication lag.
    ///
    /// Works as long as any master is reachable.
    #[command(after_help = "Examples:\n  balsa status\n  balsa status --kubeconfig admin.kubeconfig -o json")]
    Status {
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Withdraw the certificates of a user or a worker.
    #[command(after_help = "Examples:\n  balsa revoke user alice\n  balsa revoke worker worker-3")]
    #[command(subcommand)]
    Revoke(trust::revoke::Verb),
    /// Manage the cluster's certificate authority.
    #[command(after_help = "Examples:\n  balsa ca rotate")]
    #[command(subcommand)]
    Ca(trust::rotate::Verb),
    /// Print the default join tokens for masters and workers, or manage tokens.
    #[command(after_help = "Examples:\n  balsa token\n  balsa token -o json\n  balsa token create --ttl 30m")]
    #[command(args_conflicts_with_subcommands = true)]
    Token {
        #[command(subcommand)]
        verb: Option<trust::tokens::Verb>,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// List the masters or change the membership.
    #[command(after_help = "Examples:\n  \
        balsa members\n  \
        balsa members add master-4 --address 10.0.0.4 > master-4.yaml\n  \
        balsa members remove master-4")]
    #[command(args_conflicts_with_subcommands = true)]
    Members {
        #[command(subcommand)]
        verb: Option<members::Verb>,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Create or update objects from manifests.
    #[command(after_help = "Examples:\n  balsa apply -f web.yaml\n  balsa apply -n staging -f manifests/")]
    Apply {
        #[command(flatten)]
        scope: Scope,
        /// A YAML or JSON file, a directory of such files, or - for standard input. Can be repeated.
        #[arg(short, required = true)]
        file: Vec<PathBuf>,
    },
    /// List or show objects.
    #[command(after_help = "Examples:\n  \
        balsa get pods -A\n  \
        balsa get pods -l app=web -o wide\n  \
        balsa get deployment/web -o json\n  \
        balsa get all")]
    Get {
        #[command(flatten)]
        scope: Scope,
        /// TYPE (such as `pods`), TYPE NAME, TYPE/NAME or `all`.
        #[arg(required = true, num_args = 1..=2)]
        what: Vec<String>,
        /// List objects in all namespaces.
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        /// Label selector to filter by, such as `app=web,tier!=db`.
        #[arg(short = 'l', long, default_value = "", hide_default_value = true)]
        selector: String,
        /// Output format. `wide` adds columns to the table.
        #[arg(short, long, value_enum, default_value_t)]
        output: TableFormat,
    },
    /// Show all fields of an object, and its events.
    #[command(after_help = "Examples:\n  balsa describe deployment web\n  balsa describe node/worker-1")]
    Describe {
        #[command(flatten)]
        scope: Scope,
        /// TYPE NAME or TYPE/NAME.
        #[arg(required = true, num_args = 1..=2)]
        what: Vec<String>,
    },
    /// Delete objects by name or from manifests.
    #[command(after_help = "Examples:\n  \
        balsa delete pod web-1 web-2\n  \
        balsa delete deployment/web service/web\n  \
        balsa delete -f web.yaml")]
    Delete {
        #[command(flatten)]
        scope: Scope,
        /// TYPE NAME [NAME ...] or TYPE/NAME [TYPE/NAME ...].
        what: Vec<String>,
        /// A YAML or JSON file that lists the objects, a directory of such files, or - for standard input. Can be
        /// repeated.
        #[arg(short)]
        file: Vec<PathBuf>,
        /// Seconds that pods are given to terminate. Defaults to the object's own grace period.
        #[arg(long)]
        grace_period: Option<i64>,
    },
    /// Use the built-in image registry.
    #[command(subcommand, after_help = "Examples:\n  balsa image login\n  balsa image list -A")]
    Image(crate::image::Verb),
    /// Show, promote or abort the rollout of a Deployment.
    #[command(subcommand, after_help = "Examples:\n  balsa rollout status web\n  balsa rollout promote web")]
    Rollout(crate::rollout::Verb),
    /// Print the logs of a container, or search the logs of many pods.
    #[command(
        after_help = "Examples:\n  balsa logs deployment/web\n  balsa logs web-1 -c app --follow --tail 20\n  balsa logs -l app=web --grep 'error|panic' --since 10m -f"
    )]
    Logs(crate::logs::Args),
    /// Show the CPU and memory usage of containers, and recommend requests.
    #[command(after_help = "Examples:\n  balsa top\n  balsa top -l app=web --recommend\n  balsa top namespaces")]
    Top(crate::top::Args),
    /// Show and switch the encrypted network between nodes.
    #[command(subcommand, after_help = "Examples:\n  balsa network encryption on\n  balsa network status")]
    Network(crate::network::Command),
    /// Show each node's filter result and scores for a pod.
    #[command(after_help = "Examples:\n  balsa explain pod web-1\n  balsa explain pod/web-1 -o json")]
    Explain(crate::placement::Explain),
    /// Predict where the pods of a manifest would be placed, without changing anything.
    ///
    /// Exits with status 1 if a pod would not be placed.
    #[command(after_help = "Examples:\n  balsa plan -f web.yaml")]
    Plan(crate::placement::Plan),
    /// Serve the web dashboard on this host, with the credentials of your kubeconfig.
    #[command(after_help = "Examples:\n  balsa ui\n  balsa ui --port 8001 --no-browser")]
    Ui {
        #[command(flatten)]
        at: Where,
        /// Port on 127.0.0.1. Defaults to a free port.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        port: u16,
        /// Only print the address; do not open a browser.
        #[arg(long)]
        no_browser: bool,
    },
    /// Run a command in a container, and exit with the command's exit code.
    #[command(
        after_help = "Examples:\n  balsa exec deployment/web -- ls /etc\n  balsa exec -i web-1 -c app -- sh < script.sh"
    )]
    Exec {
        #[command(flatten)]
        scope: Scope,
        /// Pod name, or a workload such as deployment/NAME.
        pod: String,
        /// Container name. Optional if the pod has only one container.
        #[arg(short, long, default_value = "", hide_default_value = true)]
        container: String,
        /// Pass standard input to the command.
        #[arg(short = 'i', long)]
        stdin: bool,
        /// The command and its arguments, after `--`.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    match verb {
        Verb::Status { at, output } => {
            let status = present_status(&at.access()?)?;
            if output == Format::Json {
                println!("{}", serde_json::to_string_pretty(&status_json(&status))?);
                return Ok(());
            }
            let leader = if status.leader.is_empty() { "none" } else { &status.leader };
            println!(
                "leader {leader}   term {}   revision {}   reported by {}",
                status.term, status.revision, status.answered_by
            );
            print_members(&status, None);
            crate::margin::lines(&status, cli_support::now()).iter().for_each(|line| println!("{line}"));
            println!("feature level {}{}", status.feature_level, waiting(&status));
            if let Some(registry) = &status.registry {
                println!("{}", crate::image::status_line(registry));
            }
            if let Some(backup) = &status.backup {
                println!("{}", backup_line(backup, cli_support::now()));
            }
            Ok(())
        }
        Verb::Token { verb: Some(verb), .. } => trust::tokens::run(verb),
        Verb::Token { verb: None, at, output } => trust::tokens::print(&at, output),
        Verb::Revoke(verb) => trust::revoke::run(verb),
        Verb::Ca(verb) => trust::rotate::run(verb),
        Verb::Members { verb: Some(verb), .. } => members::run(verb),
        Verb::Members { verb: None, at, output } => members::list(&at, output),
        Verb::Apply { scope, file } => user::apply(&scope, &file),
        Verb::Get { scope, what, all_namespaces, selector, output } => {
            user::get(&scope, &what, all_namespaces, &selector, output)
        }
        Verb::Image(verb) => crate::image::run(verb),
        Verb::Rollout(verb) => crate::rollout::run(verb),
        Verb::Describe { scope, what } => user::describe(&scope, &what),
        Verb::Delete { scope, what, file, grace_period } => user::delete(&scope, &what, &file, grace_period),
        Verb::Top(args) => crate::top::run(&args),
        Verb::Network(command) => crate::network::run(command),
        Verb::Explain(args) => crate::placement::explain(&args),
        Verb::Plan(args) => crate::placement::plan(&args),
        Verb::Logs(args) => crate::logs::run(args),
        Verb::Ui { at, port, no_browser } => dashboard::run(at.access()?, port, !no_browser),
        Verb::Exec { scope, pod, container, stdin, command } => {
            user::exec(&scope, &crate::pod_choice::resolve(&scope, "exec", &pod)?, &container, stdin, &command)
        }
    }
}

fn backup_line(backup: &pb::BackupStatus, now: Timestamp) -> String {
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
