//! `balsa init` and `balsa join`: write a host's configuration and print the next step.

use crate::{CONFIG_DIR, Config, host, ranges};
use anyhow::{Context, Result, bail};
use authz::Role;
use cli_support::bucket::{BucketArgs, Restore};
use cli_support::progress::Progress;
use member::config::{Join, MasterConfig, PUBLIC_CONTEXT, PublicAddress, bare_address, check_name, host_of, host_port};
use member::encryption::Stored;
use member::files::{Bootstrap, DataDir};
use member::startup::Site;
use pki::token::Token;
use serde_json::{Value, json};
use std::cell::Cell;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const API_PORT: u16 = 6443;
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Default, clap::Args)]
pub struct HostArgs {
    /// Name of this member. Default: the host name.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Address of this host's interface at which other hosts reach it. Default: detected.
    #[arg(long)]
    pub(crate) address: Option<String>,
    /// IP address or name that leads to this host through NAT or a port forward, as on a rented server. For a master, it can
    /// have the forwarded port of the API.
    #[arg(long, value_name = "ADDRESS")]
    public_address: Option<PublicAddress>,
    /// Data directory. Default: /var/lib/balsa for a master, /var/lib/balsa-worker for a worker.
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Directory in which the configuration is written. Default: /etc/balsa.
    #[arg(long)]
    pub(crate) config_dir: Option<PathBuf>,
    /// File for the key that encrypts the data directory. Default: next to the configuration.
    #[arg(long)]
    key_file: Option<PathBuf>,
    /// Make this host a worker as well as a master. The worker's paths are those of --data-dir and --key-file, followed by
    /// `-worker`.
    #[arg(long)]
    pub(crate) worker: bool,
    /// Leave this worker's initialization and the load balancers to a cloud controller manager.
    #[arg(long, value_name = "PROVIDER", value_parser = ["external"])]
    cloud_provider: Option<String>,
}

impl HostArgs {
    /// For the worker on a master's host.
    fn of_worker(&self) -> HostArgs {
        let own = |path: &PathBuf| {
            let mut name = path.components().as_path().as_os_str().to_owned();
            name.push("-worker");
            PathBuf::from(name)
        };
        // A cloud provider reports the Node's public address.
        let public_address = if self.cloud_provider.is_some() { None } else { self.public_address.clone() };
        HostArgs {
            public_address: public_address.map(|public| PublicAddress { port: None, ..public }),
            data_dir: self.data_dir.as_ref().map(own),
            key_file: self.key_file.as_ref().map(own),
            ..self.clone()
        }
    }
}

#[derive(Default, clap::Args)]
pub struct InitArgs {
    /// Use this configuration file instead of writing one.
    #[arg(long, conflicts_with_all = ["HostArgs", "vip", "profile", "pod_network", "load_balancer_pool", "encrypt_network"])]
    config: Option<PathBuf>,
    #[command(flatten)]
    host: HostArgs,
    /// Virtual IP address of the API: an unused address in the network that the masters share.
    #[arg(long)]
    vip: Option<IpAddr>,
    /// Timing profile: lan, wan or slow-disk. Default: lan.
    #[arg(long)]
    profile: Option<String>,
    /// Comma-separated CIDRs for pod addresses. Default: 10.224.0.0/11, or another range if this host has a route or a DNS server in that one.
    #[arg(long)]
    pod_network: Option<String>,
    /// Addresses for LoadBalancer Services, such as 10.0.0.200-10.0.0.249.
    #[arg(long)]
    load_balancer_pool: Option<String>,
    /// Encrypt the traffic between nodes with WireGuard. Workers can then run behind NAT. Default: true if this host's
    /// address is public, or with --public-address.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypt_network: Option<bool>,
    /// Restore the cluster from the bucket at this URL, in place of creating one. It reads $AWS_ACCESS_KEY_ID and
    /// $AWS_SECRET_ACCESS_KEY, or prompts for them.
    #[arg(long, value_name = "URL", conflicts_with_all = ["pod_network", "load_balancer_pool", "encrypt_network"])]
    restore: Option<String>,
    /// ID of the backup to restore. Default: the newest.
    #[arg(long, value_name = "ID", requires = "restore")]
    backup: Option<String>,
    #[command(flatten)]
    bucket: BucketArgs,
}

