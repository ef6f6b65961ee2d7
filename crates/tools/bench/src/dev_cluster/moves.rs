//! `cargo xtask bench move`: the pause of a PostgreSQL database that moves, and the rate of the copy beside rsync over
//! SSH and plain rsync.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::dev::{Dev, output, wait};

const ROUNDS: usize = 3;
const PAUSE_MAX_S: f64 = 10.0;
/// Compared with rsync over SSH, which also encrypts.
const RATIO_MIN: f64 = 1.0;
/// pgbench's scale for tables of 1 GiB.
const SCALE: &str = "68";
const IMAGE: &str = "registry.local/postgresql:1";
const CLAIM: &str = "data-db-0";
const NODE_PORT: u16 = 30_432;
const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
/// SIGINT is the stop signal of the official image.
const SERVER: &str = "test -s $PGDATA/PG_VERSION || initdb -U app -A trust --no-locale --no-sync
    chmod 700 $PGDATA; echo 'host all all all trust' > $PGDATA/pg_hba.conf
    postgres -h '*' -k '' -c jit=off &
    trap 'kill -INT $!; wait $!; exit' TERM; wait";

struct Database<'a> {
    dev: &'a Dev,
    /// The directory of PostgreSQL's programs.
    bin: String,
    entry: String,
}

struct Round {
    pause_s: f64,
    /// In MiB/s.
    move_rate: f64,
    ssh_rate: f64,
    rsync_rate: f64,
}

#[derive(Clone, Copy)]
enum Peer {
    Daemon,
    Ssh,
}

fn load_image(dev: &Dev) -> Result<String> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").context("PostgreSQL is not installed")?.flatten();
    let version = versions.map(|entry| entry.file_name()).max().context("PostgreSQL is not installed")?;
    let [lib, share] = ["lib", "share"].map(|part| format!("/usr/{part}/postgresql/{}", version.display()));
    let own =
        ["bin/postgres", "bin/initdb", "lib/plpgsql.so", "lib/dict_snowball.so"].map(|file| format!("{lib}/{file}"));
    let files = own.iter().map(String::as_str).chain([share.as_str(), "/usr/share/zoneinfo/UTC"]);
    dev.run(&Vec::from_iter(
        ["dev", "image", IMAGE, "/bin/busybox"].into_iter().chain(files.flat_map(|file| ["--add", file])),
    ))?;
    Ok(format!("{lib}/bin"))
}

fn objects(bin: &str) -> [Value; 3] {
    let (metadata, labels) = (json!({"name": "db"}), json!({"app": "db"}));
    let container = json!({
        "name": "db", "image": IMAGE, "command": ["/bin/sh", "-c", SERVER],
        "env": [{"name": "PGDATA", "value": "/data/pg"}, {"name": "PATH", "value": format!("{bin}:/bin")}],
        "volumeMounts": [{"name": "users", "mountPath": "/etc/passwd", "subPath": "passwd"}, {"name": "data", "mountPath": "/data"}],
        "readinessProbe": {"tcpSocket": {"port": 5432}, "periodSeconds": 1},
    });
    let pod = json!({
        "containers": [container], "volumes": [{"name": "users", "configMap": metadata}],
        "securityContext": {"runAsUser": 999, "runAsGroup": 999, "fsGroup": 999},
    });
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "4Gi"}}});
    let set = json!({
        "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    });
    let service = json!({"type": "NodePort", "selector": labels, "ports": [{"port": 5432, "nodePort": NODE_PORT}]});
    [
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"passwd": "postgres:x:999:999::/:/bin/sh\n"}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service}),
        json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": set}),
    ]
}

fn address(dev: &Dev, worker: &str) -> Result<String> {
    let node = dev.json(&["get", "node", worker])?;
    Ok(node["status"]["addresses"][0]["address"].as_str().context("the node has no address")?.into())
}

