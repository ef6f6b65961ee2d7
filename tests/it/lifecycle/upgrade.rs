//! `balsa upgrade` with an agent beside each member, while clients write and send requests.

use super::failure;
use crate::cluster::{Cluster, binary};
use crate::encryption::balsa;
use crate::monitoring::Running;
use crate::workloads::{PATIENCE, template};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const BACKUP: &str = "before.backup";
const MEMBERS: [&str; 5] = ["master-1", "master-2", "master-3", "worker-1", "worker-2"];
const SERVER: &str = "mkdir /www; echo ok > /www/index.html; trap exit TERM; httpd -f -p 8080 -h /www & wait";
const CLIENT: &str = "until wget -qO- http://$STEADY_SERVICE_HOST; do sleep 1; done 2>/dev/null; \
                      while :; do timeout 5 wget -qO- http://steady || echo FAILED; usleep 100000; done";

fn shell(directory: &Path, script: &str) {
    std::fs::create_dir_all(directory).unwrap();
    assert!(Command::new("sh").args(["-ec", script]).current_dir(directory).status().unwrap().success(), "{script}");
}

/// Writes `usr/bin/balsa` below `root` as a shell script.
fn install(root: &Path, script: &str) {
    std::fs::create_dir_all(root.join("usr/bin")).unwrap();
    std::fs::write(root.join("usr/bin/balsa"), format!("#!/bin/sh\n{script}\n")).unwrap();
    shell(root, "chmod 755 usr/bin/balsa");
}

fn package(cluster: &Cluster, name: &str, script: &str) -> String {
    let directory = cluster.dir.join(name);
    install(&directory, script);
    shell(&directory, "tar czf balsa.tar.gz usr; sha256sum balsa.tar.gz > SHA256SUMS");
    directory.join("balsa.tar.gz").display().to_string()
}

fn root(cluster: &Cluster, member: &str) -> PathBuf {
    cluster.dir.join("hosts").join(member)
}

fn programs(cluster: &Cluster) -> [String; 5] {
    MEMBERS.map(|member| std::fs::read_to_string(root(cluster, member).join("usr/bin/balsa")).unwrap())
}

/// The agent runs in the member's network namespace, and `balsa dev` in this test's.
fn agent(cluster: &Cluster, member: &str, old: &Path) -> Running {
    let (root, dir) = (root(cluster, member), cluster.dir.display());
    install(&root, &format!("exec {} \"$@\"", old.display()));
    let outside = format!("nsenter --net=/proc/{}/ns/net", std::process::id());
    let restart = format!(
        "{outside} {} dev kill $NAME --signal TERM --dir {dir}; {outside} $PROGRAM dev start $NAME --dir {dir}",
        binary().display()
    );
    let [own, other] = if member.starts_with("master") { ["master", "worker"] } else { ["worker", "master"] };
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", cluster.namespace(member))).arg(binary()).args(["upgrade", "agent"]);
    command.arg(format!("--{own}-config={dir}/nodes/{member}/config.yaml")).arg(format!("--{other}-config={dir}/none"));
    command.arg("--root").arg(&root).arg("--state-dir").arg(root.join("state")).args(["--restart", &restart]);
    let log = std::fs::File::create(root.join("log")).unwrap();
    Running(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
}

fn deploy(cluster: &Cluster) {
    let mut pod = template("steady", SERVER);
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"httpGet": {"port": 8080}, "periodSeconds": 1});
    let selector = json!({"app": "steady"});
    let spec = json!({"replicas": 4, "selector": {"matchLabels": selector}, "template": pod});
    cluster.put("Deployment", "steady", json!({"spec": spec}));
    let spec = json!({"selector": selector, "ports": [{"port": 80, "targetPort": 8080}]});
    cluster.put("Service", "steady", json!({"spec": spec}));
    cluster.put("Secret", "planted", json!({"stringData": {"a": "b"}}));
    cluster.until("deployment", "steady", |steady| steady["status"]["readyReplicas"] == 4);
    cluster.put("Pod", "caller", template("steady-caller", CLIENT));
    cluster.ready("caller", &Value::Null);
}

fn containers(cluster: &Cluster) -> Vec<[Value; 2]> {
    let of = |pod: Value| ["containerID", "restartCount"].map(|key| pod["status"]["containerStatuses"][0][key].clone());
    cluster.items("pods", "app in (steady,steady-caller)").into_iter().map(of).collect()
}

