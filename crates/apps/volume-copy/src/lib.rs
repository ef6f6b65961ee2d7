//! `balsa volume copy`: copies a directory or a tar stream into a claim, or out of it.

mod placeholder;
mod stream;

pub use placeholder::is_placeholder;

use anyhow::{Context, Result, bail, ensure};
use cli_support::connection::Where;
use cli_support::eprintln;
use cli_support::progress::Progress;
use cli_support::text::printable;
use client::Access;
use inventory::volume::{Location, Volume};
use objects::compose::CopyCommand;
use objects::{Timestamp, Value};
use placeholder::Placeholder;
use runtime::copy::confined::{self, Outcome};
use runtime::copy::{Digesting, Restrictions, Staging, Summary, has_data, pack, unpack};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const MOUNT_MIN: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Copy a directory or a tar stream into a claim, or out of it.
    ///
    /// The copy keeps owners, modes, times, links and extended attributes, and each file is read back. It
    /// needs the permissions to create pods and pods/exec in the claim's namespace, but no image.
    #[command(after_help = "Examples:\n  \
        balsa volume copy ./data claim:shop/data\n  \
        zcat data.tar.gz | balsa volume copy - claim:shop/data --overwrite\n  \
        balsa volume copy claim:shop/data - > data.tar")]
    Copy(Args),
}

#[derive(clap::Args)]
pub struct Args {
    /// claim:NAMESPACE/NAME, a directory, an uncompressed tar file, or - for a tar stream on standard input.
    source: PathBuf,
    /// claim:NAMESPACE/NAME, a new or empty directory, or - for a tar stream on standard output.
    destination: PathBuf,
    /// Replace all data of a claim that is not empty. Its volume needs room for both the old and the new data.
    #[arg(long)]
    overwrite: bool,
    /// Copy although a pod uses the claim.
    #[arg(long)]
    in_use: bool,
    /// How long to wait for the claim to be mounted, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "120", value_parser = cli_support::text::duration)]
    timeout: Duration,
    #[command(flatten)]
    at: Where,
}

/// The end of a copy that is on this host.
pub enum Local {
    /// Only a directory that this command has created gets the owner and mode of the volume.
    Directory {
        root: File,
        is_new: bool,
    },
    Archive(File),
    Standard,
}

pub struct Transfer<'a> {
    pub access: &'a Access,
    pub namespace: &'a str,
    pub claim: &'a str,
    pub command: CopyCommand,
    pub may_be_in_use: bool,
    pub timeout: Duration,
    /// A user of the claim that is not in the cluster yet.
    pub workload: Option<&'a Value>,
}

fn pass_on(mut input: impl Read, output: impl Write) -> io::Result<Summary> {
    let mut output = Digesting::new(output);
    io::copy(&mut io::BufReader::with_capacity(64 << 10, &mut input), &mut output)?;
    output.flush()?;
    Ok(Summary { digest: output.digest(), ..Summary::default() })
}

impl Local {
    pub fn source(path: &Path) -> Result<Local> {
        if path == "-" {
            ensure!(!io::stdin().is_terminal(), "standard input is a terminal; pipe a tar stream into the command");
            return Ok(Local::Standard);
        }
        let file = File::open(path).with_context(|| format!("cannot open {path:?}"))?;
        Ok(if file.metadata()?.is_dir() {
            Local::Directory { root: file, is_new: false }
        } else {
            Local::Archive(file)
        })
    }

    fn destination(path: &Path) -> Result<Local> {
        if path == "-" {
            ensure!(!io::stdout().is_terminal(), "standard output is a terminal; redirect it to a file");
            return Ok(Local::Standard);
        }
        let is_new = !path.try_exists()?;
        let root = std::fs::create_dir_all(path).and_then(|()| File::open(path));
        let root = root.with_context(|| format!("cannot create the directory {path:?}"))?;
        confined::lock(&root).with_context(|| format!("{path:?}"))?;
        ensure!(
            !has_data(&root)? || Staging::COPY.is_unfinished(&root)?,
            "{path:?} is not empty; specify a new directory"
        );
        Ok(Local::Directory { root, is_new })
    }

    /// This blocks.
    fn send(self, output: impl Write) -> io::Result<Summary> {
        match self {
            Local::Directory { root, .. } => pack(&root, output),
            Local::Archive(file) => pass_on(file, output),
            Local::Standard => pass_on(io::stdin(), output),
        }
    }

    /// This blocks.
    fn receive(self, input: impl Read) -> io::Result<Summary> {
        match self {
            Local::Directory { root, is_new } => {
                let restrictions = Restrictions { keeps_root: !is_new, drops_privileges: true, spared_bytes: 0 };
                let written = Staging::COPY.replace(&root, false, |staged| unpack(input, staged, restrictions))?;
                written.ok_or(io::ErrorKind::DirectoryNotEmpty.into())
            }
            Local::Archive(file) => pass_on(input, file),
            Local::Standard => pass_on(input, io::stdout()),
        }
    }
}

