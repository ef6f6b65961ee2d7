//! A project is deployed, changed and broken while a client uses it.

use super::project::Project;
use super::{reconfigure, run};
use crate::cluster::{Cluster, binary};
use crate::workloads::cluster;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use testkit::eventually;

const WEB: &str = "web: {build: ., ports: ['80:8080']}";
const STORE: &str = "store: {build: ., volumes: ['data:/data']}";
/// It writes to its volume, if it has one.
const CRASH: &str =
    "{restart: always, command: [/busybox, sh, -c, 'true | echo >/data/damage; echo no luck; exit 3'], ";

impl Project<'_> {
    #[track_caller]
    fn deploy(&self, services: &[&str], flags: &str, code: i32) -> String {
        std::fs::write(self.dir.join("compose.yaml"), format!("services: {{{}}}", services.join(", "))).unwrap();
        self.balsa(&format!("deploy -n default {flags}"), code)
    }

    fn add_to_dockerfile(&self, lines: &str) {
        let file = self.dir.join("Dockerfile");
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + lines).unwrap();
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

    fn history(&self) -> Vec<String> {
        let list: Value = self.cluster.json(&["app", "history", "-n", "default"]);
        list["releases"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| format!("{}: {}", one["change"].as_str().unwrap(), one["state"].as_str().unwrap()))
            .collect()
    }

    fn some_runs_change_nothing(&self) {
        let before = self.versions();
        assert!(self.deploy(&[WEB, STORE], "", 0).ends_with("No changes.\nhttp://shop.test\n"));
        testkit::write_site(&self.dir, "two").unwrap();
        let planned = self.deploy(&[WEB], "--dry-run", 0);
        assert!(
            planned.contains("containers[0].image: ") && planned.contains("Delete Deployment default/store"),
            "{planned}"
        );
        let unbuilt = self.deploy(&[WEB, "z: {build: {dockerfile: none}}"], "", 1);
        assert!(unbuilt.contains("nothing was changed: cannot build z"), "{unbuilt}");
        self.cluster.kubectl(&["-n", "shop", "create", "ingress", "taken", "--rule=taken.test/*=shop:8080"], "");
        self.cluster
            .kubectl(&["-n", "shop", "wait", "ingress/taken", "--for=jsonpath={.status.loadBalancer.ingress}"], "");
        assert!(
            self.deploy(&[WEB, STORE], "--host taken.test", 1).contains("taken.test belongs to Ingress shop/taken")
        );
        self.the_rules_of_the_namespace_are_checked();
        assert_eq!(self.versions(), before);
    }

    fn the_rules_of_the_namespace_are_checked(&self) {
        let kubectl = |line: &str| self.cluster.kubectl(&Vec::from_iter(line.split(' ')), "");
        kubectl("label namespace default pod-security.kubernetes.io/enforce=baseline");
        let rejected = self.deploy(&[WEB, &STORE.replacen('{', "{privileged: true, ", 1)], "", 1);
        assert!(rejected.contains("nothing was changed") && rejected.contains("privileged"), "{rejected}");
        // The new pod of `web` starts before the old one stops.
        kubectl("create quota pods --hard pods=2");
        let rejected = self.deploy(&[WEB, STORE], "", 1);
        assert!(rejected.contains("nothing was changed") && rejected.contains("quota"), "{rejected}");
        kubectl("delete quota pods");
        let global = "agent: {build: ., deploy: {mode: global, resources: {reservations: {cpus: '512'}}}}";
        let rejected = self.deploy(&[WEB, STORE, global], "", 1);
        assert!(rejected.contains("nothing was changed") && rejected.contains("would find no node"), "{rejected}");
    }

    fn a_broken_version_is_explained_and_rolled_back(&self) {
        let broken = [WEB, STORE].map(|service| service.replacen('{', CRASH, 1));
        let printed = self.deploy(&[&broken[0], &broken[1]], "--timeout 8", 1);
        for expected in ["web exited with 3", "  no luck", "was rolled back", "apart from store"] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }
        self.balsa("app rollback -n default", 0);

        // The quota has room for the failed release, but not for a record of the partial rollback.
        let limit = format!("--hard=secrets={}", self.cluster.items("secrets", "").len() + 1);
        self.cluster.kubectl(&["create", "quota", "secrets", &limit], "");
        let printed = self.deploy(&[WEB, &broken[1]], "--timeout 3", 1);
        assert!(printed.contains("failed too") && printed.contains("quota"), "{printed}");
        assert_eq!(self.history().last().unwrap(), "deploy: failed");
        self.cluster.kubectl(&["delete", "quota", "secrets"], "");
        self.balsa("app rollback -n default", 0);
        assert_eq!(self.in_store("/busybox cat /data/file"), "kept\n");
    }

    fn change(&self) {
        self.in_store("echo kept > /data/file");
        self.some_runs_change_nothing();
        self.cluster.kubectl(&["set", "env", "deployment/store", "BY_HAND=kept"], "");
        self.deploy(&[WEB, STORE], "--dry-run", 0);
        // One of two commands waits for the other, and then finds nothing to do.
        let printed = std::thread::scope(|scope| {
            [(); 2]
                .map(|()| scope.spawn(|| self.balsa("deploy -n default --verbose", 0)))
                .map(|one| one.join().unwrap())
                .concat()
        });
        assert!(
            printed.contains("KiB sent")
                && !printed.contains("MiB sent")
                && printed.matches("No changes.").count() == 1,
            "{printed}"
        );
        assert_eq!(self.in_store("echo $BY_HAND"), "kept\n");
        self.a_broken_version_is_explained_and_rolled_back();
        assert!(self.deploy(&[WEB], "", 0).contains("store was removed; its data stays in data"));
        assert_eq!(self.cluster.object("service", "store"), Value::Null);
        self.deploy(&[WEB, STORE], "--platform linux/arm64,linux/amd64", 0);
        assert_eq!(self.in_store("/busybox cat /data/file"), "kept\n");
    }
}

