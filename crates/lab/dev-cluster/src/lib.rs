//! `balsa dev`: clusters on one machine, each member its own process; as root, each its own host.
//!
//! Everything about a cluster lies in its folder: `topology.json` says where everything is,
//! `nodes/NAME/` holds a member's configuration, data, process id and log.

// `println!` and `eprintln!` that do not panic when the reader closes the pipe.
#[macro_use]
extern crate cli_support;

pub mod accidents;
pub mod balancer;
pub mod blocks;
mod cluster;
mod crash;
pub mod disk;
mod down;
pub mod hollow;
pub mod host;
mod images;
mod leftovers;
mod lock;
mod nat;
mod network;
mod readiness;
mod topology;
mod up;

use anyhow::{Result, bail};
use clap::Subcommand;
use cli_support::output::Format;
use cli_support::{connection, kubeconfig};
pub use cluster::Cluster;
use cluster::{Started, wait_for};
use lock::Lock;
pub use network::supported as can_have_hosts;
use nix::sys::signal::Signal;
use objects::{Value, ValueExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
pub use up::check_new;

/// `start` waits so long for a member to be at work. One that has yet to join may take longer.
const AT_WORK_MAX: Duration = Duration::from_secs(15);

#[derive(Subcommand)]
pub enum Verb {
    /// Start a cluster and wait until all members are ready.
    ///
    /// On an existing cluster, starts the members that are down and resumes those that are paused.
    #[command(after_help = "Examples:\n  balsa dev up\n  balsa dev up --masters 1 --workers 2 --dir /tmp/small")]
    Up {
        /// Number of masters: 1, 3 or 5. Defaults to 3 for a new cluster.
        #[arg(long)]
        masters: Option<usize>,
        /// Number of workers. Defaults to 3 for a new cluster.
        #[arg(long)]
        workers: Option<usize>,
        /// Give each master of a new cluster a dedicated disk of this size in MiB. The disk is an ext4 file system on a
        /// loop device, which `balsa chaos` can fill, slow down or power off. Requires root.
        #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(64..=65536))]
        master_disk: Option<u64>,
        /// Give each worker of a new cluster such a disk for its images and volumes. Its pods can fill the disk, and
        /// `balsa dev crash` loses what was not synced.
        #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(512..=65536))]
        worker_disk: Option<u64>,
        /// Container runtime: `containerd`, `process` or `auto`. `auto` selects containerd if it is installed and you
        /// are root.
        #[arg(long, default_value = "auto")]
        runtime: String,
        /// Timing profile of the masters. Defaults to `lan` for a new cluster.
        #[arg(long, value_parser = ["lan", "wan", "slow-disk"])]
        profile: Option<String>,
        /// IP families of a new cluster's pods and Services. Defaults to ipv4.
        #[arg(long, value_enum)]
        ip_family: Option<topology::IpFamily>,
        /// Put each worker of a new cluster behind its own NAT, and encrypt the network. Requires root.
        #[arg(long, value_enum)]
        nat: Option<nat::Nat>,
        /// Encrypt the traffic between a new cluster's workers.
        #[arg(long)]
        encrypt_network: bool,
        /// Run each master of a new cluster on one host with the worker of the same number. Requires root.
        #[arg(long, conflicts_with = "nat")]
        shared_hosts: bool,
        /// File from which a new cluster's workers read their upstream DNS servers. Defaults to /etc/resolv.conf.
        #[arg(long, value_name = "FILE")]
        resolv_conf: Option<PathBuf>,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Show which members are running.
    #[command(after_help = "Examples:\n  balsa dev status\n  balsa dev status -o json")]
    Status {
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Kill a member's process, or send it another signal.
    #[command(after_help = "Examples:\n  balsa dev kill master-1\n  balsa dev kill worker-2 --signal TERM")]
    Kill {
        /// Member name, such as master-1 or worker-2.
        name: String,
        /// Signal name or number, such as KILL, SIGSTOP or 15.
        #[arg(long, default_value = "KILL", value_parser = signal_of)]
        signal: Signal,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Crash the hosts of members.
    ///
    /// No packet leaves a host. Its members, containers, edge and tunnel processes end, and it loses its files in /run
    /// and its network rules. `balsa dev start` boots it again.
    #[command(after_help = "Examples:\n  balsa dev crash worker-2\n  balsa dev crash master-1 worker-3")]
    Crash {
        /// Members whose hosts crash.
        #[arg(required = true)]
        names: Vec<String>,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Start a member that is down and wait until it is up, or resume a paused member.
    ///
    /// After a crash, boots the member's host and starts all members on it.
    #[command(after_help = "Examples:\n  balsa dev start master-1")]
    Start {
        /// Member name, such as master-1 or worker-2.
        name: String,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Pause a member's process with SIGSTOP.
    #[command(after_help = "Examples:\n  balsa dev pause master-1")]
    Pause {
        /// Member name, such as master-1 or worker-2.
        name: String,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Resume a paused member's process with SIGCONT.
    #[command(after_help = "Examples:\n  balsa dev resume master-1")]
    Resume {
        /// Member name, such as master-1 or worker-2.
        name: String,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Partition members from the rest of the cluster.
    ///
    /// Members that are specified together can still reach each other.
    #[command(after_help = "Examples:\n  balsa dev cut master-1\n  balsa dev cut master-1 worker-1")]
    Cut {
        /// Members to partition.
        #[arg(required = true)]
        names: Vec<String>,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Remove network partitions.
    ///
    /// Also undoes the changed addresses, missing disks, blocks and clones that an interrupted `balsa chaos` has left.
    #[command(after_help = "Examples:\n  balsa dev heal\n  balsa dev heal master-1")]
    Heal {
        /// Members to reconnect. Defaults to all members.
        names: Vec<String>,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Load an image archive on every worker.
    #[command(after_help = "Examples:\n  balsa dev load image.tar")]
    Load {
        /// A tar archive with an OCI image layout, or the output of `docker save`.
        image: PathBuf,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Build an image from host programs and load it on every worker.
    ///
    /// Use this on hosts without a registry. The image includes the programs' shared libraries and, for busybox, all
    /// applets.
    #[command(after_help = "Examples:\n  \
        balsa dev image registry.local/busybox:1 /bin/busybox\n  \
        balsa dev image busybox /bin/busybox --out busybox.tar")]
    Image {
        /// Image name as pods refer to it, as NAME[:TAG]. `busybox` means docker.io/library/busybox:latest.
        name: String,
        /// Paths of the programs to copy to /bin in the image.
        #[arg(required = true)]
        programs: Vec<PathBuf>,
        /// Also copy this file or directory to the same path in the image, with the libraries that it needs. Can be
        /// repeated.
        #[arg(long, value_name = "PATH")]
        add: Vec<PathBuf>,
        #[command(flatten)]
        process: images::Process,
        /// Write the image to this file instead of loading it.
        #[arg(long)]
        out: Option<PathBuf>,
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
    /// Stop the cluster and remove its directory, containers and network.
    #[command(after_help = "Examples:\n  balsa dev down\n  balsa dev down --dir /tmp/small")]
    Down {
        /// Directory of the development cluster.
        #[arg(long, default_value = ".balsa")]
        dir: PathBuf,
    },
}

pub fn run(verb: Verb) -> Result<()> {
    match verb {
        Verb::Up {
            masters,
            workers,
            master_disk,
            worker_disk,
            runtime,
            profile,
            ip_family,
            nat,
            encrypt_network,
            shared_hosts,
            resolv_conf,
            dir,
        } => up::up(
            &up::Asked {
                masters,
                workers,
                master_disk,
                worker_disk,
                profile,
                ip_family,
                nat,
                encrypt_network,
                shared_hosts,
                resolv_conf,
            },
            &runtime,
            &dir,
        ),
        Verb::Status { dir, output } => status(&Cluster::open(&dir)?, output),
        Verb::Kill { name, signal, dir } => send(&dir, &name, signal),
        Verb::Start { name, dir } => start(&Cluster::open(&dir)?, &name),
        Verb::Crash { names, dir } => {
            let cluster = Cluster::open(&dir)?;
            let _lock = Lock::take(&cluster.dir, lock::BRIEF)?;
            println!("crashed: {}", cluster.crash(&names)?.join(", "));
            Ok(())
        }
        Verb::Cut { names, dir } => {
            let cluster = Cluster::open(&dir)?;
            let _lock = Lock::take(&cluster.dir, lock::BRIEF)?;
            tell_cuts(&cluster.cut(&names)?);
            Ok(())
        }
        Verb::Heal { names, dir } => {
            let cluster = Cluster::open(&dir)?;
            let _lock = Lock::take(&cluster.dir, lock::BRIEF)?;
            cluster.undo_accidents(&names)?;
            tell_cuts(&if cluster.has_hosts() { cluster.heal(&names)? } else { Vec::new() });
            Ok(())
        }
        Verb::Load { image, dir } => {
            let cluster = Cluster::open(&dir)?;
            cluster.load(&image)?;
            println!("loaded {} on {}", image.display(), cluster.workers().join(", "));
            Ok(())
        }
        Verb::Image { name, programs, add, process, out, dir } => {
            images::make(&name, &programs, &add, process, out.as_deref(), &dir)
        }
        Verb::Pause { name, dir } => send(&dir, &name, Signal::SIGSTOP),
        Verb::Resume { name, dir } => send(&dir, &name, Signal::SIGCONT),
        Verb::Down { dir } => down::down(&dir),
    }
}

fn signal_of(text: &str) -> Result<Signal, String> {
    let name = text.to_uppercase();
    let name = if name.starts_with("SIG") { name } else { format!("SIG{name}") };
    let by_number = text.parse::<i32>().ok().and_then(|number| Signal::try_from(number).ok());
    by_number
        .or_else(|| name.parse().ok())
        .ok_or_else(|| "unknown signal; specify a name such as KILL, TERM or STOP, or a number such as 9".into())
}

fn tell_cuts(groups: &[Vec<String>]) {
    match groups.is_empty() {
        true => println!("no members are partitioned"),
        false => groups.iter().for_each(|group| println!("partitioned: {}", group.join(", "))),
    }
}

fn send(dir: &Path, name: &str, signal: Signal) -> Result<()> {
    match Cluster::open(dir)?.signal(name, signal)? {
        Some(wake) => println!("{name}: sent {signal}, then {wake} because it was paused"),
        None => println!("{name}: sent {signal}"),
    }
    Ok(())
}

fn start(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.check_name(name)?;
    let lock = Lock::take(&cluster.dir, lock::BRIEF)?;
    let names = if cluster.is_off(name)? { cluster.on_hosts_of(&[name.into()]) } else { vec![name.into()] };
    let started = names.iter().map(|name| cluster.start(name)).collect::<Result<Vec<_>>>()?;
    drop(lock);
    names.iter().zip(started).try_for_each(|(name, started)| report_start(cluster, name, started))
}

fn report_start(cluster: &Cluster, name: &str, started: Started) -> Result<()> {
    match started {
        Started::RunsAlready => println!("{name} is already running"),
        Started::Resumed => println!("{name} was paused: resumed"),
        Started::Anew => {
            // What a member refuses to start for, it finds mostly before that: it ends, and its log tells why.
            let has_ended = || cluster.process(name).is_none();
            let waited = wait_for(name, AT_WORK_MAX, || Ok(has_ended() || cluster.is_at_work(name)));
            if has_ended() {
                bail!("{name} exited. Last lines of its log:\n{}", cluster.log_tail(name));
            }
            match waited {
                Ok(()) => println!("{name}: started"),
                Err(_) => println!("{name}: started, but not ready yet; see {}", cluster.log_path(name).display()),
            }
        }
    }
    Ok(())
}

fn status(cluster: &Cluster, output: Format) -> Result<()> {
    let access = kubeconfig::read(&cluster.dir.join("kubeconfig"))?;
    let told = connection::cluster_status(&access);
    let state = |name: &str| cluster.activity(name).name();
    if output == Format::Json {
        let mut value = match &told {
            Ok(status) => connection::status_json(status),
            Err(error) => objects::json!({"leader": "", "term": 0, "members": [], "error": format!("{error:#}")}),
        };
        let processes: objects::Map<String, Value> =
            cluster.names().into_iter().map(|name| (name.clone(), state(&name).into())).collect();
        value.set("processes", processes);
        println!("{}", serde_json::to_string_pretty(&value)?);
        return Ok(());
    }
    println!("{:<12} {:<9} {}", "NAME", "PROCESS", "ROLE");
    let leader = told.as_ref().map(|status| status.leader.clone()).unwrap_or_default();
    for name in cluster.names() {
        let role = if name == leader { "leader" } else { "" };
        println!("{name:<12} {:<9} {role}", state(&name));
    }
    if let Err(error) = told {
        println!("{error:#}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::signal_of;
    use nix::sys::signal::Signal;

    #[test]
    fn a_signal_has_a_name_or_a_number() {
        for text in ["9", "KILL", "SIGKILL", "kill"] {
            assert_eq!(signal_of(text), Ok(Signal::SIGKILL), "{text}");
        }
        for text in ["0", "-1", "99", "", "SIG", "HUMBUG"] {
            assert!(signal_of(text).is_err(), "{text}");
        }
    }
}
