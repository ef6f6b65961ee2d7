//! Starts Kubernetes and Balsa with the nodes that a part needs.

use crate::case::{Part, Request};
use crate::controllers::NODES;
use crate::pods::OTHER_IMAGE;
use crate::session::Cluster;
use anyhow::{Result, ensure};
use objects::{ValueExt, json};
use reference::client::Client;
use reference::control_plane::{ControlPlane, Programs};
use reference::dev_cluster::DevCluster;
use reference::node;
use reference::process::Server;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Gives the second image another ID.
const OTHER_IMAGE_FLAG: &str = "--entrypoint=/bin/true";
const NODES_WITHIN: Duration = Duration::from_secs(60);

/// A cluster that runs until this value is dropped.
pub(crate) struct Running<T> {
    pub(crate) cluster: Cluster,
    _processes: T,
}

pub(crate) async fn kubernetes(
    part: Part,
    programs: &Programs,
    balsa: &Path,
    dir: &Path,
) -> Result<Running<ControlPlane>> {
    // These features are off in 1.34 and on in 1.36.
    let gates = (
        "feature-gates",
        "MutatingAdmissionPolicy=true,DeploymentReplicaSetTerminatingReplicas=true,ImageVolume=true,HostnameOverride=true,HPAConfigurableTolerance=true,MutableCSINodeAllocatableCount=true",
    );
    let flags = [
        gates,
        ("runtime-config", "admissionregistration.k8s.io/v1beta1=true"),
        ("authorization-mode", "RBAC"),
        ("allow-privileged", "true"),
        ("disable-admission-plugins", if part.settles() { "TaintNodesByCondition" } else { "" }),
    ];
    let mut plane = ControlPlane::start(programs, &dir.join("kubernetes"), 1, &flags).await?;
    // The nodes of the tests send no heartbeats.
    plane.add(
        "kube-controller-manager",
        &[
            gates,
            ("controllers", "*,-node-lifecycle-controller,-ttl-controller,-root-ca-certificate-publisher-controller"),
            ("pvclaimbinder-sync-period", if part.settles() { "1s" } else { "15s" }),
        ],
    )?;
    plane.wait_for("/api/v1/namespaces/default/serviceaccounts/default").await?;
    let client = Client::new(&plane.kubeconfig()).await?;
    let mut cluster = Cluster { client, is_kubernetes: true, dir: dir.into(), recorder: None };
    match part {
        Part::Api => {}
        Part::Admission => crate::admission::install(&mut cluster, &plane.kubeconfig()).await?,
        Part::Controllers => {
            for (i, name) in NODES.iter().enumerate() {
                let labels = json!({"topology.kubernetes.io/zone": format!("zone-{}", (i + 1) % NODES.len() + 1)});
                let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
                let node = json!({"metadata": {"name": name, "labels": labels}, "status": status});
                cluster.send(&Request::new("POST", "/api/v1/nodes", node)).await?;
            }
            wait_for_nodes(&cluster).await?;
        }
        Part::Pods => {
            // A pod in a long back-off would look settled.
            let settings = [
                ("featureGates", json!({"KubeletCrashLoopBackOffMax": true})),
                ("crashLoopBackOff", json!({"maxContainerRestartPeriod": "1s"})),
            ];
            node::start(&mut plane, balsa, dir, &settings).await?;
            node::import_image(balsa, dir, OTHER_IMAGE, &[OTHER_IMAGE_FLAG])?;
        }
    }
    Ok(Running { cluster, _processes: plane })
}

pub(crate) async fn balsa(part: Part, balsa: &Path, dir: &Path) -> Result<Running<(Option<Server>, DevCluster)>> {
    let (n_workers, runtime) = if part == Part::Pods { ("1", "containerd") } else { ("0", "process") };
    let dev = DevCluster::up(balsa, dir, &["--masters", "1", "--workers", n_workers, "--runtime", runtime])?;
    let client = Client::new(&dev.kubeconfig()).await?;
    let mut cluster = Cluster { client, is_kubernetes: false, dir: dir.into(), recorder: None };
    let mut hollow = None;
    match part {
        Part::Api => {}
        Part::Admission => crate::admission::install(&mut cluster, &dev.kubeconfig()).await?,
        Part::Controllers => {
            let mut command = Command::new(balsa);
            command.args([
                "hollow",
                "--prefix=node",
                "--no-taint",
                "--no-pod-status",
                "--nodes",
                &NODES.len().to_string(),
            ]);
            hollow = Some(Server::start(command.arg("--kubeconfig").arg(dev.kubeconfig()), &dir.join("hollow.log"))?);
            wait_for_nodes(&cluster).await?;
        }
        Part::Pods => {
            dev.dev(&["image", node::IMAGE, "/bin/busybox"])?;
            dev.dev(&["image", OTHER_IMAGE, "/bin/busybox", OTHER_IMAGE_FLAG])?;
        }
    }
    Ok(Running { cluster, _processes: (hollow, dev) })
}

async fn wait_for_nodes(cluster: &Cluster) -> Result<()> {
    let started = Instant::now();
    while cluster.client.get("/api/v1/nodes").await?.items("items").len() < NODES.len() {
        ensure!(started.elapsed() < NODES_WITHIN, "the nodes did not register");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