fn a_pod_on_a_lost_node_holds_up_no_job(project: &Project) {
    let deploy = |seconds: u32| {
        let job = format!(
            "job: {{image: '{}', command: [sleep, '{seconds}'], init: true, stop_grace_period: 1s}}",
            crate::cluster::IMAGE
        );
        std::fs::write(project.dir.join("compose.yaml"), format!("{{name: lost, services: {{{job}}}}}")).unwrap();
        project.balsa("deploy -n default", 0)
    };
    deploy(9_998);
    let (_, node, _) = project.cluster.running().into_iter().find(|(name, ..)| name.starts_with("job-")).unwrap();
    project.cluster.dev(&["kill", &node]);
    // The Job keeps its pod there for 300 s.
    eventually("the node's taint", || {
        project.cluster.object("node", &node)["spec"]["taints"].to_string().contains("node.kubernetes.io/unreachable")
    });
    assert!(deploy(9_999).contains("job is ready"));
    assert!(project.cluster.running().iter().any(|(name, other, _)| name.starts_with("job-") && *other != node));
}

#[test]
fn updates_and_broken_versions_fail_no_request() {
    let Some(cluster) = &cluster("updates_and_broken_versions_fail_no_request", 1, 2) else { return };
    let dir = tempfile::tempdir().unwrap();
    let project = Project::new(cluster, dir.path());
    let alone = project.balsa("deploy", 0);
    assert_eq!(run(Command::new("curl").args(["-fsS", "-m", "10", alone.lines().last().unwrap()])).unwrap(), "one");

    assert!(project.deploy(&[WEB, STORE], "--host shop.test", 0).contains("The cluster has no CA"));
    let mut pages = Vec::new();
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| project.change());
        while !changes.is_finished() {
            pages.push(project.page().unwrap());
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    assert_eq!([&pages[0], &pages[pages.len() - 1]], ["one", "two"]);
    a_pod_on_a_lost_node_holds_up_no_job(&project);
}

fn the_dockerfile_means_what_it_does_to_docker(project: &Project) {
    project.add_to_dockerfile("SHELL [\"/busybox\", \"sh\", \"-o\", \"pipefail\", \"-c\"]\nARG START\n");
    project.add_to_dockerfile("RUN --mount=type=bind,source=page,target=/page /busybox cat /page | /busybox sed s/^/$START/ >/www/index.html\n");
    for text in ["two", "six"] {
        std::fs::write(project.dir.join("page"), text).unwrap();
        project.deploy(&[WEB], "--host shop.test --build-arg START=page-", 0);
        assert_eq!(project.page(), Some(format!("page-{text}")));
    }
    another_builder_can_have_the_name_docker(project);
    for (line, expected) in [
        (
            "SHELL [\"/busybox\", \"sh\", \"-o\", \"pipefail\", \"-c\"]\nRUN /busybox false | /busybox true\n",
            "cannot build web",
        ),
        ("HEALTHCHECK --interval=1s CMD [\"/busybox\", \"false\"]\n", "release 2 runs again"),
    ] {
        testkit::write_site(&project.dir, "broken").unwrap();
        project.add_to_dockerfile(line);
        let printed = project.deploy(&[WEB], "--timeout 3", 1);
        assert!(printed.contains(expected) && project.page().unwrap() == "page-six", "{printed}");
    }
}