/// Creates ConfigMaps until `stop`. Every write must be acknowledged. Returns their number.
fn write(cluster: &Cluster, stop: &AtomicBool) -> usize {
    let mut n_written = 0;
    while n_written < 20_000 && !stop.load(Ordering::Relaxed) {
        cluster.put("ConfigMap", &format!("load-{n_written}"), json!({"metadata": {"labels": {"app": "load"}}}));
        n_written += 1;
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    n_written
}

fn bad_input_changes_nothing(cluster: &Cluster, good: &str) {
    let sums = cluster.dir.join("wrong-sums");
    std::fs::write(&sums, "00  balsa.tar.gz\n").unwrap();
    assert!(failure(cluster, &["upgrade", good, "--checksums", sums.to_str().unwrap()]).contains("download it again"));
    let viewer = cluster.dir.join("viewer.kubeconfig").display().to_string();
    std::fs::write(&viewer, cluster.ok(&["kubeconfig", "--name", "jane", "--role", "reader"])).unwrap();
    assert!(balsa(&["upgrade", good, "--kubeconfig", &viewer]).unwrap_err().contains("administrator"));
}

fn a_bad_package_is_rolled_back(cluster: &Cluster, old: &Path) {
    let (before, backup) = (programs(cluster), cluster.dir.join(BACKUP).display().to_string());
    // The master is healthy at first.
    let late = format!(
        "{} \"$@\" || exit\n[ $1 = --version ] || (sleep 6; {} dev kill $3 $4 $5) >/dev/null 2>&1 &",
        old.display(),
        binary().display()
    );
    let cases = [
        ("unloadable", "exit 127", "does not run on this host"),
        ("exiting", "[ $1 = --version ]", "the previous version is restored"),
        ("late", late.as_str(), "not healthy after 10 s"),
    ];
    for (name, script, cause) in cases {
        std::fs::remove_file(&backup).ok();
        let error =
            failure(cluster, &["upgrade", &package(cluster, name, script), "--timeout", "10", "--backup", &backup]);
        assert!(error.contains(cause) && error.contains("It is rolled back and healthy"), "{error}");
        assert_eq!(programs(cluster), before);
    }
}

fn create_a_level_4_class(cluster: &Cluster) -> Result<String, String> {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "limited"},
        "provisioner": "sized.balsa.dev", "volumeBindingMode": "WaitForFirstConsumer",
    });
    cluster.try_kubectl(&["create", "-f", "-"], &class.to_string())
}

/// `old` is the program that the members run, and `level` its feature level.
pub(super) fn replaces_every_member_under_load(cluster: &Cluster, old: &Path, level: u32) {
    deploy(cluster);
    let (before, script) = (containers(cluster), format!("exec {} \"$@\" # new", binary().display()));
    let good = package(cluster, "good", &script);
    assert!(failure(cluster, &["upgrade", &good]).contains("systemctl start balsa-upgrade"));
    let _agents = MEMBERS.map(|member| agent(cluster, member, old));
    cluster.wait("the agents", PATIENCE, || cluster.run(&["upgrade", &good, "--dry-run"]).status.success());
    bad_input_changes_nothing(cluster, &good);

    let stop = AtomicBool::new(false);
    let n_written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(cluster, &stop));
        let upgraded = scope.spawn(|| {
            a_bad_package_is_rolled_back(cluster, old);
            let (leader, backup) = (cluster.leader(), cluster.dir.join(BACKUP));
            let first_backup = std::fs::read(&backup).unwrap();
            let command = ["upgrade", &good, "--observe", "3", "--backup", backup.to_str().unwrap()];
            let mut output = cluster.ok(&[&command[..], &["--skip-worker", "worker-2"]].concat());
            assert!(failure(cluster, &["upgrade", "finish"]).contains("run different packages"));
            output += &format!("\n{}", cluster.ok(&command));
            assert!(std::fs::read(&backup).unwrap() == first_backup, "the first backup was replaced");
            let upgraded = output.lines().filter(|line| line.contains("is upgraded"));
            let order: Vec<&str> = upgraded.filter_map(|line| line.split(' ').nth(1)).collect();
            assert_eq!(order[2..], [&leader, "worker-1", "worker-2"], "{output}");
            assert!(cluster.ok(&["upgrade", &good]).contains("Members to upgrade: 0"));
            assert_eq!(cluster.json(&["status"])["featureLevel"], level);
            if level < 4 {
                let error = create_a_level_4_class(cluster).unwrap_err();
                assert!(error.contains("provisioner") && error.contains("feature level 4"), "{error}");
            }
            cluster.ok(&["upgrade", "finish"]);
            assert_eq!(cluster.json(&["status"])["featureLevel"], 6);
            create_a_level_4_class(cluster).unwrap();
        });
        let upgraded = upgraded.join();
        stop.store(true, Ordering::Relaxed);
        upgraded.unwrap();
        writer.join().unwrap()
    });
    assert!(programs(cluster).iter().all(|program| program.contains(&script)));
    assert_eq!(cluster.items("configmaps", "app=load").len(), n_written);
    assert_eq!(containers(cluster), before);
    let responses = cluster.ok(&["logs", "caller"]);
    assert!(responses.lines().count() > 50 && responses.lines().all(|line| line == "ok"), "{responses}");
    eprintln!("{n_written} writes and {} requests during the upgrade; none failed", responses.lines().count());
}

