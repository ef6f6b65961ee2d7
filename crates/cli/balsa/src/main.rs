//! The one binary: masters, workers, development clusters, and the verbs of operators and users.

// `println!` and `eprintln!` that do not panic when the reader closes the pipe.
#[macro_use]
extern crate cli_support;

mod arena;
mod credentials;
mod help;
mod image;
mod kinds;
mod logs;
mod members;
mod name_service;
mod network;
mod notify;
mod panics;
mod pause;
mod placement;
mod pod_choice;
mod problems;
#[cfg(test)]
mod reference;
mod rollout;
mod status;
mod top;
mod trust;
mod user;
mod verbs;
mod version;
mod volumes_and_nodes;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use dev_cluster::hollow;
use master::{backup, recover, rejoin};
use std::path::PathBuf;

/// Freed memory goes back to the system after a second, and two arenas serve our few threads: an idle
/// master stays small.
#[unsafe(export_name = "malloc_conf")]
#[expect(unsafe_code, reason = "jemalloc reads its settings from this symbol")]
pub static MALLOC_CONF: &[u8] = b"narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:1000,background_thread:true\0";

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A highly available container orchestrator in one binary.
#[derive(Parser)]
#[command(name = "balsa", version = version::TEXT, max_term_width = 80)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a master.
    ///
    /// On its first start, a master either joins the cluster in the `join` section of its configuration, or starts the
    /// cluster that `balsa init` created.
    #[command(after_help = "Examples:\n  balsa master --config master-1.yaml")]
    Master {
        /// Path to the master's configuration file.
        #[arg(long)]
        config: PathBuf,
        /// Serve the API without running the scheduler and the controllers. This is a last resort for deleting an
        /// object that stops every leader. Set it on all masters.
        #[arg(long, env = "BALSA_PAUSE_CONTROLLERS")]
        pause_controllers: bool,
    },
    /// Create a new cluster, with this host as its first master.
    ///
    /// Run this once, on the first master only. It detects the host's address, writes the configuration, and prints the
    /// commands that start the master and join other hosts.
    #[command(
        after_help = "Examples:\n  balsa init --worker\n  balsa init --vip 10.0.0.100\n  balsa init --config master-1.yaml"
    )]
    Init(install::setup::InitArgs),
    /// Configure this host as a master or worker of an existing cluster.
    #[command(
        after_help = "Examples:\n  balsa join 10.0.0.100 --token TOKEN\n  balsa join 10.0.0.1 --worker --token MASTER_TOKEN"
    )]
    Join(install::setup::JoinArgs),
    /// Run a master and a worker as the first process of a container.
    ///
    /// Creates or joins a cluster at the first start, restarts a member that exits, and prints a line when the node is
    /// ready. The container needs --privileged. See docs/operations/container.md.
    #[command(after_help = "Examples:\n  \
        balsa run --published 127.0.0.1:16443 --manifests /manifests\n  \
        balsa run --cluster-file /shared/cluster.json")]
    Run(Box<install::run::Args>),
    /// Check this host and its configuration, and print a remedy for each problem.
    ///
    /// Exits with 1 if a check fails. Warnings do not affect the exit code.
    #[command(after_help = "Examples:\n  balsa doctor\n  balsa doctor --config worker.yaml -o json")]
    Doctor(install::doctor::Args),
    /// Manage the key that encrypts a member's data directory.
    #[command(after_help = "Examples:\n  balsa encryption rotate --config /etc/balsa/master.yaml")]
    #[command(subcommand)]
    Encryption(install::encryption::Verb),
    /// Run a worker.
    #[command(after_help = "Examples:\n  balsa worker --config worker.yaml")]
    Worker {
        /// Path to the worker's configuration file.
        #[arg(long)]
        config: PathBuf,
    },
    /// Set up, list, verify, save and restore the backups of the cluster.
    #[command(after_help = "Examples:\n  \
        balsa backup setup https://s3.eu-central-1.amazonaws.com/acme-backups/balsa\n  \
        balsa backup list\n  \
        balsa backup save cluster.backup\n  \
        balsa backup restore cluster.backup --config master-1.yaml")]
    #[command(subcommand)]
    Backup(volumes_and_nodes::BackupVerb),
    /// Print a kubeconfig with a new certificate that is valid for 90 days.
    ///
    /// Requires an administrator's kubeconfig or, on a master's host, that master's configuration file (--config).
    #[command(after_help = "Examples:\n  \
        balsa kubeconfig --out admin.kubeconfig\n  \
        balsa kubeconfig --config master-2.yaml --out admin.kubeconfig\n  \
        balsa kubeconfig --role reader --name alice --out alice.kubeconfig")]
    Kubeconfig(credentials::Args),
    /// Recover a cluster that has permanently lost a majority of its masters.
    ///
    /// Run this on a surviving master while it is stopped. That master becomes the only member of the cluster, and
    /// other masters then join it with a token. See "Recover from quorum loss" in docs/operations/runbooks.md.
    #[command(after_help = "Examples:\n  \
        balsa recover --config master-1.yaml\n  \
        balsa recover --config master-2.yaml --report > master-2.json\n  \
        balsa recover --config master-1.yaml --other master-2.json")]
    Recover(recover::Args),
    /// Rebuild a master whose storage is damaged or lost from the other masters.
    ///
    /// Deletes the local Raft storage. This master must be stopped, and the other masters must have a quorum. See
    /// "Damaged disks" in docs/operations/runbooks.md.
    #[command(after_help = "Examples:\n  balsa rejoin --config master-3.yaml 10.0.0.1:6443")]
    Rejoin(rejoin::Args),
    /// Build a Dockerfile or a Compose project, and run it in the cluster.
    ///
    /// Checks the changes, pushes the images to the built-in registry, waits until the release works, and prints the URL. A
    /// release that fails is rolled back, and the command exits with 1. A service that is no longer in the file is deleted, and
    /// its volumes stay.
    #[command(after_help = "Examples:\n  \
        balsa deploy --host shop.example.com\n  \
        balsa deploy --dry-run\n  \
        balsa deploy . web --env LOG_LEVEL=debug\n  \
        balsa deploy -f compose.yaml -f compose.prod.yaml -n staging --host api.example.com=api:8080")]
    Deploy(Box<deploy::Args>),
    /// Inspect and operate a project that `balsa deploy` runs.
    #[command(after_help = "Examples:\n  balsa app ps\n  balsa app logs web --follow\n  balsa app rollback -n shop")]
    #[command(subcommand)]
    App(deploy::app::Command),
    /// Import applications from another cluster, from manifests or from a Compose file.
    ///
    /// Prints a report, and changes nothing unless you pass --apply. The source is only read, and the command can be
    /// repeated. The report has the commands that copy the contents of volumes.
    #[command(after_help = "Examples:\n  \
        balsa import /etc/rancher/k3s/k3s.yaml\n  \
        balsa import manifests/ --apply\n  \
        balsa import compose.yaml --namespace shop --apply")]
    Import(import::Args),
    /// Start the workloads that `balsa import --stopped` created.
    #[command(after_help = "Examples:\n  balsa start -n shop\n  balsa start --all-namespaces")]
    Start(import::start::Args),
    /// List, back up, restore, copy or move volumes.
    #[command(
        after_help = "Examples:\n  balsa volume list -A\n  balsa volume restore shop/data\n  balsa volume copy ./data claim:shop/data\n  balsa volume move shop/data"
    )]
    #[command(subcommand)]
    Volume(volumes_and_nodes::VolumeVerb),
    /// Drain a host for a reboot, or retire it.
    #[command(after_help = "Examples:\n  balsa node retire host-3")]
    #[command(subcommand)]
    Node(retire::Verb),
    /// Upgrade a running cluster from a package, one member at a time.
    ///
    /// Every host must run `balsa upgrade agent`. A member that does not return healthy is rolled back. Run the same
    /// command again to resume. See docs/operations/upgrading.md.
    #[command(after_help = "Examples:\n  \
        balsa upgrade balsa-0.7.0-linux-x86_64.tar.gz --checksums SHA256SUMS\n  \
        balsa upgrade finish")]
    Upgrade(upgrade::Args),
    /// Manage development clusters on this host.
    #[command(after_help = "Examples:\n  balsa dev up\n  balsa dev status\n  balsa dev down")]
    #[command(subcommand)]
    Dev(dev_cluster::Verb),
    /// Inject faults into a cluster under client load, and check the responses that the clients received.
    #[command(after_help = "Examples:\n  balsa chaos run leader-kill.yaml --seed 7 --report out")]
    #[command(subcommand)]
    Chaos(chaos_run::Verb),
    /// Run simulated workers in this process, to rehearse scale and failures. Their pods run no containers.
    #[command(
        after_help = "Examples:\n  balsa hollow --nodes 1000\n  balsa hollow --nodes 50 --prefix big --cpu 64 --no-taint"
    )]
    Hollow(hollow::Args),
    /// List what is wrong, with its cause and the remedy.
    ///
    /// Exits with 1 if a warning or a critical problem is open, and with 2 if that is unknown.
    #[command(
        after_help = "Examples:\n  balsa problems\n  balsa problems -n shop --since 24h\n  balsa problems -o json"
    )]
    Problems(problems::Args),
    #[command(flatten)]
    User(Box<verbs::Verb>),
    /// Print this program's version, commit and feature level.
    #[command(after_help = "Examples:\n  balsa version\n  balsa version -o json")]
    Version {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: cli_support::output::Format,
    },
    /// Print a script that completes commands in a shell.
    #[command(after_help = "Examples:\n  source <(balsa completion bash)")]
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages (internal).
    #[command(after_help = "Examples:\n  balsa man-pages DIR")]
    #[command(hide = true)]
    ManPages {
        /// An existing directory.
        dir: PathBuf,
    },
    // `run` handles this before the arguments are parsed.
    /// Hold a pod's sandbox open (internal).
    #[command(after_help = "Examples:\n  balsa pause")]
    #[command(hide = true)]
    Pause,
    /// Supervise one container of the process runtime (internal).
    #[command(after_help = "Examples:\n  balsa process-shim DIR")]
    #[command(hide = true)]
    ProcessShim {
        /// The container's state directory.
        dir: PathBuf,
    },
    /// Kill pods whose lease has expired (internal).
    #[command(after_help = "Examples:\n  balsa fence-guard DIR CGROUP")]
    #[command(hide = true)]
    FenceGuard {
        /// The directory of the leases.
        dir: PathBuf,
        /// The parent of the pods' cgroups.
        cgroup: String,
    },
    /// Serve DNS and Ingress for the worker that starts this process (internal).
    #[command(after_help = "Examples:\n  balsa edge DIR")]
    #[command(hide = true)]
    Edge {
        /// The worker's run directory.
        dir: PathBuf,
    },
    /// Carry the encrypted network for the worker that starts this process (internal).
    #[command(after_help = "Examples:\n  balsa tunnel DIR")]
    #[command(hide = true)]
    Tunnel {
        /// The worker's run directory.
        dir: PathBuf,
    },
    /// Run the API load balancer of a development cluster (internal).
    #[command(after_help = "Examples:\n  balsa balancer --listen 127.0.0.1:20020 --target 127.0.0.1:20021")]
    #[command(hide = true)]
    Balancer {
        /// Address to listen on, as HOST:PORT.
        #[arg(long)]
        listen: String,
        /// API address of a master, as HOST:PORT. Can be repeated.
        #[arg(long)]
        target: Vec<String>,
    },
}