/// Restores a bucket's backup for the master that has this configuration file.
pub type RestoreCluster<'a> = &'a dyn Fn(&Path, Restore) -> Result<()>;

#[derive(clap::Args)]
pub struct JoinArgs {
    /// Address of any master, or the VIP, as HOST or HOST:PORT.
    #[arg(value_name = "ADDRESS")]
    server: String,
    /// A join token from `balsa token`. It determines whether this host becomes a master or a worker.
    #[arg(long, env = "BALSA_TOKEN", hide_env_values = true)]
    token: String,
    /// Join a cluster whose network is not encrypted, although pod traffic would then travel between public addresses.
    #[arg(long)]
    allow_plain_network: bool,
    #[command(flatten)]
    host: HostArgs,
}

pub(crate) fn configuration_text(fields: &Value) -> Result<String> {
    Ok(format!("# See docs/reference/configuration.md for all keys.\n{}", serde_saphyr::to_string(fields)?))
}

/// A configuration that has not been written yet.
struct Draft {
    role: Role,
    path: PathBuf,
    fields: Value,
    /// The host has been tried as a worker. A file can be written twice.
    is_tried: Cell<bool>,
}

impl Draft {
    fn new(role: Role, args: &HostArgs) -> Result<Draft> {
        let directory = std::path::absolute(args.config_dir.as_deref().unwrap_or(Path::new(CONFIG_DIR)))?;
        let path = directory.join(format!("{}.yaml", role.name()));
        if path.exists() {
            bail!(
                "{} already exists (nothing was changed). To use it, start the {}. To set up this host again, remove \
                 the file and the data directory",
                path.display(),
                role.name()
            );
        }
        let default_dir = if role == Role::Master { "/var/lib/balsa" } else { "/var/lib/balsa-worker" };
        let data_dir = std::path::absolute(args.data_dir.as_deref().unwrap_or(Path::new(default_dir)))?;
        if DataDir(data_dir.clone()).identity()?.is_some() {
            bail!(
                "{} already contains a member's data; specify an empty directory with --data-dir",
                data_dir.display()
            );
        }
        let name = args.name.clone().map_or_else(host::name, Ok)?;
        check_name(&name).context("specify a name with --name")?;
        let key_file =
            args.key_file.clone().unwrap_or_else(|| directory.join(format!("{}-encryption.key", role.name())));
        let mut fields =
            json!({"name": name, "dataDir": data_dir, "encryption": {"keyFile": std::path::absolute(key_file)?}});
        if let Some(address) = &args.address {
            host::check_own(&bare_address("--address", address)?)?;
        }
        if let Some(public) = &args.public_address {
            if role == Role::Worker && public.port.is_some() {
                bail!("--public-address: a worker's public address has no port; specify {}", public.host);
            }
            fields["publicAddress"] = public.to_string().into();
        }
        match (&args.cloud_provider, role) {
            (Some(provider), Role::Worker) => fields["cloudProvider"] = provider.as_str().into(),
            (Some(_), _) if !args.worker => {
                bail!("--cloud-provider applies to a worker; add --worker, or omit it on a master")
            }
            _ => {}
        }
        Ok(Draft { role, path, fields, is_tried: Cell::new(false) })
    }

    /// Sets the address, and a master's VIP. `peer` selects the route.
    fn locate(&mut self, args: &HostArgs, vip: Option<IpAddr>, peer: SocketAddr) -> Result<()> {
        let interfaces = host::interfaces()?;
        self.fields["address"] = match &args.address {
            Some(address) => bare_address("--address", address)?,
            None => host::choose(&interfaces, vip, netd::source_for(peer))?.to_string(),
        }
        .into();
        if let Some(vip) = vip.filter(|_| self.role == Role::Master) {
            let link = host::link_of(&interfaces, vip).with_context(|| {
                format!("the VIP {vip} is not an unused address in a network of this host; all masters must share its network")
            })?;
            self.fields["vip"] = json!({"address": vip, "prefix": link.address.prefix_len(), "interface": link.name});
        }
        Ok(())
    }

