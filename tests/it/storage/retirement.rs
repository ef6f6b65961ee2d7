//! Runs the runbooks that retire a host, on a cluster with PostgreSQL and a web site under load.

use super::moves::{node_of, store};
use super::repositories::{back_up, secret};
use super::{Lab, bucket, s3};
use crate::cluster::Cluster;
use crate::manual::example::Example;
use crate::workloads::database::{SERVER, load_image, with_postgresql};
use crate::workloads::template;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use testkit::{assert_contains, assert_empty, eventually};

const DATABASE_PORT: u16 = 30_432;
const WEB_PORT: u16 = 30_080;
const CLAIM: &str = "data-db-0";

pub(super) struct Site<'a> {
    cluster: &'a Cluster,
    /// The directory of PostgreSQL's programs.
    bin: String,
    /// The address of a host that is up.
    entry: Box<dyn Fn() -> String + Sync + 'a>,
}

fn prefer(template: &mut Value, node: &str) {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    let preferred = json!([{"weight": 100, "preference": term}]);
    template["spec"]["affinity"] =
        json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
}

fn postgres_of(cluster: &Cluster, node: &str) -> usize {
    let volumes = store(cluster, node).0;
    let is_there = |pid: &String| {
        let directory = std::fs::metadata(format!("/proc/{pid}/cwd")).ok();
        let own = std::fs::read_dir(&volumes)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|volume| volume.path().join("pg").metadata().ok());
        use std::os::unix::fs::MetadataExt;
        own.into_iter()
            .any(|own| directory.as_ref().is_some_and(|found| (found.dev(), found.ino()) == (own.dev(), own.ino())))
    };
    crate::cluster::processes(&["postgres -h"]).iter().filter(|pid| is_there(pid)).count()
}