/// The exit code of a `balsa chaos` that came to no verdict: nothing is concluded.
const INCONCLUSIVE: u8 = 2;

/// The command without its internal subcommands, which clap would suggest and complete although they are hidden.
fn public_command() -> clap::Command {
    let all = Cli::command();
    clap::Command::new("balsa")
        .version(version::TEXT)
        .about(all.get_about().cloned().unwrap_or_default())
        .max_term_width(80)
        .help_template(help::template(&all))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(all.get_subcommands().filter(|command| !command.is_hide_set()).cloned())
}

fn parse() -> Cli {
    let all = Cli::command();
    let is_known = std::env::args_os().nth(1).is_some_and(|word| all.find_subcommand(word).is_some());
    let command = if is_known { all } else { public_command() };
    Cli::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}

fn main() {
    leave(run());
}

/// Ends the process without what libraries do at its end: RocksDB would take away what threads of its own, which outlive
/// `main`, still use, and abort. All that must be on a disk is there.
fn leave(code: u8) -> ! {
    use std::io::Write;
    // Whoever read it may be gone: then there is nobody to tell, either.
    let is_written = std::io::stdout().flush().is_ok();
    let code = if code == 0 && !is_written { cli_support::output::UNWRITTEN } else { code };
    #[expect(unsafe_code, reason = "the one way to end without destructors")]
    unsafe {
        nix::libc::_exit(code.into())
    }
}

