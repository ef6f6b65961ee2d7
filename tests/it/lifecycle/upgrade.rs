//! `balsa upgrade` with an agent beside each member, while clients write and send requests.

use super::agents::{self, MEMBERS, package, programs};
use super::{failure, load};
use crate::cluster::{Cluster, binary};
use crate::encryption::balsa;
use serde_json::Value;
use std::time::Duration;
use testkit::eventually;

const BACKUP: &str = "before.backup";
/// For one request to an agent.
const CALL_MAX: Duration = Duration::from_secs(120);

fn bad_input_changes_nothing(cluster: &Cluster, good: &str) {
    let sums = cluster.dir.join("wrong-sums");
    std::fs::write(&sums, "00  balsa.tar.gz\n").unwrap();
    assert!(failure(cluster, &["upgrade", good, "--checksums", sums.to_str().unwrap()]).contains("download it again"));
    let viewer = cluster.dir.join("viewer.kubeconfig").display().to_string();
    std::fs::write(&viewer, cluster.ok(&["kubeconfig", "--name", "jane", "--role", "reader"])).unwrap();
    assert!(balsa(&["upgrade", good, "--kubeconfig", &viewer]).unwrap_err().contains("administrator"));
}

fn a_bad_package_is_rolled_back(cluster: &Cluster) {
    let (before, backup) = (programs(cluster), cluster.dir.join(BACKUP).display().to_string());
    // The master is healthy at first.
    let late = format!(
        "{} \"$@\" || exit\n[ $1 = --version ] || (sleep 6; {} dev kill $3 $4 $5) >/dev/null 2>&1 &",
        binary().display(),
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

/// The members run this build before and after, so this needs no older binary.
pub(super) fn replaces_every_member_under_load(cluster: &Cluster) {
    load::deploy(cluster);
    let script = format!("exec {} \"$@\" # new", binary().display());
    let good = package(cluster, "good", &script);
    assert!(failure(cluster, &["upgrade", &good]).contains("systemctl start balsa-upgrade"));
    let _agents = MEMBERS.map(|member| agents::start(cluster, member, &binary(), &binary()));
    agents::wait_until_ready(cluster, &good);
    bad_input_changes_nothing(cluster, &good);

    load::run_during(cluster, &binary(), || {
        a_bad_package_is_rolled_back(cluster);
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
        cluster.ok(&["upgrade", "finish"]);
        assert_eq!(cluster.json(&["status"])["featureLevel"], state::FEATURE_LEVEL);
    });
    assert!(programs(cluster).iter().all(|program| program.contains(&script)));
}

pub(super) fn the_agent_serves_only_current_administrators(cluster: &Cluster) {
    let first = agents::start(cluster, "master-1", &binary(), &binary());
    let status = || cluster.ok(&["upgrade", "status"]);
    eventually("the agent", || status().contains("master master-1: not installed"));
    let config = std::fs::read_to_string(cluster.dir.join("nodes/master-1/config.yaml")).unwrap();
    let address = format!("{}:6445", serde_json::from_str::<Value>(&config).unwrap()["address"].as_str().unwrap());

    let former = client::Access::parse(&cluster.ok(&["kubeconfig", "--name", "former", "--role", "admin"])).unwrap();
    let client::Identity { certificate, key } = former.identity.unwrap();
    let tls = std::sync::Arc::new(pki::tls::member_client(&pki::Credential { certificate, key }, &former.ca).unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let is_rejected = || {
        let call = outbound::Call { trust: Some(outbound::Trust(tls.clone())), ..outbound::Call::within(CALL_MAX) };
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
    let _restarted = agents::start(cluster, "master-1", &binary(), &binary());
    eventually("the agent", || std::net::TcpStream::connect(&address).is_ok());
    assert!(is_rejected());
}