/// The new worker starts an edge process and then dies. The old one must get its ports back.
pub(super) fn a_worker_is_rolled_back_and_resolves_new_names(cluster: &Cluster, old: &Path) {
    deploy(cluster);
    let (before, new) = (containers(cluster), binary().display().to_string());
    let script =
        format!("{new} \"$@\" || exit\n[ \"$3\" != worker-1 ] || (sleep 8; {new} dev kill $3 $4 $5) >/dev/null 2>&1 &");
    let (late, backup) = (package(cluster, "late", &script), cluster.dir.join(BACKUP).display().to_string());
    let _agents = ["master-1", "worker-1"].map(|member| agent(cluster, member, old));
    cluster.wait("the agents", PATIENCE, || cluster.run(&["upgrade", &late, "--dry-run"]).status.success());
    let error = failure(cluster, &["upgrade", &late, "--observe", "12", "--timeout", "20", "--backup", &backup]);
    assert!(error.contains("worker-1") && error.contains("It is rolled back and healthy"), "{error}");

    let spec = json!({"selector": {"app": "steady"}, "ports": [{"port": 80, "targetPort": 8080}]});
    cluster.put("Service", "later", json!({"spec": spec}));
    cluster.wait("a response from the new Service", PATIENCE, || {
        cluster.run(&["exec", "caller", "--", "timeout", "3", "wget", "-qO-", "http://later"]).status.success()
    });
    assert_eq!(containers(cluster), before);
}

pub(super) fn the_agent_serves_only_current_administrators(cluster: &Cluster) {
    let first = agent(cluster, "master-1", &binary());
    let status = || cluster.ok(&["upgrade", "status"]);
    cluster.wait("the agent", PATIENCE, || status().contains("master master-1: not installed"));
    let config = std::fs::read_to_string(cluster.dir.join("nodes/master-1/config.yaml")).unwrap();
    let address = format!("{}:6445", serde_json::from_str::<Value>(&config).unwrap()["address"].as_str().unwrap());

    let former = client::Access::parse(&cluster.ok(&["kubeconfig", "--name", "former", "--role", "admin"])).unwrap();
    let client::Identity { certificate, key } = former.identity.unwrap();
    let tls = std::sync::Arc::new(pki::tls::member_client(&pki::Credential { certificate, key }, &former.ca).unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let is_rejected = || {
        let call = outbound::Call { trust: Some(outbound::Trust(tls.clone())), ..outbound::Call::within(PATIENCE) };
        let url = outbound::parse_url(&format!("https://{address}/v1/master/master-1/roll-back")).unwrap();
        let response = runtime.block_on(call.send(outbound::post(url, "text/plain", ""))).unwrap();
        String::from_utf8_lossy(response.body()).contains("certificate is revoked")
    };
    let _idle = Vec::from_iter((0..600).map(|_| std::net::TcpStream::connect(&address).unwrap()));
    assert!(!is_rejected());
    cluster.ok(&["revoke", "user", "former"]);
    assert!(is_rejected());

    drop(first);
    cluster.dev(&["kill", "master-1"]);
    let _restarted = agent(cluster, "master-1", &binary());
    cluster.wait("the agent", PATIENCE, || std::net::TcpStream::connect(&address).is_ok());
    assert!(is_rejected());
}
