//! Images for a development cluster's workers: loaded from a tar, or made of programs of this machine.

use super::cluster::Cluster;
use anyhow::{Context, Result, anyhow, bail};
use runtime::containerd::{Daemon, import};
use runtime::image::{self, Entry, Recipe};
use runtime::reference;
use std::path::{Path, PathBuf};
use std::process::Command;

/// How a container of the image starts.
#[derive(Debug, clap::Args)]
pub struct Process {
    /// The entrypoint, to which a pod's `args` are appended. Repeat the flag for each further word.
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    entrypoint: Vec<String>,
    /// The user of the container's process, as UID or UID:GID. Defaults to root.
    #[arg(long)]
    user: Option<String>,
    /// Set an environment variable. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<String>,
}

fn variable(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((name, _)) if !name.is_empty() => Ok(text.into()),
        _ => Err("expected NAME=VALUE".into()),
    }
}

impl Cluster {
    /// Gives an image to every worker.
    pub(super) fn load(&self, image: &Path) -> Result<()> {
        if self.topology.runtime != "containerd" {
            bail!("the process runtime does not support images: containers run programs of the host");
        }
        let image = image.canonicalize().with_context(|| format!("resolving {}", image.display()))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for name in self.workers() {
            let socket = Daemon::socket(&self.data(&name).run_dir()?);
            runtime.block_on(import(&socket, &image)).with_context(|| format!("loading the image on {name}"))?;
        }
        Ok(())
    }
}

/// Adds a file or a directory tree under its own path. Symbolic links are followed.
fn add(path: &Path, depth: usize, entries: &mut Vec<Entry>) -> Result<()> {
    /// Deeper than this, a link probably leads in a circle.
    const DEPTH_MAX: usize = 32;
    let to = path.to_string_lossy().into_owned();
    if depth > DEPTH_MAX {
        bail!("{to} is nested deeper than {DEPTH_MAX} levels");
    } else if std::fs::metadata(path)?.is_dir() {
        let mut children = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
        children.sort();
        children.iter().try_for_each(|child| add(child, depth + 1, entries))?;
    } else if to.ends_with(".so")
        || to.contains(".so.")
        || std::os::unix::fs::MetadataExt::mode(&path.metadata()?) & 0o111 != 0
    {
        entries.extend(image::program(path, to.trim_start_matches('/'))?);
    } else {
        entries.push(Entry::File { from: path.into(), to });
    }
    Ok(())
}

/// Makes an image of programs of this machine and gives it to the workers, or writes it to `out`.
pub(super) fn make(
    name: &str,
    programs: &[PathBuf],
    added: &[PathBuf],
    process: Process,
    out: Option<&Path>,
    dir: &Path,
) -> Result<()> {
    let name = reference::normalized(name).map_err(|why| anyhow!("invalid image name {name:?}: {why}"))?;
    let mut recipe = Recipe { reference: name.clone(), ..Recipe::default() };
    for program in programs {
        let given = program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let program = program.canonicalize().with_context(|| format!("resolving {}", program.display()))?;
        let base = program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        recipe.entries.extend(image::program(&program, &format!("bin/{base}"))?);
        // Some programs, such as redis-server, are links whose name selects what they do.
        if given != base {
            recipe.entries.push(Entry::Link { to: format!("/bin/{given}"), target: format!("/bin/{base}") });
        }
        if base == "busybox" {
            let listed = Command::new(&program).arg("--list").output()?;
            let applets = String::from_utf8_lossy(&listed.stdout).into_owned();
            let link = |applet: &str| Entry::Link { to: format!("/bin/{applet}"), target: "/bin/busybox".into() };
            recipe.entries.extend(applets.lines().filter(|applet| *applet != "busybox").map(link));
            recipe.cmd = vec!["sh".into()];
        } else if recipe.cmd.is_empty() {
            recipe.cmd = vec![format!("/bin/{given}")];
        }
    }
    if !process.entrypoint.is_empty() {
        recipe.cmd.clear();
    }
    (recipe.entrypoint, recipe.env) = (process.entrypoint, process.env);
    recipe.user = process.user.unwrap_or_default();
    for path in added {
        add(&std::path::absolute(path)?, 0, &mut recipe.entries)
            .with_context(|| format!("--add {}", path.display()))?;
    }
    recipe.entries.extend(["etc", "tmp", "var"].map(|to| Entry::Dir { to: to.into() }));
    if let Some(out) = out {
        // A pipe, such as /dev/stdout, holds nothing to lose.
        if out.metadata().is_ok_and(|meta| !std::os::unix::fs::FileTypeExt::is_fifo(&meta.file_type())) {
            cli_support::out_file::check(out, "an image archive", is_image_archive)?;
        }
        image::write(&recipe, out)?;
        println!("wrote {name} to {}", out.display());
        return Ok(());
    }
    let cluster = Cluster::open(dir)?;
    let path = cluster.dir.join("image.tar");
    image::write(&recipe, &path)?;
    let loaded = cluster.load(&path);
    std::fs::remove_file(&path)?;
    loaded?;
    println!("loaded {name} on {}", cluster.workers().join(", "));
    Ok(())
}

/// Whether a tar archive starts with a file of an OCI layout.
fn is_image_archive(head: &[u8]) -> bool {
    ["oci-layout", "index.json", "manifest.json", "blobs/"].iter().any(|name| head.starts_with(name.as_bytes()))
}
