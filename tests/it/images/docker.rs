//! Debian's Docker Engine logs in, pushes, and builds for `balsa deploy`.

use super::{address, page, run};
use crate::cluster::Cluster;
use crate::workloads::cluster;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use testkit::{assert_contains, eventually};

pub(super) struct Engine {
    script: Child,
    pub(super) variables: [(&'static str, String); 3],
    /// The path of its network namespace.
    pub(super) network: String,
    pub(super) dir: tempfile::TempDir,
}

impl Engine {
    /// Without `network`, it has a network namespace of its own, and a bridge for its containers.
    pub(super) fn start(test: &str, network: Option<&str>) -> Option<Engine> {
        let Ok(tools) = std::env::var("BALSA_DOCKER_ENGINE") else {
            testkit::skip(test, "needs BALSA_DOCKER_ENGINE, which `cargo xtask test --long` sets");
            return None;
        };
        let dir = tempfile::tempdir().unwrap();
        let variables = [
            ("PATH", format!("{tools}/usr/bin:{tools}/usr/sbin:{}", std::env::var("PATH").unwrap())),
            ("DOCKER_HOST", format!("unix://{}/docker.sock", dir.path().display())),
            ("DOCKER_CONFIG", format!("{}/client", dir.path().display())),
        ];
        let mut command = Command::new(if network.is_some() { "nsenter" } else { "unshare" });
        command.arg(network.map_or("--net".into(), |path| format!("--net={path}")));
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/it/images/engine.sh")).arg(dir.path());
        if network.is_some() {
            command.args(["--iptables=false", "--bridge=none", "--ip-forward=false"]);
        }
        let mut script = command.envs(variables.clone()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let pid = BufReader::new(script.stdout.take().unwrap()).lines().next().expect("the engine starts").unwrap();
        Some(Engine { script, variables, network: format!("/proc/{pid}/ns/net"), dir })
    }

    pub(super) fn shell(&self, directory: &Path, script: &str) -> Result<String, String> {
        run(Command::new("bash")
            .args(["-eo", "pipefail", "-c", script])
            .current_dir(directory)
            .envs(self.variables.clone()))
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        drop(self.script.stdin.take());
        self.script.wait().unwrap();
    }
}

fn a_pushed_image_runs_under_its_name(cluster: &Cluster, engine: &Engine, site: &Path) {
    let server = client::Access::read(&cluster.dir.join("kubeconfig")).unwrap().servers.remove(0).address;
    let (image, certificates) = (format!("{server}/default/site:1"), engine.dir.path().join("certs.d").join(&server));
    cluster.ok(&["image", "login", "--cert-dir", certificates.to_str().unwrap()]);
    // A client certificate would take precedence over the token.
    engine.shell(&certificates, "rm balsa-client.*").unwrap();
    engine.shell(site, &format!("docker build -t {image} .")).unwrap();
    engine.shell(site, &format!("docker push {image}")).unwrap_err();
    for line in [
        "create serviceaccount ci",
        "create rolebinding ci --clusterrole balsa:image-pusher --serviceaccount default:ci",
    ] {
        cluster.kubectl(&Vec::from_iter(line.split(' ')), "");
    }
    let login = |token: &str| {
        engine.shell(site, &format!("echo {token} | docker login --username token --password-stdin {server}"))
    };
    login("wrong").unwrap_err();
    login(cluster.kubectl(&["create", "token", "ci"], "").trim()).unwrap();
    engine.shell(site, &format!("docker push {image}")).unwrap();
    cluster.kubectl(&["run", "pushed", "--image", &image], "");
    cluster.ready("pushed", &Value::Null);
    cluster.kubectl(&["-n", "kube-public", "run", "guest", "--image", &image], "");
    eventually("the denial", || {
        assert_contains(
            &cluster.ok(&["get", "events", "-n", "kube-public", "-o", "json"]),
            "may not pull from default/site",
        )
    });
}

#[test]
fn docker_logs_in_pushes_and_builds_for_a_deploy() {
    const TEST: &str = "docker_logs_in_pushes_and_builds_for_a_deploy";
    let Some(cluster) = &cluster(TEST, 1, 1) else { return };
    let Some(engine) = &Engine::start(TEST, Some(&cluster.namespace("master-1"))) else { return };
    let site = engine.dir.path().join("site");
    testkit::write_site(&site, "one").unwrap();
    a_pushed_image_runs_under_its_name(cluster, engine, &site);

    engine.variables.iter().for_each(|(name, value)| cluster.set_variable(name, value));
    let deploy = ["deploy", site.to_str().unwrap(), "--builder", "docker", "--host", "site.test"];
    let served = || page(&address(cluster, "worker-1"), 80, "site.test");
    cluster.ok(&deploy);
    assert_eq!(served().as_deref(), Some("one"));
    assert!(cluster.ok(&deploy).starts_with("No changes."));
    // Only BuildKit has mounts. Its cache must notice that the mounted file has changed.
    let mount =
        "SHELL [\"/busybox\", \"sh\", \"-c\"]\nRUN --mount=target=/source /busybox cp /source/page /www/index.html\n";
    let dockerfile = std::fs::read_to_string(site.join("Dockerfile")).unwrap() + mount;
    std::fs::write(site.join("Dockerfile"), dockerfile).unwrap();
    std::fs::write(site.join("compose.yaml"), "services: {site: {build: {context: ., network: none}}}").unwrap();
    for text in ["two", "six"] {
        std::fs::write(site.join("page"), text).unwrap();
        cluster.ok(&deploy);
        assert_eq!(served().as_deref(), Some(text));
    }

    // Another builder of buildx exits with 0, and leaves the tag of the earlier image in the engine.
    let wrapper =
        "printf '#!/bin/sh\\n[ $1 = build ] || exec %s \"$@\"\\n' $(command -v docker) >docker; chmod +x docker";
    engine.shell(engine.dir.path(), wrapper).unwrap();
    cluster.set_variable("PATH", &format!("{}:{}", engine.dir.path().display(), std::env::var("PATH").unwrap()));
    let errors = crate::group::text(&cluster.run(&deploy).stderr);
    assert!(errors.contains("nothing was changed: cannot build site"), "{errors}");
}
