//! Creates or joins a cluster at a container's first start, and adapts the configuration at every start.

use super::Args;
use super::cluster_file::ClusterFile;
use super::layout::Layout;
use crate::Config;
use crate::host;
use crate::setup::{self, API_PORT, HostArgs};
use anyhow::{Context, Result, ensure};
use authz::Role;
use member::config::{host_of, host_port};
use pki::token::Token;
use serde_json::{Value, json};
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Start {
    First,
    Later,
}

/// The container's addresses at this start.
struct Addresses {
    /// A name survives a change of the IP address, which Raft's membership does not.
    master: String,
    /// Other workers route to this one's pods through it.
    worker: IpAddr,
}

/// One in 280 of Docker's default host names has only digits, and so cannot be in a certificate.
fn is_number(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_digit())
}

impl Addresses {
    fn now(args: &Args) -> Result<Addresses> {
        let master = args.address.clone().map_or_else(host::name, Ok)?;
        if is_number(&master) {
            let source = netd::source_for(([192, 0, 2, 1], API_PORT).into());
            let own = host::choose(&host::interfaces()?, None, source)?;
            return Ok(Addresses { master: own.to_string(), worker: own });
        }
        let found = (master.as_str(), 0).to_socket_addrs();
        let found = found
            .with_context(|| format!("cannot resolve {master}; specify the container's address with --address"))?;
        let mut found = Vec::from_iter(found.map(|address| address.ip()).filter(|ip| !ip.is_loopback()));
        found.sort_by_key(IpAddr::is_ipv6);
        let worker = found.first().copied();
        let worker =
            worker.with_context(|| format!("{master} is a loopback address; specify another with --address"))?;
        Ok(Addresses { master, worker })
    }
}

pub(super) fn ensure(args: &Args) -> Result<Start> {
    let layout = args.layout();
    let addresses = Addresses::now(args)?;
    remove_unfinished(layout)?;
    let is_new = layout.roles().is_empty();
    if is_new {
        begin(layout)?;
        let result =
            set_up(args, &addresses).and_then(|()| Ok(host_os::files::replace_durably(&layout.finished(), "")?));
        remove_unfinished(layout)?;
        result?;
    } else if args.join.is_some() {
        eprintln!("--join has no effect, because {} is already set up.", layout.0.display());
    }
    adapt(args, &addresses)?;
    Ok(if is_new { Start::First } else { Start::Later })
}

/// Ends a setup, and removes what it has created unless it is complete.
fn remove_unfinished(layout: Layout) -> Result<()> {
    if !layout.unfinished().try_exists()? {
        return Ok(());
    }
    // A user can also have restored the data of a member into the volume since.
    let starts = layout.directories().map(|dir| dir.join(member::startup::LAST_START));
    let mut is_used = false;
    for proof in starts.iter().chain([&layout.finished()]) {
        is_used |= proof.try_exists()?;
    }
    if !is_used {
        layout.directories().iter().try_for_each(|dir| runtime::tree::remove_if_present(dir))?;
    }
    Ok(std::fs::remove_file(layout.unfinished())?)
}

/// Rejects a volume that has data.
fn begin(layout: Layout) -> Result<()> {
    for path in layout.directories().into_iter().chain([layout.0.join("identity.json")]) {
        ensure!(
            !path.try_exists()?,
            "{} exists, but {} has no configuration. Restore that, or start the container with an empty volume",
            path.display(),
            layout.config_dir().display()
        );
    }
    Ok(host_os::files::replace_durably(&layout.unfinished(), "")?)
}

fn set_up(args: &Args, addresses: &Addresses) -> Result<()> {
    let name = args.name.clone().map_or_else(host::name, Ok)?;
    let name = if is_number(&name) { format!("host-{name}") } else { name };
    let host = |is_master: bool| {
        let mut host = HostArgs::default();
        host.name = Some(name.clone());
        host.address = Some(if is_master { addresses.master.clone() } else { addresses.worker.to_string() });
        host.data_dir = Some(args.layout().data_dir());
        host.config_dir = Some(args.layout().config_dir());
        host.worker = is_master;
        host
    };
    if let (Some(server), Some(token)) = (&args.join, &args.token) {
        let is_master = Token::parse(token).context("--token")?.role == Role::Master;
        return setup::join_silently(host(is_master), server, token);
    }
    let Some(file) = args.cluster_file.as_deref().map(ClusterFile) else {
        return setup::init_silently(host(true), &args.profile);
    };
    let mut reported = String::new();
    loop {
        let contents = file.claim(&name)?;
        if contents.founder == name {
            return setup::init_silently(host(true), &args.profile);
        }
        // A container that has lost its data is still listed.
        let others = Vec::from_iter(contents.servers.iter().filter(|server| host_of(server) != addresses.master));
        let awaited = if contents.founder.is_empty() { "another master of the cluster" } else { &contents.founder };
        if others.is_empty() && reported != awaited {
            eprintln!(
                "Waiting for {awaited}. If that is permanently lost, delete {} to create a cluster.",
                file.0.display()
            );
            reported = awaited.into();
        }
        for server in others {
            match setup::join_silently(host(true), server, &contents.token) {
                Ok(()) => return Ok(()),
                Err(error) => eprintln!("warning: {error:#}; retrying"),
            }
            remove_unfinished(args.layout())?;
            begin(args.layout())?;
            std::thread::sleep(RETRY);
        }
        std::thread::sleep(POLL);
    }
}

