//! A project with uploads, a task, environments and a CI job.

use super::project::Project;
use super::{address, page};
use crate::cluster::Cluster;
use crate::workloads::cluster;
use std::time::{Duration, Instant};

const FILE: &str = r#"
services:
  web: {build: ., restart: always, expose: [8080], volumes: ["uploads:/uploads"]}
  my_db: {build: ., restart: always, volumes: ["rows:/rows"]}
  report: {build: ., command: [/busybox, cat, /www/index.html], x-balsa-schedule: "0 0 29 2 *"}
volumes: {uploads: {x-balsa-shared: true}, rows: {}}
x-balsa-environments:
  production: {hosts: [shop.test=web], protected: true}
  review-app: {}
  review: {preview: true, hosts: ["{preview}.test=web"]}
"#;
const PRODUCTION: &str = "--environment production";

impl Project<'_> {
    fn write(&self, file: &str, page: &str) {
        std::fs::write(self.dir.join("compose.yaml"), file).unwrap();
        testkit::write_site(&self.dir, page).unwrap();
    }

    #[track_caller]
    fn in_production(&self, command: &str, rest: &str, code: i32, expected: &str) {
        self.prints(&format!("{command} {PRODUCTION} {rest}"), code, expected);
    }

    fn releases_of_a_shared_volume(&self) {
        self.write(FILE, "two");
        self.in_production("deploy", "--env KEY=second-key", 0, "Release 2 is complete.");
        self.write(&FILE.replace("restart: always,", "restart: always, command: [/busybox, 'false'],"), "broken");
        // `my_db` has left its volume as it was.
        self.in_production("deploy", "--timeout 5", 1, "release 2 runs again");
        self.write(FILE, "two");
        self.in_production("app scale", "web=2", 0, "web has 2 replicas");
        self.in_production("app scale", "my_db=2", 1, "x-balsa-shared");
    }

    fn a_release_outlives_its_node(&self) {
        let node =
            self.cluster.words("-n shop get pods -l app.kubernetes.io/name=web -o jsonpath={..nodeName}").unwrap();
        let other = if node.contains("worker-1") { "worker-2" } else { "worker-1" };
        self.balsa(&format!("volume move shop/uploads --to {other}"), 0);
        self.in_production("app rollback", "1", 1, "old value of KEY");
        self.in_production("app rollback", "1 --keep-env --yes", 0, "is complete");
        self.in_production("app env get", "KEY", 0, "second-key");
        self.in_production("app exec", "web -- /busybox wget -qO- http://my_db:8080", 0, "one");
        self.in_production("app run", "report", 0, "one");
        let annotations = self.cluster.words("-n shop get jobs -o jsonpath={.items[*].metadata.annotations}").unwrap();
        assert!(annotations.contains("cronjob-scheduled-timestamp"), "{annotations}");
        self.in_production("app ps", "", 0, "-02-29T00:00:00Z");
        self.in_production("app logs", "report", 0, "one");
    }

    fn a_release_passes_an_active_run(&self) {
        let task = "  slow: {build: ., command: [/busybox, sleep, '998'], init: true, volumes: [/own], x-balsa-schedule: '0 0 29 2 *'}";
        let file = FILE.replace("services:", &format!("services:\n{task}"));
        self.write(&file, "two");
        self.in_production("deploy", "slow", 0, "slow is scheduled");
        self.cluster.words("-n shop create job active --from cronjob/slow").unwrap();
        self.cluster.words("-n shop wait job/active --for=jsonpath={.status.ready}=1 --timeout 60s").unwrap();
        self.write(&file.replace("998", "999"), "two");
        self.in_production("deploy", "slow", 0, "slow is scheduled");
        self.write(FILE, "two");
    }

    fn a_reader_sees_no_value(&self) {
        let has_key = "[/busybox, grep, -q, 'KEY=${KEY}', /proc/self/environ]";
        let check = has_key.replace('[', "[CMD, ");
        let keys = format!("healthcheck: {{test: {check}}}, post_start: [{{command: {has_key}}}], labels: {{a: $KEY}}");
        self.write(&FILE.replace("expose:", &format!("{keys}, expose:")), "two");
        self.in_production("deploy", "web", 0, "labels: a has the value of a variable");
        assert!(!self.cluster.words("-n shop get all,events -o json").unwrap().contains("second-key"));
        self.write(FILE, "two");
        self.balsa("kubeconfig --role reader --name reader --out ../reader", 0);
        for command in ["ps", "logs", "history"] {
            assert!(!self.balsa(&format!("app {command} {PRODUCTION} --kubeconfig ../reader"), 0).contains("-key"));
        }
        assert!(!self.balsa(&format!("app env get KEY {PRODUCTION} --kubeconfig ../reader"), 1).contains("-key"));
    }

    fn a_credential_deploys_only_its_previews(&self) {
        self.balsa("app credential create ci --environment review --out ../ci", 0);
        let preview = "--kubeconfig ../ci --environment review/pr-1";
        for command in ["deploy --dry-run", "app down"] {
            self.prints(&format!("{command} {preview}"), 1, "the preview pr-1 does not exist");
        }
        self.prints(&format!("deploy {preview}"), 0, "http://pr-1.test");
        assert_eq!(page(&address(self.cluster, "worker-1"), 80, "pr-1.test").unwrap(), "two");
        self.prints("deploy --environment review/app", 1, "is the namespace of review-app");
        self.prints("app list", 0, "review/pr-1");
        self.balsa(&format!("app exec {preview} web -- /busybox wget -qO- http://my-db:8080"), 0);
        let script = "/busybox timeout 2 /busybox wget -qO- http://my-db.shop:8080";
        self.balsa(&format!("app exec {preview} web -- {script}"), 143);
        self.in_production("deploy", "--kubeconfig ../ci", 1, "shop");
        self.write(&FILE.replace("restart: always,", "restart: always, privileged: true,"), "two");
        self.prints(&format!("deploy {preview}"), 1, "privileged");
        let label = "label namespace shop-review-pr-1 pod-security.kubernetes.io/enforce- --kubeconfig";
        assert!(
            self.cluster
                .words(&format!("{label} {}", self.dir.join("../ci").display()))
                .unwrap_err()
                .contains("orbidden")
        );
        self.prints(&format!("app down {preview} --volumes --yes"), 0, "Deleted the preview pr-1");
        self.balsa("app credential revoke ci", 0);
        self.balsa(&format!("deploy {preview}"), 1);
    }
}

