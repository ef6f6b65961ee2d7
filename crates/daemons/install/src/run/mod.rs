//! `balsa run`: the first process of a container, which sets up a host once and then supervises its members.

mod cluster_file;
mod container;
mod layout;
mod publish;
mod set_up;
mod supervisor;

use anyhow::Result;
use layout::Layout;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Args {
    /// Name of this member at its first start. Default: the container's host name.
    #[arg(long)]
    name: Option<String>,
    /// Host name or IP address at which other masters reach this one. Default: the container's host name.
    #[arg(long)]
    address: Option<String>,
    /// Directory for the configuration and all data. It must be a volume.
    #[arg(long, default_value = "/var/lib/balsa")]
    data_dir: PathBuf,
    /// Join the cluster of the master at this address, as HOST or HOST:PORT, in place of creating one.
    #[arg(long, value_name = "ADDRESS", requires = "token", conflicts_with = "cluster_file")]
    join: Option<String>,
    /// A join token. With the master token, the container has both roles.
    #[arg(long, env = "BALSA_TOKEN", hide_env_values = true, requires = "join")]
    token: Option<String>,
    /// A file in a volume that several containers share. The first creates the cluster, and the others join it.
    #[arg(long, value_name = "FILE")]
    cluster_file: Option<PathBuf>,
    /// Timing profile of a new cluster: lan, wan or slow-disk. In a container, a master has no priority over other programs.
    #[arg(long, default_value = "slow-disk", value_parser = ["lan", "wan", "slow-disk"])]
    profile: String,
    /// Address at which the API's port is published, as HOST:PORT. Repeat it for each master.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6443", value_parser = published_address)]
    published: Vec<String>,
    /// An additional host name or IP address for the API's certificate. Can be repeated.
    #[arg(long, value_name = "NAME")]
    alt_name: Vec<String>,
    /// File to which an administrator's kubeconfig for the published addresses is written. It gets its directory's owner.
    #[arg(long, value_name = "FILE", default_value = "/output/kubeconfig")]
    write_kubeconfig: PathBuf,
    /// Directory with manifests, which are applied at the start and when a file changes.
    #[arg(long, value_name = "DIR", value_parser = existing_directory)]
    manifests: Option<PathBuf>,
    /// Directory with image archives, which are imported at the start.
    #[arg(long, value_name = "DIR", value_parser = existing_directory)]
    image_archives: Option<PathBuf>,
}

impl Args {
    fn layout(&self) -> Layout<'_> {
        Layout(&self.data_dir)
    }
}

fn published_address(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.into()),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:6443".into()),
    }
}

fn existing_directory(text: &str) -> Result<PathBuf, String> {
    let path = std::path::absolute(text).map_err(|error| error.to_string())?;
    if path.is_dir() { Ok(path) } else { Err("it is not a directory in the container; mount it with --volume".into()) }
}

pub fn run(args: Box<Args>) -> Result<()> {
    let boot_id = container::prepare()?;
    publish::check_destination(&args)?;
    let _held = args.layout().hold()?;
    // Threads that end only with the process read them.
    let args: &'static Args = Box::leak(args);
    let runtime = cli_support::multi_thread("run", 1)?;
    let result = runtime.block_on(async {
        // Without a handler, the first process of a container ignores the signal.
        let mut stop = std::pin::pin!(cli_support::stop_signal());
        let start = tokio::select! {
            start = tokio::task::spawn_blocking(move || set_up::ensure(args)) => start??,
            signal = &mut stop => return signal,
        };
        std::thread::Builder::new().spawn(move || publish::keep(args, &boot_id))?;
        supervisor::run(args.layout(), start, stop).await
    });
    // The setup can be waiting for another container.
    runtime.shutdown_background();
    result
}