    /// For the worker on this master's host. It has no token yet.
    fn worker_beside(&self, args: &HostArgs) -> Result<Draft> {
        let mut worker = Draft::new(Role::Worker, &args.of_worker())?;
        worker.fields["address"] = self.fields["address"].clone();
        worker.fields["masters"] = json!([host_port(self.fields["address"].as_str().unwrap_or_default(), API_PORT)]);
        Ok(worker)
    }

    fn api_port(&self) -> u16 {
        self.fields["apiPort"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(API_PORT)
    }

    fn address(&self) -> Option<IpAddr> {
        Some((self.fields["address"].as_str()?, 0).to_socket_addrs().ok()?.next()?.ip())
    }

    fn has_public_address(&self) -> bool {
        self.address().is_some_and(|address| host::is_public(&address))
    }

    /// Writes the file, and removes it again unless it is valid and `finish` succeeds.
    fn write<T>(&self, finish: impl FnOnce(&Config) -> Result<T>) -> Result<T> {
        let directory = DataDir(self.path.parent().unwrap_or(Path::new("/")).into());
        let text = configuration_text(&self.fields)?;
        let written = std::fs::create_dir_all(&directory.0).map_err(anyhow::Error::from);
        written
            .and_then(|()| directory.write(&format!("{}.yaml", self.role.name()), &text))
            .with_context(|| format!("cannot write {}; run as root, or use --config-dir", self.path.display()))?;
        let set_up = |config: Config| {
            let site = match &config {
                Config::Master(config) => Site::of_master(&self.path, config)?,
                Config::Worker(config) => Site::of_worker(&self.path, config)?,
            };
            site.check_place()?;
            if let Config::Worker(worker) = &config
                && !self.is_tried.replace(true)
            {
                crate::doctor::trials::require(worker)?;
            }
            finish(&config).inspect(|_| site.reset())
        };
        Config::load(&self.path).and_then(set_up).inspect_err(|_| _ = std::fs::remove_file(&self.path))
    }

    fn write_with_key(&self) -> Result<()> {
        self.write(|config| config.key_file().keys_for(&Stored::Nothing).map(drop))
    }

    fn print_start(&self) {
        let (role, path) = (self.role.name(), self.path.display());
        let text = |field: &Value| field.as_str().unwrap_or_default().to_string();
        println!("  name           {}", text(&self.fields["name"]));
        println!("  address        {}", text(&self.fields["address"]));
        if let Some(public) = self.fields["publicAddress"].as_str() {
            println!("  public address {public}");
        }
        for (label, key) in
            [("pod network", "podNetwork"), ("Service range", "serviceNetwork"), ("pod traffic", "networkEncryption")]
        {
            if let Some(value) = self.fields[key].as_str() {
                println!("  {label:14} {value}");
            }
        }
        println!("  configuration  {path}");
        println!("  data           {}", text(&self.fields["dataDir"]));
        println!(
            "  key            {} (the data is unreadable without it)",
            text(&self.fields["encryption"]["keyFile"])
        );
        println!("\nStart the {role}:");
        let has_unit = ["/usr/lib", "/etc", "/usr/local/lib"]
            .iter()
            .any(|prefix| Path::new(&format!("{prefix}/systemd/system/balsa-{role}.service")).exists());
        match has_unit && self.path.parent() == Some(Path::new(CONFIG_DIR)) {
            true => println!("  systemctl enable --now balsa-{role}"),
            false => println!("  balsa {role} --config {path}"),
        }
    }
}

/// The network settings and the tokens are those of the backup.
fn init_from_bucket(args: &InitArgs, url: &str, restore: RestoreCluster) -> Result<()> {
    let read =
        || args.bucket.read(url).map(|(destination, key)| Restore { destination, key, backup: args.backup.clone() });
    let last_step = "\nThen retire the lost hosts, and restore their volumes:\n  balsa volume restore --lost";
    if let Some(config) = &args.config {
        restore(config, read()?)?;
        println!("\nStart the master:\n  balsa master --config {}\n{last_step}", config.display());
        return Ok(());
    }
    let mut draft = Draft::new(Role::Master, &args.host)?;
    draft.locate(&args.host, args.vip, ([192, 0, 2, 1], API_PORT).into())?;
    if let Some(profile) = &args.profile {
        draft.fields["profile"] = profile.as_str().into();
    }
    let worker = args.host.worker.then(|| draft.worker_beside(&args.host)).transpose()?;
    let wanted = read()?;
    let create = || draft.write(|_| restore(&draft.path, wanted));
    match &worker {
        None => create()?,
        // The restore adds the worker's token to its file.
        Some(worker) => worker.write(|config| {
            create()?;
            config.key_file().keys_for(&Stored::Nothing).map(drop)
        })?,
    }
    print_starts(&draft, worker.as_ref());
    println!("{last_step}");
    Ok(())
}

pub fn init(args: &InitArgs, restore: RestoreCluster) -> Result<()> {
    if let Some(url) = &args.restore {
        return init_from_bucket(args, url, restore);
    }
    if let Some(config) = &args.config {
        return member::join::init(config);
    }
    let Created { master, worker, bootstrap, config } = create(args)?;
    println!("Created a new cluster.");
    print_starts(&master, worker.as_ref());
    print!("{}", next_steps(&config, &bootstrap, args.host.worker));
    member::join::print_recovery_key(&bootstrap);
    Ok(())
}

/// As `balsa init`, but it prints no secret.
pub(crate) fn init_silently(host: HostArgs, profile: &str) -> Result<()> {
    create(&InitArgs { host, profile: Some(profile.into()), ..InitArgs::default() }).map(drop)
}

/// The first host of a new cluster.
struct Created {
    master: Draft,
    worker: Option<Draft>,
    bootstrap: Bootstrap,
    config: Box<MasterConfig>,
}

fn create(args: &InitArgs) -> Result<Created> {
    let mut draft = Draft::new(Role::Master, &args.host)?;
    // An address for documentation, which selects the default route.
    draft.locate(&args.host, args.vip, ([192, 0, 2, 1], API_PORT).into())?;
    let ranges = ranges::choose(args.pod_network.as_deref(), &ranges::of_site()?)?;
    for (key, value) in [
        ("profile", &args.profile),
        ("podNetwork", &ranges.pods),
        ("serviceNetwork", &ranges.services),
        ("loadBalancerPool", &args.load_balancer_pool),
    ] {
        if let Some(value) = value {
            draft.fields[key] = value.as_str().into();
        }
    }
    if args.encrypt_network.unwrap_or(args.host.public_address.is_some() || draft.has_public_address()) {
        draft.fields["networkEncryption"] = objects::encryption::WIREGUARD.into();
    }
    let create = || {
        draft.write(|config| {
            let Config::Master(config) = config else { bail!("the configuration is not a master's") };
            host::check_pod_network(&config.pod_network, &config.address)?;
            Ok((member::join::create_cluster(config)?, config.clone()))
        })
    };
    let mut worker = args.host.worker.then(|| draft.worker_beside(&args.host)).transpose()?;
    let (bootstrap, config) = match &mut worker {
        None => create()?,
        Some(worker) => {
            // The worker is checked before the cluster is created, and then gets its token.
            let created = worker.write(|_| create())?;
            let trust = created.0.trust(&DataDir(created.1.data_dir.clone()).ca()?);
            let name = worker.fields["name"].as_str().unwrap_or_default();
            worker.fields["token"] = pki::join_tokens::of_host(&trust, Role::Worker, name)?.into();
            worker.write_with_key()?;
            created
        }
    };
    Ok(Created { master: draft, worker, bootstrap, config })
}

/// Masters join at the private address, because they must reach each other there anyway.
fn next_steps(config: &MasterConfig, tokens: &Bootstrap, has_worker: bool) -> String {
    let (server, public) = (config.server(), config.public_server());
    let mut text =
        format!("\nUse the cluster:\n  export KUBECONFIG={}\n", config.data_dir.join("admin.kubeconfig").display());
    if let Some(public) = &public {
        text += &format!("  In a copy at another site, select {public}: kubectl config use-context {PUBLIC_CONTEXT}\n");
    }
    let (master, mut flags) =
        if has_worker { ("host with both roles", " --worker".to_string()) } else { ("master", String::new()) };
    // Whichever master has the virtual IP needs the public address in its certificate.
    if let (Some(_), Some(shared)) = (&config.vip, &config.public_address) {
        flags += &format!(" --public-address {shared}");
    }
    text += &format!("\nOn each additional {master}:\n  balsa join {server}{flags} --token {}\n", tokens.master_token);
    if public.is_some() && config.vip.is_none() {
        // A worker publishes the address for Ingresses and Services, whose ports such a load balancer lacks.
        let other = if has_worker { "" } else { ", or with that of a load balancer for all masters" };
        text += &format!("  Add --public-address with that host's own{other}.\n");
    }
    let join = |address: &str| format!("  balsa join {address} --token {}\n", tokens.worker_token);
    text += &format!("\nThen, on each worker:\n{}", join(public.as_ref().unwrap_or(&server)));
    if public.is_some() {
        text += &format!("\nOr, on a worker in this host's network:\n{}", join(&server));
    }
    text + "\nThese tokens expire a day after the master's first start. `balsa token` prints current ones.\n"
}

fn print_starts(first: &Draft, worker: Option<&Draft>) {
    first.print_start();
    if let Some(worker) = worker {
        println!("\nThis host is also a worker.");
        worker.print_start();
    }
    let configs =
        Vec::from_iter(std::iter::once(first).chain(worker).filter_map(|draft| Config::load(&draft.path).ok()));
    for blocked in crate::doctor::firewall::blocked_at_first(&configs) {
        println!("\nThe firewall of this host drops {}.\n  {}", blocked.connections, blocked.remedy);
    }
}

/// Adds the default port to an address that has none.
fn with_port(address: &str) -> Result<String> {
    let address = address.strip_prefix("https://").unwrap_or(address).trim_end_matches('/');
    if let Ok(host) = bare_address("ADDRESS", address) {
        return Ok(host_port(&host, API_PORT));
    }
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let port = port.with_context(|| format!("ADDRESS: {address:?} is not HOST or HOST:PORT"))?;
    Ok(host_port(&bare_address("ADDRESS", host_of(address))?, port))
}

pub fn join(args: &JoinArgs) -> Result<()> {
    let Joined { first, worker, cluster_id } = configure_joining(args)?;
    println!("Configured this host as a {} of cluster {cluster_id}.", first.role.name());
    print_starts(&first, worker.as_ref());
    Ok(())
}

/// As `balsa join`, but it prints no next steps.
pub(crate) fn join_silently(host: HostArgs, server: &str, token: &str) -> Result<()> {
    configure_joining(&JoinArgs { server: server.into(), token: token.into(), allow_plain_network: false, host })
        .map(drop)
}

/// A further host of a cluster.
struct Joined {
    first: Draft,
    /// The worker on a master's host.
    worker: Option<Draft>,
    cluster_id: String,
}

fn configure_joining(args: &JoinArgs) -> Result<Joined> {
    let (server, scratch) = (with_port(&args.server)?, tempfile::tempdir()?);
    let scratch_dir = DataDir(scratch.path().into());
    let (draft, cluster_id) =
        draft_joining(&args.host, server.clone(), &args.token, &scratch_dir, args.allow_plain_network)?;
    let worker = if args.host.worker { Some(join_with_worker(&draft, args, server, &scratch_dir)?) } else { None };
    if worker.is_none() {
        draft.write_with_key()?;
    }
    Ok(Joined { first: draft, worker, cluster_id })
}

/// Writes both configurations or neither, and a kubeconfig as `init` does. `scratch` has a master's certificate.
fn join_with_worker(master: &Draft, args: &JoinArgs, server: String, scratch: &DataDir) -> Result<Draft> {
    if master.role != Role::Master {
        bail!(
            "--worker adds a worker to a master, so it needs the master token; omit it for a host that is only a worker"
        );
    }
    let admin = crate::administrator::Administrator::issue(&server, scratch)?;
    let (mut worker, _) =
        draft_joining(&args.host.of_worker(), server, &admin.worker_token()?, scratch, args.allow_plain_network)?;
    let own = host_port(master.fields["address"].as_str().unwrap_or_default(), master.api_port());
    if let Some(masters) = worker.fields["masters"].as_array_mut() {
        masters.retain(|known| *known != own);
        masters.insert(0, own.into());
    }
    // The worker is tried before anything is written for the master.
    worker.write(|of_worker| {
        master.write(|config| {
            let Config::Master(config) = config else { bail!("the configuration is not a master's") };
            config.key_file().keys_for(&Stored::Nothing)?;
            admin.write_kubeconfig(config)?;
            of_worker.key_file().keys_for(&Stored::Nothing).map(drop)
        })
    })?;
    Ok(worker)
}

/// The first master may still be starting, so this tries again.
async fn ask_cluster(
    scratch_dir: &DataDir,
    via: &Join,
    role: Role,
    name: &str,
) -> Result<protos::cluster::IssueResponse> {
    let started = std::time::Instant::now();
    loop {
        match member::join::within(JOIN_TIMEOUT, member::join::join(scratch_dir, via, role, name, &[])).await.flatten()
        {
            Err(error) if !error.is::<member::join::Refused>() && started.elapsed() < JOIN_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            result => return result,
        }
    }
}

/// Returns the configuration and the cluster's ID. The certificate that this writes to `scratch_dir` only proves the token.
/// The member requests its own when it starts.
fn draft_joining(
    host: &HostArgs,
    server: String,
    token: &str,
    scratch_dir: &DataDir,
    allows_plain: bool,
) -> Result<(Draft, String)> {
    let role = Token::parse(token).context("--token")?.role;
    let mut draft = Draft::new(role, host)?;
    let (via, name) =
        (Join::new(server.clone(), token.trim().into()), draft.fields["name"].as_str().unwrap_or_default());
    let progress = Progress::start("Contacting the cluster");
    let asked = ask_cluster(scratch_dir, &via, role, name);
    let cluster = cli_support::multi_thread("join", 1)?.block_on(asked).with_context(|| {
        format!(
            "cannot join through {server} (nothing was changed); check the token, that a master is running there, and \
             that its firewall accepts this host. If that address is not the master's own, set it as `publicAddress` in \
             the master's configuration, and restart the master"
        )
    })?;
    drop(progress);
    let vip = cluster.vip.parse::<SocketAddr>().ok();
    let peer = server.to_socket_addrs()?.next().with_context(|| format!("{server} has no address"))?;
    draft.locate(host, vip.map(|vip| vip.ip()), peer)?;
    let mut masters = cluster.api_addresses.clone();
    // The given token can expire before the member first starts.
    let token = if cluster.host_token.is_empty() { via.token } else { cluster.host_token };
    if role == Role::Master {
        let own =
            host_port(draft.fields["address"].as_str().unwrap_or_default(), vip.map_or(API_PORT, |vip| vip.port()));
        if let Some(other) =
            cluster.members.iter().find(|member| member.name == draft.fields["name"] && member.api_addr != own)
        {
            bail!(
                "the master at {} is already named {}; specify another name with --name, or first remove that member \
                 with `balsa members remove`",
                other.api_addr,
                other.name
            );
        }
        draft.fields["join"] = json!({"server": server, "token": token});
        draft.fields["profile"] = if cluster.profile.is_empty() { "lan" } else { &cluster.profile }.into();
        if let Some(port) = vip.map(|vip| vip.port()).filter(|port| *port != API_PORT) {
            draft.fields["apiPort"] = port.into();
        }
    } else {
        if cluster.has_plain_network && !allows_plain {
            host::check_plain_path(draft.address(), peer.ip())?;
        }
        let others = &cluster.ready_node_addresses;
        if !others.is_empty() && !others.iter().any(|address| *address == draft.fields["address"]) {
            bail!(
                "the running worker at {} is already named {}; specify another name with --name, or first stop that worker",
                others[0],
                draft.fields["name"]
            );
        }
        // The worker asks for its certificate in this order, and may reach none of the masters' own addresses.
        masters.retain(|known| *known != server);
        masters.insert(0, server);
        if !cluster.vip.is_empty() && !masters.contains(&cluster.vip) {
            masters.push(cluster.vip);
        }
        (draft.fields["masters"], draft.fields["token"]) = (masters.into(), token.into());
    }
    Ok((draft, cluster.cluster_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_the_default_port() {
        for (given, expected) in [
            ("10.0.0.1", "10.0.0.1:6443"),
            ("https://m1:7443/", "m1:7443"),
            ("fd00::1", "[fd00::1]:6443"),
            ("[fd00::1]:1", "[fd00::1]:1"),
        ] {
            assert_eq!(with_port(given).unwrap(), expected);
        }
        assert!(with_port("m1:http").is_err() && with_port("a b:1").is_err());
    }

    #[test]
    fn init_sets_up_both_roles_or_neither() {
        pki::tls::install_provider();
        let dir = tempfile::tempdir().unwrap();
        let (name, address, path) = (Some("one".into()), Some("127.0.0.1".into()), |name: &str| dir.path().join(name));
        let host = HostArgs {
            name,
            address,
            public_address: "shop.example:16443".parse().ok(),
            data_dir: Some(path("data/")),
            config_dir: Some(path("etc")),
            key_file: None,
            worker: true,
            cloud_provider: None,
        };
        let args = InitArgs {
            config: None,
            host,
            vip: None,
            profile: None,
            pod_network: None,
            load_balancer_pool: None,
            encrypt_network: None,
            restore: None,
            backup: None,
            bucket: BucketArgs::default(),
        };
        let init = |args| init(args, &|_, _| unreachable!());
        DataDir::create(&path("data-worker")).unwrap().write("photo.jpg", "").unwrap();
        assert!(init(&args).is_err() && !path("data").exists() && !path("etc/worker.yaml").exists());
        std::fs::remove_file(path("data-worker/photo.jpg")).unwrap();
        init(&args).unwrap();
        let worker = member::config::WorkerConfig::load(&path("etc/worker.yaml")).unwrap();
        assert_eq!(Token::parse(&worker.token.unwrap()).unwrap().role, Role::Worker);
        assert!(worker.masters == ["127.0.0.1:6443"] && path("data/admin.kubeconfig").exists());
        let master = member::config::MasterConfig::load(&path("etc/master.yaml")).unwrap();
        assert_eq!(master.network_entries()["encryption"], "wireguard");

        assert_eq!(worker.public_address.unwrap().to_string(), "shop.example");
        let read = |name: &str| std::fs::read_to_string(path("data").join(name)).unwrap();
        assert!(pki::alt_names_of(&read("master.crt")).unwrap().contains(&"shop.example".into()));
        assert!(read("admin.kubeconfig").contains("https://shop.example:16443"));
        let printed = next_steps(&master, &serde_json::from_str(&read(member::files::BOOTSTRAP)).unwrap(), true);
        let servers = printed.lines().filter_map(|line| line.strip_prefix("  balsa join ")?.split(' ').next());
        assert_eq!(Vec::from_iter(servers), ["127.0.0.1:6443", "shop.example:16443", "127.0.0.1:6443"]);
    }

    #[test]
    fn only_a_worker_gets_the_cloud_provider() {
        let dir = tempfile::tempdir().unwrap();
        let host = |worker| HostArgs {
            name: Some("one".into()),
            public_address: "shop.example".parse().ok(),
            data_dir: Some(dir.path().join("data")),
            config_dir: Some(dir.path().into()),
            cloud_provider: Some("external".into()),
            worker,
            ..HostArgs::default()
        };
        assert!(Draft::new(Role::Master, &host(false)).is_err_and(|error| error.to_string().contains("--worker")));
        let master = Draft::new(Role::Master, &host(true)).unwrap();
        let worker = master.worker_beside(&host(true)).unwrap();
        assert!(master.fields["cloudProvider"].is_null() && worker.fields["publicAddress"].is_null());
        assert_eq!(worker.fields["cloudProvider"], "external");
    }
}