#[test]
fn a_project_has_uploads_a_task_and_environments() {
    let Some(cluster) = &cluster("a_project_has_uploads_a_task_and_environments", 1, 2) else { return };
    let dir = tempfile::tempdir().unwrap();
    let project = Project::new(cluster, dir.path());
    project.write(FILE, "one");
    project.prints("deploy", 1, "pass --environment");
    project.in_production("deploy", "--env KEY=first-key", 0, "report is scheduled");
    std::thread::scope(|scope| {
        let releases = scope.spawn(|| project.releases_of_a_shared_volume());
        while !releases.is_finished() {
            assert_ne!(project.page().unwrap(), "broken");
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    project.a_release_outlives_its_node();
    project.a_release_passes_an_active_run();
    project.a_reader_sees_no_value();
    project.a_credential_deploys_only_its_previews();
    project.in_production("app down", "", 1, "production is protected");
}

#[test]
fn a_deploy_leaves_a_paused_master() {
    if !testkit::wanted("a_deploy_leaves_a_paused_master") {
        return;
    }
    let cluster = &Cluster::up_with(&["--masters", "3", "--workers", "1"]);
    let dir = tempfile::tempdir().unwrap();
    let project = Project::new(cluster, dir.path());
    // Commands try this master first.
    cluster.dev(&["pause", "master-1"]);
    let started = Instant::now();
    project.prints("deploy", 0, "Release 1 is complete.");
    // One request that waited for the paused master would take this long.
    assert!(started.elapsed() < Duration::from_secs(60), "{:?}", started.elapsed());
}