/// buildah stands in for podman, whose `build` has the same flags and the same cache.
fn another_builder_can_have_the_name_docker(project: &Project) {
    let bin = tempfile::tempdir().unwrap();
    let script = format!(
        r#"printf '#!/bin/sh\nexec buildah "$@"\n' >{bin}/docker; chmod +x {bin}/docker
        PATH={bin}:$PATH "$0" deploy -n default --builder docker --dry-run --build-arg START=page-"#,
        bin = bin.path().display()
    );
    for (text, is_changed) in [("ten", true), ("six", false)] {
        std::fs::write(project.dir.join("page"), text).unwrap();
        let mut command = std::process::Command::new("sh");
        command.args(["-ec", &script]).arg(&project.program).current_dir(&project.dir);
        let printed =
            testkit::output(command.env("KUBECONFIG", &project.kubeconfig).envs(project.builder.clone()), "").unwrap();
        assert_eq!(printed.contains("containers[0].image: "), is_changed, "{printed}");
    }
}

fn one_command_frees_a_full_share(project: &Project) {
    let deploy = |code| {
        testkit::write_site(&project.dir, "large").unwrap();
        project.add_to_dockerfile("COPY assets /\n");
        run(Command::new("sh").args(["-c", "head -c 4M /dev/urandom >assets"]).current_dir(&project.dir)).unwrap();
        project.deploy(&[WEB], "", code)
    };
    (0..2).for_each(|_| _ = deploy(0));
    let printed = deploy(1);
    assert!(printed.contains("the releases 4, 2, 1") && printed.contains("balsa app prune --keep 1"), "{printed}");
    project.balsa("app prune -n default --keep 1", 0);
    deploy(0);
    assert_eq!(project.history(), ["deploy: superseded", "deploy: current"]);
}

/// The user has the role `edit` in the namespace of the kubeconfig's context, and no other right.
fn a_tenant_deploys_to_its_own_namespace(cluster: &Cluster, dir: &Path) {
    let kubectl = |line: &str| cluster.kubectl(&Vec::from_iter(line.split(' ')), "");
    kubectl("create namespace team");
    kubectl("-n team create serviceaccount ci");
    kubectl("-n team create rolebinding ci --clusterrole edit --serviceaccount team:ci");
    let mut settings: Value = kubectl("config view --minify --flatten -o json").parse().unwrap();
    settings["users"][0]["user"] = serde_json::json!({"token": kubectl("-n team create token ci").trim()});
    settings["contexts"][0]["context"]["namespace"] = "team".into();
    let project = Project { kubeconfig: dir.join("tenant"), ..Project::new(cluster, dir) };
    std::fs::write(&project.kubeconfig, settings.to_string()).unwrap();
    let denied = project.deploy(&["web: {build: ., ports: ['8081:8080']}"], "", 1);
    assert!(denied.contains("namespace default") && !denied.contains("Building"), "{denied}");
    for page in ["one", "two"] {
        testkit::write_site(&project.dir, page).unwrap();
        let printed = project.balsa("deploy --verbose --host team.test=web", 0);
        // The port is both routed and published, so the pod has it twice.
        assert!(printed.contains("Deployment team/web") && !printed.contains("duplicate"), "{printed}");
    }
    assert!(project.balsa("app ps", 0).contains("http://team.test"));
    let quoted = project.balsa("deploy --env PORT=hunter2", 0);
    std::fs::write(project.dir.join("compose.yaml"), "services: {web: {build: ., ports: ['${PORT}']}}").unwrap();
    assert!(!(quoted + &project.balsa("deploy", 1)).contains("hunter2"));
}

/// The migration needs a variable, and its image has `sleep`.
fn a_variable_completes_a_failed_deploy(project: &Project) {
    let stock = format!("image: '{}', init: true", crate::cluster::IMAGE);
    let migrate = format!("migrate: {{{stock}, command: [sh, -c, 'test -n \"$$URL\"']}}");
    let web = format!(
        "web: {{{stock}, command: [sleep, '9999'], restart: always, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
    );
    std::fs::write(project.dir.join("compose.yaml"), format!("services: {{{migrate}, {web}}}")).unwrap();
    project.balsa("deploy", 1);
    assert!(project.balsa("app env set migrate:URL=1", 0).contains("migrate has completed"));
    assert_eq!(project.balsa("app run web seq 100000", 0).lines().count(), 100_000);
}

