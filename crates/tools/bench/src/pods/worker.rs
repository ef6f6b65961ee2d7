//! Balsa's side: a development cluster with one worker.

use super::measure::{self, Figures, PODS, Watched};
use super::{IMAGE, Options, median, output};
use crate::api::Api;
use crate::wire::Access;
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::{Value, ValueExt, json};
use reference::dev_cluster::DevCluster;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const WORKER: &str = "worker-1";
const N_FLOOR: usize = 15;
const N_FROM_ZERO: usize = 5;

pub(super) struct Results {
    pub(super) figures: Figures,
    /// The OCI runtime, and its milliseconds.
    pub(super) floor: (String, f64),
    pub(super) from_zero_ms: f64,
}

struct Cluster(DevCluster);

fn read_json(path: &Path) -> Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(path).with_context(|| format!("reading {}", path.display()))?)?)
}

impl Cluster {
    fn config_file(&self) -> PathBuf {
        self.0.dir.join("nodes").join(WORKER).join("config.yaml")
    }

    async fn connect(&self) -> Result<Api> {
        let config = read_json(&self.0.kubeconfig())?;
        let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        let pem = |part: &Value, name: &str| anyhow::Ok(String::from_utf8(BASE64_STANDARD.decode(part.text(name))?)?);
        let credential =
            pki::Credential { certificate: pem(user, "client-certificate-data")?, key: pem(user, "client-key-data")? };
        let access = Access { ca: pem(cluster, "certificate-authority-data")?, credential };
        Api::connect(&access, cluster.text("server").trim_start_matches("https://")).await
    }

    /// Registers the worker again, with a subnet and a limit for 1,000 pods.
    async fn enlarge(&self, api: &Api) -> Result<()> {
        let (path, mut config) =
            ("/api/v1/namespaces/kube-system/configmaps/balsa-network", read_json(&self.config_file())?);
        self.0.dev(&["kill", WORKER])?;
        api.send_all("DELETE", 1, |_| (format!("/api/v1/nodes/{WORKER}"), String::new())).await?;
        let mut settings: Value = serde_json::from_slice(&api.get(path).await?)?;
        settings.object("data").remove(&format!("node.{WORKER}"));
        settings["data"][objects::network::NODE_CIDR_MASK_SIZE] = "22".into();
        api.send_all("PUT", 1, |_| (path.into(), settings.to_string())).await?;
        config["maxPods"] = 1_000.into();
        std::fs::write(self.config_file(), config.to_string())?;
        self.0.dev(&["start", WORKER]).map(drop)
    }
}

/// Runs `true` in the bundle of a running container, with the program that containerd uses.
async fn floor(api: &Api, scratch: &Path) -> Result<(String, f64)> {
    let mut watched = Watched::open(api, "sleeper").await?;
    api.create_all(PODS, 1, |_| measure::sleeper("floor")).await?;
    watched.until(1).await?;
    let pod: Value = serde_json::from_slice(&api.get(&format!("{PODS}/floor")).await?)?;
    let id = pod["status"]["containerStatuses"][0].text("containerID").trim_start_matches("containerd://");
    let states = std::fs::read_dir("/run/balsa")?.flatten();
    let mut bundles = states.map(|state| state.path().join("containerd/io.containerd.runtime.v2.task/k8s.io").join(id));
    let bundle = bundles.find(|bundle| bundle.exists()).context("the container has no bundle")?;
    let mut config = read_json(&bundle.join("config.json"))?;
    config["process"]["args"] = json!(["true"]);
    config["root"]["path"] = json!(bundle.join("rootfs"));
    config["linux"]["cgroupsPath"] = format!("{}-floor", config.text("linux.cgroupsPath")).into();
    std::fs::write(scratch.join("config.json"), config.to_string())?;
    let program = std::fs::read_to_string(bundle.join("runtime"))?;
    let program = Path::new(if program.is_empty() { "runc" } else { &program });
    // The root file system is mounted where the shim is.
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", std::fs::read_to_string(bundle.join("init.pid"))?))?;
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:")).context("the container has no parent")?;
    let mut command = Command::new("nsenter");
    command.args(["--mount", "--target", shim.trim()]).arg(program).arg("--root").arg(scratch.join("floor"));
    command.args(["run", "--bundle"]).arg(scratch).arg("floor");
    let once = |_| {
        let started = Instant::now();
        output(&mut command).map(|_| started.elapsed().as_secs_f64() * 1e3)
    };
    let times = (0..N_FLOOR).map(once).collect::<Result<_>>()?;
    Ok((program.file_name().unwrap_or_default().to_string_lossy().into(), median(times)))
}

