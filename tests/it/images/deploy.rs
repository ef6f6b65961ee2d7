//! A project is deployed, changed and broken while a client uses it.

use super::run;
use crate::cluster::Cluster;
use crate::group::text;
use crate::workloads::cluster;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const WEB: &str = "web: {build: ., ports: ['80:8080']}";
const STORE: &str = "store: {build: ., volumes: ['data:/data']}";
const CRASH: &str = "{restart: always, command: [/busybox, sh, -c, 'echo no luck; exit 3'], ";

struct Project<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
}

impl Project<'_> {
    /// Returns all output.
    #[track_caller]
    fn deploy(&self, services: &[&str], flags: &[&str], code: i32) -> String {
        std::fs::write(self.dir.join("compose.yaml"), format!("services: {{{}}}", services.join(", "))).unwrap();
        let output = self.cluster.run(&[&["deploy", self.dir.to_str().unwrap(), "-n", "default"], flags].concat());
        let printed = text(&output.stderr) + &text(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{printed}");
        printed
    }

    fn versions(&self) -> Vec<Value> {
        let objects =
            ["deployments", "services", "ingresses"].into_iter().flat_map(|kind| self.cluster.items(kind, ""));
        let images = self.cluster.json(&["image", "list"]);
        objects.map(|object| object["metadata"]["resourceVersion"].clone()).chain([images]).collect()
    }

    fn in_store(&self, script: &str) -> String {
        self.cluster.ok(&["exec", "deployment/store", "--", "/busybox", "sh", "-c", script])
    }

    fn some_runs_change_nothing(&self) {
        let before = self.versions();
        assert!(self.deploy(&[WEB, STORE], &[], 0).ends_with("No changes.\nhttp://shop.test\n"));
        testkit::write_site(&self.dir, "two").unwrap();
        let planned = self.deploy(&[WEB], &["--dry-run"], 0);
        assert!(
            planned.contains("containers[0].image: ") && planned.contains("Delete Deployment default/store"),
            "{planned}"
        );
        let unbuilt = self.deploy(&[WEB, "z: {build: {dockerfile: none}}"], &[], 1);
        assert!(unbuilt.contains("nothing was changed: cannot build z"), "{unbuilt}");
        assert_eq!(self.versions(), before);
    }

    fn a_broken_version_is_explained_and_rolled_back(&self) {
        let broken = [WEB, STORE].map(|service| service.replacen('{', CRASH, 1));
        let printed = self.deploy(&[&broken[0], &broken[1]], &["--timeout", "8"], 1);
        for expected in ["web exited with 3", "  no luck", "is still serving", "was stopped first"] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }
        let undo = printed.lines().find(|line| line.contains("undo deployment/store")).unwrap();
        self.cluster.kubectl(&Vec::from_iter(undo.split_whitespace().skip(1)), "");
        self.cluster.kubectl(&["rollout", "status", "deployment/store", "--timeout=60s"], "");
        assert_eq!(self.in_store("/busybox cat /data/file"), "kept\n");
    }

    fn change(&self) {
        self.in_store("echo kept > /data/file");
        self.some_runs_change_nothing();
        let taken = ["-n", "shop", "create", "ingress", "taken", "--rule=taken.test/*=shop:8080"];
        self.cluster.kubectl(&taken, "");
        let updated = self.deploy(&[WEB, STORE], &[], 0);
        assert!(updated.contains("KiB sent") && !updated.contains("MiB sent"), "{updated}");
        assert!(self.deploy(&[WEB, STORE], &["--host", "taken.test"], 1).contains("taken.test is not served"));
        self.a_broken_version_is_explained_and_rolled_back();
        assert!(self.deploy(&[WEB], &[], 0).contains("Deleted Deployment default/store; its data stays in data"));
        assert_eq!(self.cluster.object("service", "store"), Value::Null);
        self.deploy(&[WEB, STORE], &["--platform", "linux/arm64,linux/amd64"], 0);
        assert_eq!(self.in_store("/busybox cat /data/file"), "kept\n");
    }
}

#[test]
fn updates_and_broken_versions_fail_no_request() {
    let Some(cluster) = &cluster("updates_and_broken_versions_fail_no_request", 1, 2) else { return };
    let dir = tempfile::tempdir().unwrap();
    testkit::builder_environment(dir.path())
        .unwrap()
        .iter()
        .for_each(|(name, value)| cluster.set_variable(name, value));
    let project = Project { cluster, dir: dir.path().join("shop") };
    testkit::write_site(&project.dir, "one").unwrap();
    let curl = |url: &str| run(Command::new("curl").args(["-fsS", "-m", "10", "-H", "Host: shop.test", url]));
    let alone = cluster.ok(&["deploy", project.dir.to_str().unwrap()]);
    assert_eq!(curl(alone.lines().last().unwrap()).unwrap(), "one");

    assert!(project.deploy(&[WEB, STORE], &["--host", "shop.test"], 0).contains("The cluster has no CA"));
    let address = cluster.object("ingress", "shop.test")["status"]["loadBalancer"]["ingress"][0]["ip"].take();
    let mut pages = Vec::new();
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| project.change());
        while !changes.is_finished() {
            pages.push(curl(address.as_str().unwrap()).unwrap());
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    assert_eq!([&pages[0], &pages[pages.len() - 1]], ["one", "two"]);
}
