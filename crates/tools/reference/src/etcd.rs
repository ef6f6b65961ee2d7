//! An etcd cluster on loopback, with TLS and client certificates.

use crate::process::{Server, free_ports};
use anyhow::Result;
use authz::Role;
use std::path::Path;
use std::process::Command;

pub struct Members {
    pub servers: Vec<Server>,
    /// Its certificate is also in `ca.crt`.
    pub authority: pki::Authority,
    /// Valid for servers and clients. It is also in `tls.crt` and `tls.key`.
    pub credential: pki::Credential,
    /// The client ports.
    pub ports: Vec<u16>,
}

impl Members {
    /// Starts `n` members in `dir`, and does not wait for a leader.
    pub fn start(binary: &Path, dir: &Path, n: usize) -> Result<Members> {
        std::fs::create_dir_all(dir)?;
        let authority = pki::Authority::generate("bench")?;
        let names = ["localhost".to_string(), "127.0.0.1".to_string()];
        let credential = authority.issue(Role::Master, "etcd", &names)?;
        let file = |name: &str| dir.join(name).to_string_lossy().into_owned();
        std::fs::write(file("ca.crt"), &authority.credential.certificate)?;
        std::fs::write(file("tls.crt"), &credential.certificate)?;
        std::fs::write(file("tls.key"), &credential.key)?;
        let ports = free_ports(2 * n)?;
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let group: Vec<String> = (0..n).map(|i| format!("m{i}={}", url(ports[n + i]))).collect();
        let mut servers = Vec::new();
        for i in 0..n {
            // Masters raise their own priority: what they are compared with has the same.
            let mut command = Command::new("nice");
            command.arg("-n-10").arg(binary);
            command.args(["--name", &format!("m{i}"), "--data-dir", &file(&format!("m{i}"))]);
            command.args(["--listen-client-urls", &url(ports[i]), "--advertise-client-urls", &url(ports[i])]);
            command.args(["--listen-peer-urls", &url(ports[n + i])]);
            command.args(["--initial-advertise-peer-urls", &url(ports[n + i])]);
            command.args(["--initial-cluster", &group.join(","), "--initial-cluster-state", "new"]);
            for kind in ["", "peer-"] {
                command.arg(format!("--{kind}client-cert-auth"));
                command.args([format!("--{kind}trusted-ca-file"), file("ca.crt")]);
                command.args([format!("--{kind}cert-file"), file("tls.crt")]);
                command.args([format!("--{kind}key-file"), file("tls.key")]);
            }
            // Room for every round; its default of 2 GiB would end a long run.
            command.args(["--quota-backend-bytes", "8589934592", "--logger", "zap", "--log-level", "error"]);
            servers.push(Server::start(&mut command, &dir.join(format!("m{i}.log")))?);
        }
        Ok(Members { servers, authority, credential, ports: ports[..n].to_vec() })
    }

    /// The client URLs, separated by commas.
    pub fn urls(&self) -> String {
        self.ports.iter().map(|port| format!("https://127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }
}