/// Creates a web server behind an Ingress, with an autoscaler that follows its requests.
async fn deploy(api: &Api, name: &str) -> Result<()> {
    let mut template = measure::pod(name, name, "trap exit TERM; httpd -f -p 8080 -h /etc & wait");
    template.object("metadata").remove("name");
    let deployment = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
    let service = json!({"selector": {"app": name}, "ports": [{"port": 8080}]});
    let path =
        json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 8080}}}});
    let ingress = json!({"rules": [{"host": name, "http": {"paths": [path]}}]});
    let requests = json!({
        "describedObject": {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": name},
        "metric": {"name": "requests-per-second"}, "target": {"type": "AverageValue", "averageValue": "10"},
    });
    let autoscaler = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}, "minReplicas": 0, "maxReplicas": 1,
        "metrics": [{"type": "Object", "object": requests}], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 1}},
    });
    let mut watched = Watched::open(api, name).await?;
    for (group, resource, spec) in [
        ("apis/apps/v1", "deployments", deployment),
        ("api/v1", "services", service),
        ("apis/networking.k8s.io/v1", "ingresses", ingress),
        ("apis/autoscaling/v2", "horizontalpodautoscalers", autoscaler),
    ] {
        let metadata = json!({"name": name, "annotations": {"balsa.dev/wait-for-endpoints": "true"}});
        api.post(&format!("/{group}/namespaces/default/{resource}"), &json!({"metadata": metadata, "spec": spec}))
            .await?;
        if resource == "deployments" {
            watched.until(1).await?;
        }
    }
    watched.until(0).await
}

async fn from_zero(api: &Api, proxy: &str) -> Result<f64> {
    let (names, mut times): (Vec<String>, _) = ((0..N_FROM_ZERO).map(|i| format!("zero-{i}")).collect(), Vec::new());
    futures::future::try_join_all(names.iter().map(|name| deploy(api, name))).await?;
    for name in names {
        tokio::time::sleep(Duration::from_millis(1_300)).await;
        let (started, mut response) = (Instant::now(), String::new());
        let mut stream = tokio::net::TcpStream::connect((proxy, 80)).await?;
        stream.write_all(format!("GET /hostname HTTP/1.0\r\nHost: {name}\r\n\r\n").as_bytes()).await?;
        stream.read_to_string(&mut response).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        ensure!(response.split(' ').nth(1) == Some("200"), "the first request to {name} failed: {response}");
    }
    Ok(median(times))
}

pub(super) async fn measure(options: &Options, root: &Path) -> Result<Results> {
    let cluster = Cluster(DevCluster::up(&options.at.balsa, root, &["--workers", "1", "--runtime", "containerd"])?);
    cluster.0.dev(&["image", IMAGE, "/bin/busybox"])?;
    let (api, config) = (cluster.connect().await?, read_json(&cluster.config_file())?);
    if config["maxPods"].as_u64() < Some(options.pods.into()) {
        cluster.enlarge(&api).await?;
    }
    let figures = measure::figures(&api, options.pods.into()).await?;
    Ok(Results {
        figures,
        floor: floor(&api, root).await?,
        from_zero_ms: from_zero(&api, config.text("address")).await?,
    })
}