impl Database<'_> {
    fn start(dev: &Dev) -> Result<Database<'_>> {
        let database = Database { dev, bin: load_image(dev)?, entry: address(dev, WORKERS[0])? };
        for object in objects(&database.bin) {
            dev.apply(&object.to_string())?;
        }
        wait("the database", || database.sql("create table if not exists events (at timestamp)").map(Some))?;
        database.client("pgbench", &["-i", "-q", "-s", SCALE])?;
        eprintln!("the database has {}", database.sql("select pg_size_pretty(pg_database_size('postgres'))")?.trim());
        Ok(database)
    }

    fn client(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(Path::new(&self.bin).join(program));
        let connection = [("PGHOST", self.entry.as_str()), ("PGUSER", "app"), ("PGDATABASE", "postgres")];
        command.args(arguments).envs(connection).env("PGPORT", NODE_PORT.to_string()).env("PGCONNECT_TIMEOUT", "2");
        output(&mut command, "")
    }

    fn sql(&self, statement: &str) -> Result<String> {
        self.client("psql", &["-XqAtc", statement])
    }

    /// Runs `work` under 200 transactions a second. Returns the longest time between two commits of another client.
    fn under_load<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
        let is_over = AtomicBool::new(false);
        let goes_on = || {
            std::thread::sleep(Duration::from_millis(100));
            !is_over.load(Ordering::Relaxed)
        };
        let commit = || self.sql("insert into events values (now())");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while goes_on() {
                    // It fails during the pause.
                    drop(self.client("pgbench", &["-n", "-c2", "-R200", "-T2"]));
                }
            });
            let prober = scope.spawn(|| {
                let (mut latest, mut longest) = (Instant::now(), Duration::ZERO);
                while goes_on() {
                    if commit().is_ok() {
                        (latest, longest) = (Instant::now(), longest.max(latest.elapsed()));
                    }
                }
                longest.max(latest.elapsed())
            });
            let result = work().and_then(|value| wait("the database", || commit().map(Some)).map(|_| value));
            is_over.store(true, Ordering::Relaxed);
            Ok((result?, prober.join().ok().context("the prober has panicked")?))
        })
    }

    /// A command in a worker's network namespace.
    fn on(&self, worker: &str, program: &str) -> Result<Command> {
        let tag = self.dev.topology()?["tag"].as_str().context("the cluster has no tag")?.to_string();
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/balsa-{tag}-{worker}")).arg(program).stdin(Stdio::null());
        Ok(command)
    }

    /// Returns the server, and the arguments with which rsync reads `path` from it.
    fn server(&self, peer: Peer, [from, to]: [&str; 2], path: &str) -> Result<(Command, Vec<String>)> {
        let config = self.dev.dir.join("server.conf");
        let own = address(self.dev, from)?;
        let client = address(self.dev, to)?;
        if let Peer::Daemon = peer {
            let allowed = format!("address = {own}\nhosts allow = {client}\nreverse lookup = no");
            std::fs::write(&config, format!("{allowed}\nuid = 0\ngid = 0\n[volume]\npath = {path}\n"))?;
            let mut daemon = self.on(from, "rsync")?;
            daemon.args(["--daemon", "--no-detach", "--config"]).arg(&config);
            return Ok((daemon, vec![format!("rsync://{own}/volume/")]));
        }
        let key = self.dev.dir.join("ssh-key").display().to_string();
        if !Path::new(&key).exists() {
            output(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &key]), "")?;
        }
        let access = format!("AuthorizedKeysFile {key}.pub\nAllowUsers root@{client}\nAuthenticationMethods publickey");
        std::fs::write(
            &config,
            format!("ListenAddress {own}\nHostKey {key}\n{access}\nStrictModes no\nPidFile none\n"),
        )?;
        std::fs::create_dir_all("/run/sshd")?;
        let mut sshd = self.on(from, "/usr/sbin/sshd")?;
        sshd.args(["-D", "-f"]).arg(&config);
        let options = "-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error";
        Ok((sshd, vec![format!("--rsh=ssh -F none -i {key} {options}"), format!("root@{own}:{path}/")]))
    }

    /// Pulls the volume, with no sync. Returns the duration.
    fn rsync(&self, peer: Peer, [from, to]: [&str; 2], volume: &str) -> Result<Duration> {
        let copy = self.dev.dir.join("copy");
        let path = self.dev.dir.join(format!("nodes/{from}/data/persistent/{volume}"));
        let (mut server, source) = self.server(peer, [from, to], &path.to_string_lossy())?;
        let mut server = server.spawn()?;
        let copied = wait("the server", || output(self.on(to, "rsync")?.args(&source), "").map(Some)).and_then(|_| {
            let mut client = self.on(to, "rsync")?;
            let started = Instant::now();
            let status = client.args(["--archive", "--quiet"]).args(&source).arg(&copy).status()?;
            // 24: a file has vanished.
            if !matches!(status.code(), Some(0 | 24)) {
                bail!("rsync failed: {status}");
            }
            Ok(started.elapsed())
        });
        server.kill().and_then(|()| server.wait())?;
        let duration = copied?;
        runtime::tree::remove(&copy)?;
        Ok(duration)
    }

    /// All copies start after a sync, with the volume in the page cache, and run under the same load.
    fn round(&self) -> Result<Round> {
        let claim = || self.dev.json(&["get", "pvc", CLAIM]);
        let pod = self.dev.wait_for_pods("app=db", 1, |_| true)?.remove(0);
        let ends = if pod["spec"]["nodeName"] == WORKERS[0] { WORKERS } else { [WORKERS[1], WORKERS[0]] };
        let volume = claim()?["spec"]["volumeName"].as_str().context("the claim has no volume")?.to_string();
        self.rsync(Peer::Daemon, ends, &volume)?;
        nix::unistd::sync();
        let (plain, _) = self.under_load(|| self.rsync(Peer::Daemon, ends, &volume))?;
        nix::unistd::sync();
        let (over_ssh, _) = self.under_load(|| self.rsync(Peer::Ssh, ends, &volume))?;
        nix::unistd::sync();
        let (_, pause) =
            self.under_load(|| self.dev.run(&["volume", "move", CLAIM, "--to", ends[1], "--rate", "100Gi"]))?;
        let status: Value = serde_json::from_str(
            claim()?["metadata"]["annotations"]["balsa.dev/move-status"].as_str().unwrap_or_default(),
        )?;
        let [bytes, copy_ms] = ["bytes", "copyMs"].map(|field| status[field].as_f64().unwrap_or_default());
        let size = bytes / f64::from(1 << 20);
        let round = Round {
            pause_s: pause.as_secs_f64(),
            move_rate: size * 1e3 / copy_ms,
            ssh_rate: size / over_ssh.as_secs_f64(),
            rsync_rate: size / plain.as_secs_f64(),
        };
        let Round { pause_s, move_rate, ssh_rate, rsync_rate } = round;
        eprintln!(
            "{size:.0} MiB: pause {pause_s:.1} s, {move_rate:.0} MiB/s, SSH {ssh_rate:.0} MiB/s, plain rsync {rsync_rate:.0} MiB/s"
        );
        Ok(round)
    }
}

pub(crate) fn bench(balsa: &Path) -> Result<()> {
    let rounds = Dev::temporary_with(balsa, "move", &["--workers", "2"], |dev| {
        let database = Database::start(dev)?;
        (0..ROUNDS).map(|_| database.round()).collect::<Result<Vec<_>>>()
    })?;
    let median = |figure: fn(&Round) -> f64| {
        let mut all = Vec::from_iter(rounds.iter().map(figure));
        all.sort_by(f64::total_cmp);
        all[ROUNDS / 2]
    };
    let (pause_s, own, plain) = (median(|one| one.pause_s), median(|one| one.move_rate), median(|one| one.rsync_rate));
    println!("pause       {pause_s:.1} s (target: at most {PAUSE_MAX_S})");
    let ssh = median(|one| one.ssh_rate);
    println!(
        "first pass  {own:.0} MiB/s, over SSH {ssh:.0} MiB/s, ratio {:.2} (target: at least {RATIO_MIN})",
        own / ssh
    );
    println!("            plain rsync {plain:.0} MiB/s, ratio {:.2}", own / plain);
    if pause_s > PAUSE_MAX_S || own / ssh < RATIO_MIN {
        bail!("a target is missed");
    }
    Ok(())
}
