//! Prometheus with the shipped configuration and alert rules.

use super::{Running, http};
use crate::cluster::Cluster;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use testkit::eventually;

pub(crate) struct Server {
    pub(super) address: SocketAddr,
    dir: PathBuf,
    _process: Running,
}

fn shipped(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../cluster-configs/monitoring/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

impl Server {
    pub(crate) fn start(cluster: &Cluster, listen: Ipv4Addr) -> Server {
        let dir = cluster.dir.join("prometheus");
        std::fs::create_dir(&dir).unwrap();
        let reader = dir.join("kubeconfig").display().to_string();
        cluster.ok(&["kubeconfig", "--role", "reader", "--name", "prometheus", "--out", &reader]);
        let config: Value = serde_json::from_str(
            &cluster.kubectl(&["config", "view", "--raw", "--minify", "-o", "json", "--kubeconfig", &reader], ""),
        )
        .unwrap();
        let (endpoint, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        for (name, data) in [
            ("ca.crt", &endpoint["certificate-authority-data"]),
            ("client.crt", &user["client-certificate-data"]),
            ("client.key", &user["client-key-data"]),
        ] {
            std::fs::write(dir.join(name), BASE64_STANDARD.decode(data.as_str().unwrap()).unwrap()).unwrap();
        }
        let mut settings = shipped("prometheus.yml")
            .replace("15s", "2s")
            .replace("https://10.0.0.100:6443", endpoint["server"].as_str().unwrap());
        settings =
            settings.replace("10.0.0.100:6443", endpoint["server"].as_str().unwrap().trim_start_matches("https://"));
        for (i, member) in cluster.json(&["status"])["members"].as_array().unwrap().iter().enumerate() {
            settings = settings.replace(&format!("10.0.0.{}:6443", i + 1), member["apiAddress"].as_str().unwrap());
        }
        assert!(!settings.contains("\"10.0.0."), "{settings}");
        std::fs::write(dir.join("prometheus.yml"), settings).unwrap();
        std::fs::write(dir.join("alerts.yml"), shipped("alerts.yml")).unwrap();
        let address = TcpListener::bind((listen, 0)).unwrap().local_addr().unwrap();
        let mut command = Command::new("prometheus");
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
            "--log.level=error",
            &format!("--web.listen-address={address}"),
        ]);
        Server { address, _process: Running(command.current_dir(&dir).spawn().expect("Prometheus is installed")), dir }
    }

    pub(crate) fn is_ready(&self) -> bool {
        http(self.address, "GET /-/ready HTTP/1.0", "").is_ok_and(|(status, _)| status == 200)
    }

    pub(crate) fn query(&self, query: &str) -> Vec<Value> {
        let body: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (status, response) = http(
            self.address,
            "POST /api/v1/query HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded",
            &format!("query={body}"),
        )
        .unwrap();
        assert_eq!(status, 200, "{query}: {response}");
        serde_json::from_str::<Value>(&response).unwrap()["data"]["result"].as_array().unwrap().clone()
    }

    fn promtool(&self, arguments: &[&str], input: Stdio) {
        let output =
            Command::new("promtool").arg("check").args(arguments).current_dir(&self.dir).stdin(input).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub(super) fn has_valid_metrics_and_alerts_without_a_leader(&self, cluster: &Cluster) {
        eventually("six targets", || assert_eq!(self.query("up == 1").len(), 6));
        self.promtool(&["config", "prometheus.yml"], Stdio::null());
        for path in ["/metrics", "/api/v1/nodes/worker-2/metrics"] {
            std::fs::write(self.dir.join("scrape"), cluster.kubectl(&["get", "--raw", path], "")).unwrap();
            self.promtool(&["metrics"], std::fs::File::open(self.dir.join("scrape")).unwrap().into());
        }
        let grafana: Value = serde_json::from_str(&shipped("grafana.json")).unwrap();
        for target in
            grafana["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap())
        {
            let query = target["expr"].as_str().unwrap();
            assert!(
                !self.query(query).is_empty() || query.contains("restarts") || query.contains("failures"),
                "no data for {query}"
            );
        }
        let is_firing = || !self.query(r#"ALERTS{alertname="BalsaNoLeader", alertstate="firing"}"#).is_empty();
        assert!(!is_firing());
        cluster.dev(&["kill", "master-1"]);
        cluster.dev(&["kill", "master-2"]);
        eventually("the alert", || {
            assert!(is_firing());
            assert_eq!(self.query("balsa_raft_has_leader == 0").len(), 1, "the last master still serves its metrics");
        });
    }
}