impl Site<'_> {
    /// Starts the database, and both pods of the site, on `node`.
    fn start<'a>(cluster: &'a Cluster, node: &str) -> Site<'a> {
        let entry = cluster.config("worker-4")["address"].as_str().unwrap().to_string();
        Site::start_with(cluster, node, 2, Box::new(move || entry.clone()))
    }

    pub(super) fn start_with<'a>(
        cluster: &'a Cluster,
        node: &str,
        n_replicas: usize,
        entry: Box<dyn Fn() -> String + Sync + 'a>,
    ) -> Site<'a> {
        let site = Site { cluster, bin: load_image(cluster), entry };
        cluster.put("ConfigMap", "users", json!({"data": {"passwd": "postgres:x:999:999::/:/bin/sh\n"}}));
        for (name, port, node_port) in [("db", 5432, DATABASE_PORT), ("web", 8080, WEB_PORT)] {
            let ports = json!([{"port": port, "nodePort": node_port}]);
            cluster.put(
                "Service",
                name,
                json!({"spec": {"type": "NodePort", "selector": {"app": name}, "ports": ports}}),
            );
        }
        let mut server = with_postgresql(template("db", SERVER), &site.bin);
        let mut web = template("web", "trap exit TERM; httpd -f -p 8080 -h /etc & wait");
        for (template, port) in [(&mut server, 5432), (&mut web, 8080)] {
            prefer(template, node);
            template["spec"]["containers"][0]["readinessProbe"] =
                json!({"tcpSocket": {"port": port}, "periodSeconds": 1});
        }
        // The clients keep their connections, so the server is killed in the middle of their transactions.
        server["spec"]["containers"][0]["volumeMounts"]
            .as_array_mut()
            .unwrap()
            .push(json!({"name": "data", "mountPath": "/data"}));
        let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        let selector = |app: &str| json!({"matchLabels": {"app": app}});
        cluster.put(
            "StatefulSet",
            "db",
            json!({"spec": {"selector": selector("db"), "template": server, "volumeClaimTemplates": [claim]}}),
        );
        web["spec"]["topologySpreadConstraints"] =
            json!([{"maxSkew": 9, "topologyKey": "none", "whenUnsatisfiable": "ScheduleAnyway"}]);
        cluster.put(
            "Deployment",
            "web",
            json!({"spec": {"replicas": n_replicas, "selector": selector("web"), "template": web}}),
        );
        eventually("the pods", || {
            assert_eq!(cluster.running().len(), n_replicas + 1);
            assert!(site.sql("select 1").is_some());
            assert!(site.request().is_ok());
        });
        assert!(cluster.running().iter().all(|(_, own, _)| own == node), "{:?}", cluster.running());
        site.sql("create table events (id int)").unwrap();
        site
    }

    pub(super) fn client(&self, program: &str, arguments: &[&str]) -> Output {
        let mut command = Command::new("timeout");
        command.arg("60").arg(format!("{}/{program}", self.bin)).args(arguments).env("PGHOST", (self.entry)());
        command.env("PGPORT", DATABASE_PORT.to_string()).envs([
            ("PGUSER", "app"),
            ("PGDATABASE", "postgres"),
            ("PGCONNECT_TIMEOUT", "2"),
        ]);
        command.output().unwrap()
    }

    fn sql(&self, statement: &str) -> Option<String> {
        let output = self.client("psql", &["-XqAtc", statement]);
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
    }

    fn request(&self) -> std::io::Result<()> {
        let (address, timeout) = (SocketAddr::new((self.entry)().parse().unwrap(), WEB_PORT), Duration::from_secs(5));
        let (mut stream, mut response) = (TcpStream::connect_timeout(&address, timeout)?, String::new());
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)?;
        if response.split(' ').nth(1) == Some("200") { Ok(()) } else { Err(std::io::Error::other(response)) }
    }

    /// Runs the blocks of a section, with the name of a node of this cluster for that of the host.
    fn follow(&self, heading: &str, node: &str) {
        let page = std::fs::read_to_string(crate::manual::repository().join("docs/operations/runbooks.md")).unwrap();
        let section = page.split_once(&format!("\n## {heading}\n")).expect("the runbook has the section").1;
        let example =
            Example::of(&format!("## Example\n{}", section.replace("host-3", node).replace("shop/", "default/")))
                .unwrap();
        crate::manual::run(self.cluster, &heading.to_lowercase().replace(' ', "-"), &example)
            .unwrap_or_else(|why| panic!("{why}"));
    }

    /// The rows whose commit was acknowledged, and the results of the site's requests.
    pub(super) fn under_load(&self, work: impl FnOnce()) -> (Vec<u32>, Vec<std::io::Result<()>>) {
        let is_over = AtomicBool::new(false);
        let until_over = |pause_ms| {
            (0..).take_while({
                let is_over = &is_over;
                move |_| {
                    std::thread::sleep(Duration::from_millis(pause_ms));
                    !is_over.load(Ordering::Relaxed)
                }
            })
        };
        std::thread::scope(|scope| {
            scope.spawn(|| until_over(100).for_each(|_| drop(self.client("pgbench", &["-n", "-c2", "-R100", "-T3"]))));
            let rows = scope.spawn(|| {
                until_over(50).filter(|id| self.sql(&format!("insert into events values ({id})")).is_some()).collect()
            });
            let requests = scope.spawn(|| until_over(20).map(|_| self.request()).collect());
            let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            is_over.store(true, Ordering::Relaxed);
            worked.unwrap();
            (rows.join().unwrap(), requests.join().unwrap())
        })
    }

    pub(super) fn check_database(&self) {
        let checked = self.client("pg_amcheck", &["--install-missing", "--heapallindexed"]);
        assert!(checked.status.success(), "{checked:?}");
        let is_balanced = "select (select sum(abalance) from pgbench_accounts) = (select coalesce(sum(delta), 0) from pgbench_history)";
        assert_eq!(self.sql(is_balanced).unwrap(), "t");
    }

    pub(super) fn check_rows(&self, acknowledged: &[u32]) {
        let stored =
            Vec::from_iter(self.sql("select id from events").unwrap().lines().map(|id| id.parse::<u32>().unwrap()));
        assert!(
            acknowledged.len() > 10 && acknowledged.iter().all(|id| stored.contains(id)),
            "{acknowledged:?} {stored:?}"
        );
    }

    /// Waits until the database responds, and the load has inserted `n` more rows.
    pub(super) fn until_more_rows(&self, n: u32) {
        let count = || self.sql("select count(*) from events")?.parse::<u32>().ok();
        let earlier = eventually("the database", count);
        eventually("more rows", || count().filter(|now| *now >= earlier + n));
    }

    fn until_stopped(&self, worker: &str) {
        let config = self.cluster.dir.join(format!("nodes/{worker}/config.yaml")).display().to_string();
        eventually("the exit of the retired worker", || {
            assert_empty(crate::cluster::processes(&["worker --config", &config]))
        });
        let address = self.cluster.config(worker)["address"].as_str().unwrap().parse().unwrap();
        for port in [80, DATABASE_PORT, WEB_PORT] {
            assert!(
                TcpStream::connect_timeout(&SocketAddr::new(address, port), Duration::from_secs(1)).is_err(),
                "port {port}"
            );
        }
    }

    fn doctor(&self, worker: &str) -> String {
        let config = self.cluster.dir.join(format!("nodes/{worker}/config.yaml"));
        String::from_utf8_lossy(
            &Command::new(testkit::binary()).args(["doctor", "--config"]).arg(config).output().unwrap().stdout,
        )
        .into()
    }
}

/// Three of the four hosts have both roles.
fn cluster(test: &str) -> Option<Cluster> {
    let can_run = crate::cluster::wanted(test) && nix::unistd::geteuid().is_root();
    can_run.then(|| Cluster::up_with(&["--masters", "3", "--workers", "4", "--shared-hosts"]))
}