/// Copies a directory of a Compose project into its claim, unless that has data. `workload` is about to use the claim.
pub async fn fill_claim(access: &Access, volume: &Volume, workload: &Value, timeout: Duration) -> Result<()> {
    let Volume { namespace, claim, location: Location::Directory { written, path, .. } } = volume else {
        return Ok(());
    };
    let transfer = Transfer {
        access,
        namespace,
        claim,
        command: CopyCommand::Write,
        may_be_in_use: false,
        timeout: timeout.max(MOUNT_MIN),
        workload: Some(workload),
    };
    let copied = transfer.run(Local::source(path)?, std::future::pending::<()>()).await;
    if copied.with_context(|| format!("cannot copy {written}"))?.is_none() {
        eprintln!("The claim {claim} has data, so {written} was not copied.");
    }
    Ok(())
}

/// When a file of a bound claim last changed, by the clock of its node and in whole seconds. `None` if it is empty.
pub async fn last_change(access: &Access, namespace: &str, claim: &str) -> Result<Option<Timestamp>> {
    let command = CopyCommand::LastChange;
    let transfer =
        Transfer { access, namespace, claim, command, may_be_in_use: true, timeout: MOUNT_MIN, workload: None };
    let placeholder = Placeholder::create(&transfer).await?;
    let outcome = async { transfer.open(&placeholder).await?.outcome().await }.await;
    placeholder.delete().await?;
    match outcome? {
        Outcome::LastChange(seconds) => Ok(seconds.map(|seconds| Timestamp(seconds.saturating_mul(1_000)))),
        Outcome::Failed(why) => bail!("{}", printable(&why)),
        Outcome::Copied(_) | Outcome::NotEmpty => bail!("the node's response is not valid"),
    }
}

impl Transfer<'_> {
    async fn open(&self, placeholder: &Placeholder) -> Result<stream::Opened> {
        let _waiting = Progress::start("Mounting the claim");
        let started = std::time::Instant::now();
        loop {
            match stream::open(self, &placeholder.name).await? {
                Ok(opened) => return Ok(opened),
                Err(why) if started.elapsed() > self.timeout => {
                    bail!(
                        "the claim was not mounted within {} s: {}",
                        self.timeout.as_secs(),
                        placeholder.cause().await.unwrap_or(why)
                    )
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    }

    async fn through(&self, placeholder: &Placeholder, local: Local) -> Result<Option<Summary>> {
        let opened = self.open(placeholder).await?;
        match opened.run(local, self.command).await? {
            (Outcome::NotEmpty, _) => Ok(None),
            (Outcome::LastChange(_), _) => bail!("the node's response is not valid"),
            (Outcome::Failed(why), _) => bail!("{}", printable(&why)),
            (Outcome::Copied(remote), own) => {
                ensure!(own.digest == remote.digest, "the node's checksum of the stream differs from this host's");
                Ok(Some(Summary { n_skipped: own.n_skipped + remote.n_skipped, n_inexact: own.n_inexact, ..remote }))
            }
        }
    }

    /// `None` if the claim has data, which stays. The copy is cancelled when `interrupted` returns.
    pub async fn run(&self, local: Local, interrupted: impl Future) -> Result<Option<Summary>> {
        let placeholder = Placeholder::create(self).await?;
        let copied = tokio::select! {
            copied = self.through(&placeholder, local) => copied,
            _ = interrupted => Err(anyhow::anyhow!("the copy was interrupted; run the command again")),
        };
        if let Err(error) = placeholder.delete().await {
            eprintln!("warning: delete the pod {}/{}: {error:#}", self.namespace, placeholder.name);
        }
        copied
    }
}

async fn copy(args: &Args) -> Result<()> {
    let [from, into] = [&args.source, &args.destination].map(|path| path.to_str()?.strip_prefix("claim:"));
    let (named, command) = match (from, into) {
        (Some(_), None) if args.overwrite => bail!("--overwrite applies only to a claim; specify a new directory"),
        (Some(named), None) => (named, CopyCommand::Read),
        (None, Some(named)) => (named, if args.overwrite { CopyCommand::Overwrite } else { CopyCommand::Write }),
        _ => bail!("either the source or the destination must be claim:NAMESPACE/NAME; use a pipe between two claims"),
    };
    let parts = named.split_once('/').filter(|(namespace, claim)| !namespace.is_empty() && !claim.is_empty());
    let (namespace, claim) = parts.context("write the claim as claim:NAMESPACE/NAME")?;
    let access = &args.at.access()?;
    let local = if from.is_some() { Local::destination(&args.destination)? } else { Local::source(&args.source)? };
    let transfer = Transfer {
        access,
        namespace,
        claim,
        command,
        may_be_in_use: args.in_use,
        timeout: args.timeout,
        workload: None,
    };
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let interrupted = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let summary = transfer.run(local, interrupted).await?;
    let summary = summary.with_context(|| {
        format!("the claim {named} is not empty; skip this copy if it has already succeeded, or pass --overwrite")
    })?;
    eprintln!("Copied and verified {} files with {} bytes.", summary.n_files, summary.n_bytes);
    if summary.n_skipped > 0 {
        eprintln!("warning: {} devices and sockets were left out", summary.n_skipped);
    }
    if summary.n_inexact > 0 {
        eprintln!(
            "warning: {} entries lost their owner, a set-ID bit or an attribute; a tar stream keeps all of them",
            summary.n_inexact
        );
    }
    Ok(())
}

pub fn run(Verb::Copy(args): Verb) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let copied = runtime.block_on(copy(&args));
    // A thread may still wait for standard input.
    runtime.shutdown_timeout(Duration::from_secs(1));
    copied
}
