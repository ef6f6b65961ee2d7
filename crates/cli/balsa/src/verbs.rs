//! The verbs of operators and users, over gRPC.

use crate::members;
use crate::trust;
use crate::user::{self, Scope};
use anyhow::Result;
use clap::Subcommand;
use cli_support::connection::Where;
use cli_support::output::{Format, TableFormat};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show the cluster's problems, nodes, projects, backups, certificates and masters.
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
    /// Send a message when a problem opens or ends.
    #[command(subcommand, after_help = "Examples:\n  balsa notify add https://ntfy.sh/TOPIC\n  balsa notify list")]
    Notify(crate::notify::Verb),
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
    /// Show the current and past usage of CPU, memory and disks, and recommend requests.
    #[command(
        after_help = "Examples:\n  balsa top\n  balsa top -l app=web --recommend\n  balsa top --since 7d\n  balsa top volumes -A"
    )]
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
    #[command(
        after_help = "Examples:\n  balsa ui\n  balsa ui --port 8001 --no-browser\n  balsa ui '#/pods/shop/web-1'"
    )]
    Ui {
        /// A link from another `balsa ui`, or its part from `#` on. That page is opened.
        link: Option<String>,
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
        Verb::Status { at, output } => crate::status::run(&at, output),
        Verb::Notify(verb) => crate::notify::run(verb),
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
        Verb::Ui { link, at, port, no_browser } => dashboard::run(&at, port, !no_browser, link.as_deref()),
        Verb::Exec { scope, pod, container, stdin, command } => {
            user::exec(&scope, &crate::pod_choice::resolve(&scope, "exec", &pod)?, &container, stdin, &command)
        }
    }
}
