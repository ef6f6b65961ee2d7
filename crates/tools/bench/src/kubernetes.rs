//! A Kubernetes control plane on loopback: three etcd members, an API server, and one further component.

use crate::api::Api;
use crate::etcd::Etcd;
use crate::process::{Server, free_ports};
use anyhow::Result;
use objects::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const START_MAX: Duration = Duration::from_secs(120);
/// So high that client-side throttling does not decide the result.
const QPS: &str = "5000";
/// Objects that a controller works on at once; the default is 5.
const SYNCS: &str = "50";

/// Where the peer's programs are. Without them, only Balsa is measured.
#[derive(clap::Args)]
pub(crate) struct Programs {
    /// Directory that contains kube-apiserver and the other Kubernetes components.
    #[arg(long, requires = "etcd")]
    pub(crate) kubernetes: Option<PathBuf>,
    /// Path of the etcd binary for Kubernetes.
    #[arg(long, requires = "kubernetes")]
    pub(crate) etcd: Option<PathBuf>,
}

pub(crate) struct Kubernetes {
    pub(crate) api: Api,
    pub(crate) version: String,
    servers: Vec<Server>,
    etcd: Etcd,
}

impl Kubernetes {
    /// `component` is `kube-controller-manager`, `kube-scheduler`, or empty for none.
    pub(crate) async fn start(programs: &Programs, component: &str, dir: &Path) -> Result<Option<Kubernetes>> {
        let (Some(binaries), Some(etcd)) = (&programs.kubernetes, &programs.etcd) else { return Ok(None) };
        let etcd = Etcd::start(etcd, dir).await?;
        let file = |name: &str| dir.join(name).to_string_lossy().into_owned();
        let (ca, certificate, key, port) = (file("ca.crt"), file("tls.crt"), file("tls.key"), free_ports(1)?[0]);
        let start = |program: &str, flags: &[(&str, &str)]| {
            // The same priority as Balsa's masters.
            let mut command = Command::new("nice");
            command
                .arg("-n-10")
                .arg(binaries.join(program))
                .args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
            Server::start(&mut command, &dir.join(format!("{program}.log")))
        };
        let flags = [
            ("bind-address", "127.0.0.1"),
            ("advertise-address", "127.0.0.1"),
            ("secure-port", &port.to_string()),
            ("endpoint-reconciler-type", "none"),
            ("etcd-servers", &etcd.urls()),
            ("etcd-cafile", &ca),
            ("etcd-certfile", &certificate),
            ("etcd-keyfile", &key),
            ("client-ca-file", &ca),
            ("tls-cert-file", &certificate),
            ("tls-private-key-file", &key),
            ("service-cluster-ip-range", "10.96.0.0/16"),
            ("service-account-issuer", "https://kubernetes.default.svc"),
            ("service-account-key-file", &certificate),
            ("service-account-signing-key-file", &key),
            ("disable-admission-plugins", "ServiceAccount,TaintNodesByCondition"),
            ("enable-priority-and-fairness", "false"),
        ];
        let (mut server, started) = (start("kube-apiserver", &flags)?, Instant::now());
        let ready = async || {
            let api = Api::connect(etcd.access(), &format!("127.0.0.1:{port}")).await?;
            api.get("/readyz").await?;
            api.get("/api/v1/namespaces/default").await.map(|_| api)
        };
        let api = loop {
            server.check()?;
            match ready().await {
                Ok(api) => break api,
                Err(error) if started.elapsed() > START_MAX => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(250)).await,
            }
        };
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("https://127.0.0.1:{port}"), "certificate-authority": ca}}],
            "users": [{"name": "u", "user": {"client-certificate": certificate, "client-key": key}}],
        });
        std::fs::write(file("kubeconfig"), kubeconfig.to_string())?;
        let (kubeconfig, plugins) = (file("kubeconfig"), file("plugins"));
        let mut flags = vec![
            ("kubeconfig", kubeconfig.as_str()),
            ("kube-api-qps", QPS),
            ("kube-api-burst", QPS),
            ("leader-elect", "false"),
            ("secure-port", "0"),
        ];
        if component == "kube-controller-manager" {
            flags.push(("flex-volume-plugin-dir", &plugins));
            flags.extend([("concurrent-deployment-syncs", SYNCS), ("concurrent-replicaset-syncs", SYNCS)]);
        }
        let servers = (!component.is_empty())
            .then(|| start(component, &flags))
            .transpose()?
            .into_iter()
            .chain([server])
            .collect();
        let version = serde_json::from_slice::<objects::Value>(&api.get("/version").await?)?["gitVersion"]
            .as_str()
            .unwrap_or("")
            .into();
        Ok(Some(Kubernetes { api, version, servers, etcd }))
    }

    /// The components, and the etcd members.
    pub(crate) fn pids(&self) -> [Vec<u32>; 2] {
        [self.servers.iter().map(Server::pid).collect(), self.etcd.pids()]
    }

    /// Fails if a component has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.servers.iter_mut().try_for_each(Server::check)
    }
}
