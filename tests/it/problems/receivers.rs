//! Receivers of notifications on the cluster's link: a webhook of the test's own, and a real Alertmanager.

use crate::cluster::Cluster;
use crate::monitoring::{Running, http};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use testkit::eventually;

/// Accepts requests to every path but `/refuse`.
pub(crate) struct Webhook {
    pub(crate) url: String,
    /// The path and the body of each request.
    requests: Arc<Mutex<Vec<(String, Value)>>>,
}

fn read_request(stream: &TcpStream) -> Option<(String, Value)> {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let body = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
    Some((head.first()?.split(' ').nth(1)?.into(), body))
}

impl Webhook {
    pub(crate) fn start(cluster: &Cluster) -> Webhook {
        let listener = TcpListener::bind((cluster.host_ip(), 0)).unwrap();
        let webhook = Webhook { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let requests = webhook.requests.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some(request) = read_request(&stream) else { continue };
                let status = if request.0 == "/refuse" { "403 Forbidden" } else { "200 OK" };
                requests.lock().unwrap().push(request);
                write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").ok();
            }
        });
        webhook
    }

    pub(crate) fn bodies(&self, path: &str) -> Vec<Value> {
        self.requests.lock().unwrap().iter().filter(|(own, _)| own == path).map(|(_, body)| body.clone()).collect()
    }

    /// Without the tests.
    pub(crate) fn messages(&self) -> Vec<Value> {
        self.bodies("/messages").into_iter().filter(|message| message["test"] == false).collect()
    }

    /// The problems in one list of all messages: `opened` or `ended`.
    pub(crate) fn problems(&self, list: &str) -> Vec<Value> {
        self.messages().iter().flat_map(|message| message[list].as_array().unwrap().clone()).collect()
    }
}

pub(super) struct Alertmanager {
    pub(super) address: SocketAddr,
    _process: Running,
}

impl Alertmanager {
    /// It has no peers, and its one receiver sends nothing.
    pub(super) fn start(cluster: &Cluster) -> Alertmanager {
        let dir = cluster.dir.join("alertmanager");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("config.yml"), "{route: {receiver: none}, receivers: [{name: none}]}").unwrap();
        let address = TcpListener::bind((cluster.host_ip(), 0)).unwrap().local_addr().unwrap();
        let mut command = Command::new("prometheus-alertmanager");
        command.args([
            "--config.file=config.yml",
            "--storage.path=data",
            "--cluster.listen-address=",
            "--log.level=error",
        ]);
        command.arg(format!("--web.listen-address={address}")).current_dir(&dir);
        let server = Alertmanager { address, _process: Running(command.spawn().expect("Alertmanager is installed")) };
        eventually("Alertmanager", || {
            http(address, "GET /-/ready HTTP/1.0", "").is_ok_and(|(status, _)| status == 200)
        });
        server
    }

    fn alerts(&self) -> Vec<Value> {
        let (_, body) = http(self.address, "GET /api/v2/alerts HTTP/1.0", "").unwrap();
        serde_json::from_str(&body).unwrap()
    }

    /// The label `problem` of the alerts that fire.
    pub(super) fn firing(&self) -> Vec<String> {
        self.alerts().iter().filter_map(|alert| Some(alert["labels"]["problem"].as_str()?.into())).collect()
    }

    /// When the alert of a problem expires, unless it is repeated.
    pub(super) fn expiry(&self, problem: &str) -> Option<String> {
        let alert = self.alerts().into_iter().find(|alert| alert["labels"]["problem"] == problem)?;
        alert["endsAt"].as_str().map(String::from)
    }
}
