//! The flags of `balsa deploy`.

use crate::variables::Assignment;
use cli_support::connection::Where;
use compose::routes::Host;
use image_build::Builder;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Args {
    /// A Compose file, a Dockerfile, or the directory of one. Defaults to the current directory.
    pub(crate) source: Option<PathBuf>,
    /// Deploy only these services, and those that they depend on.
    pub(crate) services: Vec<String>,
    /// Compose file to read in place of the default ones. Can be repeated, and later files override earlier ones.
    #[arg(short, long = "file", value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Environment to deploy, of those in the project's file. A preview is written as TEMPLATE/NAME.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["namespace", "env_file"])]
    pub(crate) environment: Option<String>,
    /// Also serve the project at this DNS name, with a certificate if the cluster has a CA. Can be repeated. A host stays
    /// with its service in later runs.
    #[arg(long, value_name = "NAME[=SERVICE[:PORT]]")]
    pub(crate) host: Vec<Host>,
    /// Stop serving this host. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_host: Vec<Host>,
    /// Remove all of the project's hosts.
    #[arg(long, conflicts_with_all = ["host", "remove_host"])]
    pub(crate) no_host: bool,
    /// For a Dockerfile without a host: the port to publish. It is kept for later runs. Defaults to the only port that the image
    /// exposes, or to its only customary HTTP port. Can be repeated.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) publish: Vec<u16>,
    /// Store a variable in the cluster, for one service or for all that the project builds. Without a value, it is read from
    /// the environment. Can be repeated.
    #[arg(short, long, value_name = "[SERVICE:]NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// For a Compose project, read this file in place of .env. For a Dockerfile, store its variables as --env does. Can be
    /// repeated.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Pass an argument to every build. Without a value, it is read from the environment. Can be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub(crate) build_arg: Vec<String>,
    /// A service is ready when this HTTP path responds with a status below 400. It is kept for later runs, and an empty path
    /// removes it. Defaults to the services that have a host. Can be repeated.
    #[arg(long, value_name = "[SERVICE=]PATH")]
    pub(crate) health_path: Vec<String>,
    /// Look up the tags of all images again, also those of base images.
    #[arg(long)]
    pub(crate) pull: bool,
    #[command(flatten)]
    pub(crate) allowed: Allowed,
    /// Build the images, run the checks, and print the changes without making them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Namespace to use or create. Defaults to the one in which the project runs, then to that of the kubeconfig's context,
    /// and then to the project's name.
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// Program that builds the images. Defaults to the first that works.
    #[arg(long, value_enum, env = "BALSA_BUILDER")]
    pub(crate) builder: Option<Builder>,
    /// Platforms to build for, such as linux/amd64,linux/arm64. Defaults to those in the file, or else those of the nodes.
    #[arg(long, value_delimiter = ',')]
    pub(crate) platform: Vec<String>,
    /// Compose profile to enable. Can be repeated.
    #[arg(long)]
    pub(crate) profile: Vec<String>,
    /// Node for the services that share data or use host paths. Defaults to this host if it is a node.
    #[arg(long)]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) rollout: Rollout,
    #[command(flatten)]
    pub(crate) at: Where,
}

/// The changes that are rejected without a flag.
#[derive(Clone, Copy, Default, clap::Args)]
pub(crate) struct Allowed {
    /// Also delete the project's services that were deployed from another file or another place, or that look renamed.
    #[arg(long)]
    pub(crate) remove_orphans: bool,
    /// Replace a project of the same name that was deployed from another repository or another directory of it.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Replace a pod although it has data that is in no volume of the project.
    #[arg(long)]
    pub(crate) erase_data: bool,
    /// Isolate a project that was open to all pods, although that cuts off a client.
    #[arg(long)]
    pub(crate) isolate: bool,
}

/// How a release is made.
#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Rollout {
    /// How long to wait for a service or a certificate, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "180", value_parser = cli_support::text::duration)]
    pub(crate) timeout: Duration,
    /// Leave a release that fails as it is, for debugging.
    #[arg(long)]
    pub(crate) no_rollback: bool,
    /// Print the failed checks of admission, quotas, room and images as warnings, and continue.
    #[arg(long)]
    pub(crate) no_check: bool,
    /// Also print each object that changes, and the output of the builder.
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
}

impl Rollout {
    /// For the commands that neither check nor roll back.
    pub(crate) const fn plain(timeout: Duration) -> Rollout {
        Rollout { timeout, no_rollback: true, no_check: true, verbose: false, yes: false }
    }
}

impl Args {
    /// As for `balsa deploy` without any flag.
    pub(crate) fn defaults() -> anyhow::Result<Args> {
        let command = <Args as clap::Args>::augment_args(clap::Command::new("deploy"));
        Ok(clap::FromArgMatches::from_arg_matches(&command.try_get_matches_from(["deploy"])?)?)
    }

    /// clap would print a value that it rejects, so these are parsed later.
    pub(crate) fn assignments(&self) -> anyhow::Result<Vec<Assignment>> {
        self.env.iter().map(|text| Assignment::parse(text, |name| std::env::var(name).ok())).collect()
    }
}