#[test]
fn a_host_is_retired_under_load() {
    let Some(cluster) = cluster("storage::retirement::a_host_is_retired_under_load") else { return };
    let (master, repository) = (cluster.leader(), s3::Server::start(&cluster));
    let node = master.replace("master", "worker");
    let site = Site::start(&cluster, &node);
    assert!(site.client("pgbench", &["-i", "-s3"]).status.success());
    secret(&cluster, &repository, CLAIM);
    assert_eq!(back_up(&cluster, CLAIM).error, "");
    let storage = testkit::s3::Storage::rclone(&bucket::machine(&cluster)).unwrap();
    bucket::set_up(&cluster, &storage);

    let (rows, requests) = site.under_load(|| {
        site.follow("Retire a host", &node);
        site.until_more_rows(11);
    });
    site.check_rows(&rows);
    let gaps = Vec::from_iter(rows.windows(2).filter(|pair| pair[1] != pair[0] + 1));
    assert!(gaps.len() <= 1, "a query has failed outside the pause of the move: {gaps:?}");
    assert!(
        requests.len() > 100 && requests.iter().all(Result::is_ok),
        "{:?}",
        Vec::from_iter(requests.iter().filter(|one| one.is_err()))
    );
    println!("{} acknowledged rows, and {} requests", rows.len(), requests.len());
    site.check_database();

    assert!(cluster.json(&["status"])["members"].as_array().unwrap().iter().all(|member| member["name"] != master));
    assert_eq!(cluster.ok(&["node", "retire", &node]), format!("{node} is already retired.\n"));
    site.until_stopped(&node);
    let status = back_up(&cluster, CLAIM);
    assert_eq!((status.error.as_str(), status.backups.len()), ("", 2), "the backups continue");
    assert_contains(&cluster.ok(&["backup", "now"]), &storage.url);
}

#[test]
fn a_lost_host_is_retired_and_boots_again() {
    let Some(cluster) = cluster("storage::retirement::a_lost_host_is_retired_and_boots_again") else { return };
    let (site, repository, node) = (Site::start(&cluster, "worker-3"), s3::Server::start(&cluster), "worker-3");
    site.sql("insert into events values (1); checkpoint").unwrap();
    secret(&cluster, &repository, CLAIM);
    assert_eq!(back_up(&cluster, CLAIM).error, "");
    site.sql("insert into events values (2)").unwrap();
    assert_eq!(postgres_of(&cluster, node), 1);
    let rejected = cluster.run(&["node", "retire", "--lost", "--yes", node]);
    assert!(
        !rejected.status.success()
            && String::from_utf8_lossy(&rejected.stdout).contains("is ready; switch the host off")
    );

    cluster.dev(&["crash", node]);
    eventually("the loss", || cluster.run(&["node", "retire", "--lost", "--dry-run", node]).status.success());
    assert!(String::from_utf8_lossy(&cluster.run(&["node", "retire", "--lost", node]).stderr).contains("pass --yes"));
    assert_eq!(node_of(&cluster, CLAIM), node, "nothing restores a claim by itself");
    site.follow("Retire a lost host", node);
    eventually("the restored database", || site.sql("select id from events").is_some_and(|rows| rows == "1"));

    let (rows, _) = site.under_load(|| {
        cluster.run(&["dev", "start", node]);
        site.until_stopped(node);
        site.until_more_rows(5);
    });
    assert!(
        rows.len() > 3 && rows.iter().copied().eq(0..rows.len() as u32),
        "the restored database keeps serving: {rows:?}"
    );
    assert_eq!((postgres_of(&cluster, node), postgres_of(&cluster, &node_of(&cluster, CLAIM))), (0, 1));
    let old = store(&cluster, node).0.join(cluster.object("pvc", CLAIM)["spec"]["volumeName"].as_str().unwrap());
    assert!(
        old.join("pg/PG_VERSION").exists() && site.doctor(node).contains(old.to_str().unwrap()),
        "{}",
        site.doctor(node)
    );
    join_again(&cluster, node);
    eventually("the list of the doctor", || {
        assert!(!site.doctor(node).contains("was retired"));
        assert_contains(&site.doctor(node), old.to_str().unwrap());
    });
    let why = cluster.run(&["volume", "move", CLAIM, "--to", node]).stderr;
    assert!(
        String::from_utf8_lossy(&why).contains("is an earlier copy of this volume"),
        "{}",
        String::from_utf8_lossy(&why)
    );
    assert!(old.join("pg/PG_VERSION").exists() && postgres_of(&cluster, node) == 0);
}

/// As docs/operations/credentials.md describes it.
pub(super) fn join_again(cluster: &Cluster, worker: &str) {
    let directory = cluster.dir.join("nodes").join(worker);
    let mut config = cluster.config(worker);
    config["token"] = cluster.ok(&["token", "create", "--name", worker]).trim().into();
    std::fs::write(directory.join("config.yaml"), config.to_string()).unwrap();
    for file in ["ca.crt", "worker.crt", "worker.key", "identity.json"] {
        std::fs::remove_file(directory.join("data").join(file)).unwrap();
    }
    cluster.dev(&["start", worker]);
}