#[test]
fn builds_are_current_and_old_releases_make_room() {
    let Some(cluster) = &cluster("builds_are_current_and_old_releases_make_room", 1, 1) else { return };
    reconfigure(cluster, "master-1", |settings| settings["limits"]["registryNamespaceSize"] = "12Mi".into());
    let dir = tempfile::tempdir().unwrap();
    let project = Project::new(cluster, dir.path());
    the_dockerfile_means_what_it_does_to_docker(&project);
    one_command_frees_a_full_share(&project);
    assert!(project.balsa("app run -n default web /busybox echo no-sleep", 0).ends_with("no-sleep\n"));
    a_variable_completes_a_failed_deploy(&project);
    a_tenant_deploys_to_its_own_namespace(cluster, dir.path());
}

/// Balsa 0.5 recorded no releases. The scenarios of the crate `deploy` cover the other differences of its objects.
fn a_project_without_releases_becomes_the_first_release(project: &Project, stock: &str) {
    for secret in project.cluster.items("secrets", "") {
        if secret["type"] == "balsa.dev/release.v1" {
            project.cluster.kubectl(&["delete", "secret", secret["metadata"]["name"].as_str().unwrap()], "");
        }
    }
    assert!(project.balsa("app down -n default", 1).contains("db can have data"));
    project.deploy(&[&WEB.replacen('{', CRASH, 1), stock], "--timeout 3", 1);
    assert_eq!(project.history(), ["found running: current", "deploy: rolled back"]);
    assert_eq!(project.page().unwrap(), "one");
    testkit::write_site(&project.dir, "three").unwrap();
    project.deploy(&[WEB, STORE, stock], "", 0);
    assert_eq!(project.page().unwrap(), "three");
}

/// `store` publishes no port.
fn isolation_cuts_no_connection_unasked(project: &Project, services: &[&str]) {
    let kubectl = |line: &str| project.cluster.words(line);
    kubectl("create namespace other").unwrap();
    let script = "sleep 9999 | nc store.default 8080; sleep 9999";
    let run = ["-n", "other", "run", "client", "--image", crate::cluster::IMAGE, "--", "sh", "-c", script];
    eventually("the account", || project.cluster.try_kubectl(&run, ""));
    let request = || kubectl("-n other exec client -- timeout 2 wget -qO- http://store.default:8080");
    eventually("the client", request);
    let refused = project.deploy(services, "", 1);
    assert!(refused.contains("other/client") && refused.contains("--isolate"), "{refused}");
    project.deploy(services, "--isolate", 0);
    assert!(request().is_err());
    kubectl("-n other delete pod client --now").unwrap();
}

#[test]
fn a_project_keeps_its_data_and_releases_through_an_upgrade() {
    let Some(old) = crate::upgrade::older_binary("a_project_keeps_its_data_and_releases_through_an_upgrade") else {
        return;
    };
    let cluster = &Cluster::up_by(&old, &["--masters", "1", "--workers", "1"]);
    let dir = tempfile::tempdir().unwrap();
    let mut project = Project { program: old, ..Project::new(cluster, dir.path()) };
    let stock =
        format!("db: {{image: '{}', command: [sleep, '9999'], init: true, restart: always}}", crate::cluster::IMAGE);
    project.deploy(&[WEB, STORE, &stock], "--host shop.test", 0);
    project.in_store("echo kept > /data/file");
    let stock_pods = || Vec::from_iter(cluster.running().into_iter().filter(|(name, ..)| name.starts_with("db-")));
    let before = stock_pods();
    assert_eq!(before.len(), 1);

    crate::upgrade::by_hand(cluster, &["master-1", "worker-1"]);
    project.program = binary();
    assert_eq!(project.history(), ["deploy: current"]);
    testkit::write_site(&project.dir, "two").unwrap();
    isolation_cuts_no_connection_unasked(&project, &[WEB, STORE, &stock]);
    assert_eq!(project.page().unwrap(), "two");
    project.balsa("app rollback -n default", 0);
    assert_eq!(project.history(), ["deploy: superseded", "deploy: superseded", "rollback to 1: current"]);
    assert_eq!(project.page().unwrap(), "one");

    a_project_without_releases_becomes_the_first_release(&project, &stock);
    assert_eq!(project.in_store("/busybox cat /data/file"), "kept\n");
    assert_eq!(stock_pods(), before);
}
