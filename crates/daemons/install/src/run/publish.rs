//! Shows a container's cluster to its user: the kubeconfig, the ready line, and the file for other containers.

use super::Args;
use super::cluster_file::ClusterFile;
use anyhow::{Context, Result, ensure};
use authz::Role;
use cli_support::{connection, kubeconfig, out_file};
use client::{Access, Identity};
use member::config::{MasterConfig, WorkerConfig};
use member::files::DataDir;
use objects::views::Node;
use pki::Credential;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(100);
/// While the cluster is not ready, the reason is printed this often.
const REPORT_EVERY: Duration = Duration::from_secs(15);
/// Join tokens expire after a day, and the master renews the administrator's certificate.
const REFRESH_EVERY: Duration = Duration::from_secs(3_600);
/// Without the cluster file, a new container would create a second cluster.
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// Runs until the process exits.
pub(super) fn keep(args: &Args, boot_id: &str) {
    let has_master = args.layout().roles().contains(&Role::Master);
    if has_master {
        until_done(|| write_files(args));
        until_done(|| check_ready(args, boot_id));
        // Other masters can have joined meanwhile.
        until_done(|| write_files(args));
    } else {
        until_done(|| check_joined(args));
    }
    until_done(|| Ok(std::fs::write(host_os::container::READY, "")?));
    if !has_master {
        return println!("Balsa's worker has joined the cluster.");
    }
    println!(
        "Balsa is ready. The kubeconfig for {} is in {}.",
        args.published.join(", "),
        args.write_kubeconfig.display()
    );
    loop {
        let written = Instant::now();
        while written.elapsed() < REFRESH_EVERY && args.cluster_file.as_ref().is_none_or(|file| file.exists()) {
            std::thread::sleep(WATCH_EVERY);
        }
        until_done(|| write_files(args));
    }
}

fn until_done(step: impl Fn() -> Result<()>) {
    let mut reported = Instant::now();
    let mut pause = POLL;
    while let Err(error) = step() {
        if reported.elapsed() >= REPORT_EVERY {
            eprintln!("Balsa is not ready yet: {error:#}");
            reported = Instant::now();
            pause = 10 * POLL;
        }
        std::thread::sleep(pause);
    }
}

/// The administrator's access to the container's own master.
fn access(args: &Args) -> Result<Access> {
    let config = MasterConfig::load(&args.layout().config(Role::Master))?;
    let path = config.data_dir.join("admin.kubeconfig");
    let stored = client::Kubeconfig::read(&path, None).with_context(|| format!("reading {}", path.display()))?.access;
    // The commands of `docker exec` read this file, and a new container can have another host name.
    if let [only] = &stored.servers[..]
        && only.address != config.api_addr()
    {
        DataDir(config.data_dir.clone()).write("admin.kubeconfig", &document(&stored, &config.contexts())?)?;
    }
    Ok(stored.at(&config.api_addr()))
}

/// `servers` has the name and the address of each context. The first is the current one.
fn document(access: &Access, servers: &[(String, String)]) -> Result<String> {
    let Identity { certificate, key } = access.identity.clone().context("admin.kubeconfig has no certificate")?;
    Ok(kubeconfig::document(servers, &servers[0].0, &access.ca, &Credential { certificate, key }))
}

/// The directory is often the user's own, and can have the kubeconfig of another system.
pub(super) fn check_destination(args: &Args) -> Result<()> {
    let kind = "a kubeconfig of only Balsa clusters";
    out_file::check_for("--write-kubeconfig", &args.write_kubeconfig, kind, out_file::is_kubeconfig)
}

fn write_files(args: &Args) -> Result<()> {
    check_destination(args)?;
    let access = access(args)?;
    // This comes first, because the containers of a cluster file share the kubeconfig too.
    if let Some(path) = &args.cluster_file {
        let status = connection::cluster_status(&access)?;
        let servers = status.members.into_iter().map(|member| member.api_addr).collect();
        ClusterFile(path).announce(status.cluster_id, servers, connection::tokens(&access)?.master)?;
    }
    let context = |(i, address): (usize, &String)| {
        (if i == 0 { "balsa".into() } else { format!("balsa-{}", i + 1) }, address.clone())
    };
    let text = document(&access, &Vec::from_iter(args.published.iter().enumerate().map(context)))?;
    write_for_owner(&args.write_kubeconfig, &text)
        .with_context(|| format!("writing {}", args.write_kubeconfig.display()))?;
    Ok(())
}

/// Only the owner of the directory can read the file. Several containers can write it at once.
fn write_for_owner(path: &Path, text: &str) -> Result<()> {
    let dir = std::path::absolute(path)?.parent().context("it is not a file")?.to_owned();
    std::fs::create_dir_all(&dir)?;
    let owner = dir.metadata()?;
    let file = tempfile::NamedTempFile::new_in(&dir)?;
    std::fs::write(&file, text)?;
    std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
    Ok(file.persist(path).map(drop)?)
}

/// The Node still has the status of the last start for some seconds.
fn check_ready(args: &Args, boot_id: &str) -> Result<()> {
    let name = WorkerConfig::load(&args.layout().config(Role::Worker))?.name;
    let access = access(args)?;
    // Until then, the loss of another master would stop the cluster.
    let cluster = connection::cluster_status(&access)?;
    let is_voter = cluster.members.iter().any(|member| member.id == cluster.answered_by_id && member.voter);
    ensure!(is_voter, "the master is not a voter yet");
    let nodes = connection::nodes(&access)?;
    let status = nodes.get(&name).map(Node::of).unwrap_or_default().status();
    ensure!(status.node_info().boot_id() == boot_id, "the worker has not registered");
    ensure!(status.conditions().is_true("Ready"), "{}", status.conditions().find("Ready").message());
    Ok(())
}

/// A worker's certificate does not allow reading its Node.
fn check_joined(args: &Args) -> Result<()> {
    let config = WorkerConfig::load(&args.layout().config(Role::Worker))?;
    ensure!(DataDir(config.data_dir).identity()?.is_some(), "the worker has no certificate yet");
    Ok(())
}
