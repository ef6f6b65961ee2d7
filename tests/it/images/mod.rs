//! The built-in registry and `balsa deploy`, with skopeo, buildah, Docker and curl.

mod deploy;
mod docker;
mod edits;
mod masters;
mod pods;
mod project;
mod second_year;

use crate::cluster::Cluster;
use crate::group::text;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;
use testkit::eventually;

/// The standard output of a program, or all its output if it fails. It uses no proxy.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.envs([("no_proxy", "*"), ("NO_PROXY", "*")]).output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
}

fn configuration(cluster: &Cluster, member: &str) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(cluster.dir.join(format!("nodes/{member}/config.yaml"))).unwrap()).unwrap()
}

/// Restarts a member with other settings.
fn reconfigure(cluster: &Cluster, member: &str, change: impl Fn(&mut serde_json::Value)) {
    let mut settings = configuration(cluster, member);
    change(&mut settings);
    std::fs::write(cluster.dir.join(format!("nodes/{member}/config.yaml")), settings.to_string()).unwrap();
    cluster.dev(&["kill", member]);
    cluster.dev(&["start", member]);
    let ready = ["wait", "nodes", "--all", "--for=condition=Ready"];
    eventually("the nodes", || cluster.try_kubectl(&ready, ""));
}

fn address(cluster: &Cluster, member: &str) -> String {
    configuration(cluster, member)["address"].as_str().unwrap().into()
}

/// `None` unless the status is 200.
fn page(address: &str, port: u16, host: &str) -> Option<String> {
    let (timeout, mut response) = (Duration::from_secs(4), String::new());
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address.parse().unwrap(), port), timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).unwrap();
    stream.write_all(format!("GET / HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes()).ok()?;
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    if head.split(' ').nth(1) == Some("200") { Some(body.into()) } else { None }
}
