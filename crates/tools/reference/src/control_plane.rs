//! A Kubernetes control plane on loopback: etcd, an API server, and the components that the caller adds.

use crate::client::Client;
use crate::etcd::Members;
use crate::process::{Server, free_ports};
use anyhow::{Context, Result};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const START_MAX: Duration = Duration::from_secs(120);
/// So high that client-side throttling does not decide the result.
const QPS: &str = "5000";

/// A flag without its dashes, and its value.
pub type Flag<'a> = (&'a str, &'a str);

/// Where the programs of Kubernetes are.
#[derive(clap::Args)]
pub struct Programs {
    /// Directory that contains kube-apiserver and the other Kubernetes components.
    #[arg(long, requires = "etcd")]
    pub kubernetes: Option<PathBuf>,
    /// Path of the etcd binary for Kubernetes.
    #[arg(long, requires = "kubernetes")]
    pub etcd: Option<PathBuf>,
}

pub struct ControlPlane {
    /// Clients come before their servers, and are stopped first.
    pub servers: Vec<Server>,
    pub etcd: Members,
    pub port: u16,
    pub(crate) binaries: PathBuf,
    dir: PathBuf,
}

impl ControlPlane {
    /// Returns when the API server, which also gets `flags`, is ready.
    pub async fn start(programs: &Programs, dir: &Path, n_members: usize, flags: &[Flag<'_>]) -> Result<ControlPlane> {
        let binaries = programs.kubernetes.clone().context("--kubernetes is missing")?;
        let etcd = Members::start(programs.etcd.as_ref().context("--etcd is missing")?, dir, n_members)?;
        let mut plane = ControlPlane { servers: Vec::new(), etcd, port: free_ports(1)?[0], binaries, dir: dir.into() };
        let (ca, certificate, key) = (plane.file("ca.crt"), plane.file("tls.crt"), plane.file("tls.key"));
        let common = [
            ("bind-address", "127.0.0.1"),
            ("advertise-address", "127.0.0.1"),
            ("secure-port", &plane.port.to_string()),
            ("endpoint-reconciler-type", "none"),
            ("etcd-servers", &plane.etcd.urls()),
            ("etcd-cafile", &ca),
            ("etcd-certfile", &certificate),
            ("etcd-keyfile", &key),
            ("client-ca-file", &ca),
            ("tls-cert-file", &certificate),
            ("tls-private-key-file", &key),
            ("service-cluster-ip-range", "10.96.0.0/16"),
            ("service-account-issuer", "https://kubernetes.default.svc.cluster.local"),
            ("service-account-key-file", &certificate),
            ("service-account-signing-key-file", &key),
            ("enable-priority-and-fairness", "false"),
        ];
        plane.run("kube-apiserver", &[&common, flags].concat())?;
        plane.write_kubeconfig()?;
        plane.wait_for("/readyz").await?;
        plane.wait_for("/api/v1/namespaces/default").await?;
        Ok(plane)
    }

    /// Starts `kube-controller-manager` or `kube-scheduler`.
    pub fn add(&mut self, component: &str, flags: &[Flag]) -> Result<()> {
        let (kubeconfig, plugins) = (self.file("kubeconfig"), self.file("plugins"));
        let mut common = vec![
            ("kubeconfig", kubeconfig.as_str()),
            ("kube-api-qps", QPS),
            ("kube-api-burst", QPS),
            ("leader-elect", "false"),
            ("secure-port", "0"),
        ];
        if component == "kube-controller-manager" {
            common.push(("flex-volume-plugin-dir", &plugins));
        }
        self.run(component, &[&common, flags].concat())
    }

    /// Waits until a GET of `path` succeeds.
    pub async fn wait_for(&mut self, path: &str) -> Result<()> {
        let (client, started) = (Client::new(&self.kubeconfig()).await?, Instant::now());
        loop {
            self.check()?;
            match client.get_bytes(path).await {
                Ok(_) => return Ok(()),
                Err(error) if started.elapsed() > START_MAX => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(250)).await,
            }
        }
    }

    /// An administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }

    /// Fails if a component has exited.
    pub fn check(&mut self) -> Result<()> {
        self.servers.iter_mut().chain(&mut self.etcd.servers).try_for_each(Server::check)
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).to_string_lossy().into_owned()
    }

    fn run(&mut self, program: &str, flags: &[Flag]) -> Result<()> {
        // The same priority as Balsa's masters.
        let mut command = Command::new("nice");
        command.arg("-n-10").arg(self.binaries.join(program));
        command.args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
        self.servers.insert(0, Server::start(&mut command, &self.dir.join(format!("{program}.log")))?);
        Ok(())
    }

    fn write_kubeconfig(&self) -> Result<()> {
        let admin = self.etcd.authority.issue(authz::Role::Admin, "admin", &[])?;
        std::fs::write(self.file("admin.crt"), admin.certificate)?;
        std::fs::write(self.file("admin.key"), admin.key)?;
        let server = format!("https://127.0.0.1:{}", self.port);
        let user = json!({"client-certificate": self.file("admin.crt"), "client-key": self.file("admin.key")});
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": server, "certificate-authority": self.file("ca.crt")}}],
            "users": [{"name": "u", "user": user}],
        });
        Ok(std::fs::write(self.kubeconfig(), kubeconfig.to_string())?)
    }
}