/// Writes the addresses and the flags into the configurations. Other keys stay as the user has set them.
fn adapt(args: &Args, addresses: &Addresses) -> Result<()> {
    let mut own_master = None;
    for role in args.layout().roles() {
        let path = args.layout().config(role);
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        // This reports the mistakes of a user's edit.
        Config::load(&path)?;
        let old: Value = serde_saphyr::from_str(&text)?;
        let mut new = old.clone();
        if role == Role::Master {
            own_master = Some(adapt_master(&mut new, args, addresses));
        } else {
            adapt_worker(&mut new, args, addresses, own_master.as_ref());
        }
        if new != old {
            host_os::files::replace_durably_with_mode(&path, setup::configuration_text(&new)?, 0o600)?;
        }
    }
    Ok(())
}

/// The API address of the container's master.
struct Moved {
    from: String,
    to: String,
}

fn adapt_master(fields: &mut Value, args: &Args, addresses: &Addresses) -> Moved {
    let port = fields["apiPort"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(API_PORT);
    let from = host_port(fields["address"].as_str().unwrap_or_default(), port);
    fields["address"] = addresses.master.as_str().into();
    let mut names = fields["altNames"].as_array().cloned().unwrap_or_default();
    for name in args.alt_name.iter().map(String::as_str).chain(args.published.iter().map(|address| host_of(address))) {
        if !names.contains(&name.into()) {
            names.push(name.into());
        }
    }
    fields["altNames"] = names.into();
    set_directory(fields, "manifests", args.manifests.as_deref());
    Moved { from, to: host_port(&addresses.master, port) }
}

fn adapt_worker(fields: &mut Value, args: &Args, addresses: &Addresses, master: Option<&Moved>) {
    fields["address"] = addresses.worker.to_string().into();
    if let (Some(Moved { from, to }), Some(masters)) = (master, fields["masters"].as_array_mut()) {
        masters.retain(|known| known != from && known != to);
        masters.insert(0, to.as_str().into());
    }
    set_directory(fields, "imageArchives", args.image_archives.as_deref());
}

/// Without the flag, the directory of an earlier container stays only if this one has it too.
fn set_directory(fields: &mut Value, key: &str, flag: Option<&Path>) {
    if let Some(dir) = flag {
        fields[key] = json!(dir);
    } else if fields[key].as_str().is_some_and(|dir| !Path::new(dir).exists())
        && let Some(fields) = fields.as_object_mut()
    {
        fields.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, FromArgMatches};

    fn args(dir: &Path, flags: &str) -> Args {
        let words = ["run", "--data-dir", dir.to_str().unwrap()].into_iter().chain(flags.split_whitespace());
        Args::from_arg_matches(&Args::augment_args(clap::Command::new("run")).get_matches_from(words)).unwrap()
    }

    #[test]
    fn a_start_takes_the_current_addresses_and_keeps_other_keys() {
        let args = args(Path::new("/d"), "--alt-name a.example --published b.example:1 --manifests /");
        let addresses = Addresses { master: "new".into(), worker: [10, 0, 0, 2].into() };
        let mut master = json!({"address": "old", "altNames": ["a.example", "own.example"]});
        let mut worker = json!({"address": "10.0.0.1", "masters": ["old:6443", "other:6443"], "maxPods": 9, "imageArchives": "/none"});
        let moved = adapt_master(&mut master, &args, &addresses);
        adapt_worker(&mut worker, &args, &addresses, Some(&moved));
        assert_eq!(
            master,
            json!({"address": "new", "altNames": ["a.example", "own.example", "b.example"], "manifests": "/"})
        );
        assert_eq!(worker, json!({"address": "10.0.0.2", "masters": ["new:6443", "other:6443"], "maxPods": 9}));
    }

    #[test]
    fn only_the_data_of_an_unfinished_setup_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout(dir.path());
        let data = layout.data_dir();
        for (proof, is_kept) in
            [(None, false), (Some(data.join("last-start.json")), true), (Some(layout.finished()), true)]
        {
            runtime::tree::empty(dir.path()).unwrap();
            begin(layout).unwrap();
            [&data, &layout.config_dir()].into_iter().try_for_each(std::fs::create_dir).unwrap();
            proof.iter().for_each(|file| std::fs::write(file, "").unwrap());
            remove_unfinished(layout).unwrap();
            assert_eq!((data.exists(), layout.unfinished().exists()), (is_kept, false), "{proof:?}");
        }
        remove_unfinished(layout).unwrap();
        assert!(begin(layout).unwrap_err().to_string().contains("has no configuration") && data.exists());
    }

    #[test]
    fn a_volume_serves_one_container() {
        let dir = tempfile::tempdir().unwrap();
        let _held = Layout(dir.path()).hold().unwrap();
        assert!(Layout(dir.path()).hold().unwrap_err().to_string().contains("in use by another container"));
    }
}