/// Runs a helper process of the worker, before anything else is set up: a sandbox must cost next to nothing.
fn run_helper() -> Option<u8> {
    let argument = || std::env::args().nth(2).unwrap_or_default();
    match std::env::args_os().nth(1)?.to_str()? {
        "pause" => pause::run(),
        disks::WATCHDOG_COMMAND => {
            let thawed = disks::run_watchdog(&argument());
            Some(thawed.inspect_err(|error| eprintln!("cannot thaw a volume: {error:#}")).is_err().into())
        }
        disks::transfer::HELPER_COMMAND => Some(disks::transfer::run_helper().is_err().into()),
        runtime::copy::confined::COMMAND => {
            runtime::copy::confined::run(&argument());
            Some(0)
        }
        _ => None,
    }
}

/// Returns the exit code.
fn run() -> u8 {
    if let Some(code) = run_helper() {
        return code;
    }
    name_service::use_built_in_sources();
    // Those that outlive whoever started them keep nothing of his open.
    if std::env::args_os().nth(1).is_some_and(|verb| ["master", "worker", "process-shim"].iter().any(|v| verb == *v)) {
        runtime::inherited::close();
        #[expect(unsafe_code, reason = "it changes the environment")]
        // SAFETY: the only other threads are the allocator's, which do not use the environment.
        unsafe {
            cli_support::service::take_socket();
        }
    }
    pki::tls::install_provider();
    panics::install_hook();
    front::prepare_low_priority_threads(arena::isolate_thread);
    let cli = parse();
    let daemon = matches!(
        cli.command,
        Command::Master { .. }
            | Command::Worker { .. }
            | Command::Balancer { .. }
            | Command::Edge { .. }
            | Command::Tunnel { .. }
    ) || matches!(&cli.command, Command::Upgrade(args) if args.is_agent());
    // openraft warns of every heartbeat to a dead peer, and tells its own end as an error, also of a planned stop; what
    // matters of it reaches our own lines.
    let default = if daemon { "info,openraft=off" } else { "warn" };
    let filter = tracing_subscriber::EnvFilter::try_from_env("BALSA_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(default));
    // What cannot be told is not told: the library would panic when nobody listens.
    let told = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false);
    told.log_internal_errors(false).init();
    let result = match cli.command {
        Command::Master { config, pause_controllers: false } => master::run(&config, master::Controllers::Run),
        Command::Master { config, pause_controllers: true } => master::run(&config, master::Controllers::Paused),
        Command::Init(args) => install::setup::init(&args, &backup::restore_from_bucket),
        Command::Join(args) => install::setup::join(&args),
        Command::Run(args) => install::run::run(args),
        Command::Doctor(args) => install::doctor::run(&args),
        Command::Encryption(verb) => install::encryption::run(&verb),
        Command::Version { output } => {
            version::print(output);
            Ok(())
        }
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut public_command(), "balsa", &mut script);
            cli_support::output::bytes(&script);
            Ok(())
        }
        Command::ManPages { dir } => clap_mangen::generate_to(Cli::command(), dir).map_err(Into::into),
        Command::Worker { config } => member::worker::run(&config),
        Command::Kubeconfig(args) => credentials::run(&args),
        Command::Hollow(args) => hollow::run(args),
        Command::Backup(verb) => volumes_and_nodes::run_backup(verb),
        Command::Recover(args) => recover::run(&args),
        Command::Rejoin(args) => rejoin::run(&args),
        Command::Deploy(args) => deploy::run(&args),
        Command::App(command) => match deploy::app::run(&command) {
            Ok(code) => return u8::try_from(code).unwrap_or(1),
            Err(error) => Err(error),
        },
        Command::Import(args) => import::run(&args),
        Command::Start(args) => import::start::run(&args),
        Command::Volume(verb) => volumes_and_nodes::run_volume(verb),
        Command::Node(verb) => retire::run(verb, &volumes_and_nodes::Cluster),
        Command::Upgrade(args) => {
            let save = |file, at| {
                backup::run(backup::Verb::Save {
                    file,
                    recipient: Vec::new(),
                    images: false,
                    at,
                    output: Default::default(),
                })
            };
            upgrade::run(args, &save)
        }
        Command::Dev(verb) => dev_cluster::run(verb),
        Command::Chaos(verb) => match chaos_run::run(verb) {
            Ok(code) => return code,
            Err(error) => {
                eprintln!("error: {error:#}");
                return INCONCLUSIVE;
            }
        },
        Command::Problems(args) => return problems::run(&args),
        Command::User(verb) => verbs::run(*verb),
        Command::Pause => pause::run(),
        Command::ProcessShim { dir } => runtime::shim::run(&dir).map_err(Into::into),
        Command::FenceGuard { dir, cgroup } => runtime::guard::run(&dir, &cgroup).map_err(Into::into),
        Command::Edge { dir } => member::worker::run_edge(&dir),
        Command::Tunnel { dir } => member::tunnel_process::run(&dir),
        Command::Balancer { listen, target } => dev_cluster::balancer::run(&listen, target),
    };
    match result {
        Ok(()) => 0,
        Err(error) => {
            if daemon {
                member::exit::log(&error);
            }
            eprintln!("error: {error:#}");
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_flag_has_help_and_every_subcommand_an_example() {
        let root = super::Cli::command();
        let mut pending: Vec<&clap::Command> = root.get_subcommands().collect();
        while let Some(command) = pending.pop() {
            let examples = command.get_after_help().or(command.get_after_long_help()).map(ToString::to_string);
            assert!(examples.is_some_and(|text| text.contains("balsa ")), "{} has no example", command.get_name());
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{} {} has no help", command.get_name(), argument.get_id());
            }
            pending.extend(command.get_subcommands());
        }
    }

    #[test]
    fn an_internal_subcommand_is_not_suggested() {
        let error = |word| super::public_command().try_get_matches_from(["balsa", word]).unwrap_err().to_string();
        assert!(error("statsu").contains("'status'"));
        assert!(!error("balance").contains("balancer") && !error("edg").contains("edge"));
    }
}
