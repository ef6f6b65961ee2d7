//! Pods and streams in conditions that real applications and slow clients produce, on one cluster.

use crate::cluster::{Cluster, IMAGE, binary, wanted};
use serde_json::{Value, json};
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;
use testkit::{assert_contains, eventually};

fn apply(cluster: &Cluster, kind: &str, name: &str, mut object: Value) {
    (object["apiVersion"], object["kind"], object["metadata"]) = ("v1".into(), kind.into(), json!({"name": name}));
    assert!(cluster.apply(&object.to_string()), "{object}");
}

fn pod(cluster: &Cluster, name: &str, mut spec: Value, mut container: Value) {
    (container["name"], container["image"]) = ("c".into(), IMAGE.into());
    container["command"] = json!(["sh", "-c", "mkdir -p /tmp; touch /tmp/once; sleep 100000 & wait"]);
    (spec["containers"], spec["terminationGracePeriodSeconds"]) = (json!([container]), 0.into());
    apply(cluster, "Pod", name, json!({"spec": spec}));
}

fn status(cluster: &Cluster, name: &str) -> Value {
    cluster.json(&["get", "pod", name])["status"].take()
}

fn wait_for(cluster: &Cluster, name: &str, field: &str) {
    eventually(name, || assert_eq!(status(cluster, name)["containerStatuses"][0][field], true));
}

fn shell(cluster: &Cluster, name: &str, script: &str) -> String {
    cluster.ok(&["exec", name, "--", "sh", "-c", script])
}

fn nested_volumes_are_mounted_and_updated(cluster: &Cluster) {
    let write = |value: &str| {
        apply(cluster, "ConfigMap", "outer", json!({"data": {"a": value}}));
        apply(cluster, "Secret", "inner", json!({"stringData": {"b": value}}));
    };
    write("1");
    let volumes = json!([{"name": "outer", "configMap": {"name": "outer"}}, {"name": "inner", "secret": {"secretName": "inner"}}]);
    let mounts = json!([
        {"name": "inner", "mountPath": "/conf/deep/private"}, {"name": "outer", "mountPath": "/conf"},
        {"name": "inner", "mountPath": "/conf/file", "subPath": "b"},
    ]);
    pod(cluster, "nested", json!({"volumes": volumes}), json!({"volumeMounts": mounts}));
    wait_for(cluster, "nested", "ready");
    let read = || shell(cluster, "nested", "cat /conf/a /conf/deep/private/b /conf/file");
    assert_eq!(read(), "111");
    write("2");
    eventually("the update of both volumes", || assert_eq!(read(), "221"));
}

fn a_secret_that_is_not_text_is_not_altered(cluster: &Cluster) {
    apply(cluster, "Secret", "raw", json!({"data": {"KEY": "Yf/+Yg=="}}));
    pod(cluster, "raw", json!({}), json!({"envFrom": [{"secretRef": {"name": "raw"}}]}));
    eventually("the event and the reason", || {
        assert_contains(&cluster.ok(&["get", "events"]), "KEY is not UTF-8");
        let state = &status(cluster, "raw")["containerStatuses"][0]["state"];
        assert_eq!(state["waiting"]["reason"], "CreateContainerConfigError");
    });
}

fn a_group_needs_no_user_and_the_kernel_is_protected(cluster: &Cluster) {
    pod(cluster, "group", json!({"securityContext": {"runAsGroup": 3000}}), json!({}));
    wait_for(cluster, "group", "ready");
    assert_eq!(shell(cluster, "group", "id -u; id -g"), "0\n3000\n");
    let mounts = shell(cluster, "group", "cat /proc/mounts");
    let is_read_only = mounts.contains(" /proc/sysrq-trigger proc ro,");
    assert_eq!(is_read_only, std::path::Path::new("/proc/sysrq-trigger").exists(), "{mounts}");
}

fn a_probe_that_times_out_leaves_no_children(cluster: &Cluster) {
    let probe = json!({"exec": {"command": ["sh", "-c", "echo >> /tmp/probes; sleep 777; true"]}, "periodSeconds": 1});
    pod(cluster, "slow", json!({}), json!({"readinessProbe": probe}));
    wait_for(cluster, "slow", "started");
    eventually("four probes", || shell(cluster, "slow", "cat /tmp/probes; true").len() >= 4);
    let processes = shell(cluster, "slow", "ps -o args");
    assert!(processes.lines().filter(|line| *line == "sleep 777").count() <= 1, "{processes}");
}

fn exec_and_logs_work_during_hooks_and_between_restarts(cluster: &Cluster) {
    let hook =
        |file: &str| json!({"exec": {"command": ["sh", "-c", format!("until [ -e /{file} ]; do sleep 0.1; done")]}});
    let container = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", "echo up; exec sleep 1000"],
        "lifecycle": {"postStart": hook("started"), "preStop": hook("stopped")}});
    apply(cluster, "Pod", "hooks", json!({"spec": {"containers": [container]}}));
    let touch = |file: &str| cluster.run(&["exec", "hooks", "--", "touch", file]).status.success();
    eventually("exec during postStart", || touch("/started"));
    wait_for(cluster, "hooks", "ready");
    cluster.ok(&["delete", "pod", "hooks"]);
    assert_eq!(cluster.ok(&["logs", "hooks"]), "up\n");
    assert!(touch("/stopped"));

    let crash = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", "echo >> /n/runs; wc -l < /n/runs; false"],
        "volumeMounts": [{"name": "n", "mountPath": "/n"}]});
    apply(cluster, "Pod", "crash", json!({"spec": {"containers": [crash], "volumes": [{"name": "n"}]}}));
    let is_backed_off =
        || status(cluster, "crash")["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff";
    let (previous, current) = eventually("the logs of one back-off", || {
        let restarts = || status(cluster, "crash")["containerStatuses"][0]["restartCount"].take();
        let before = restarts();
        assert!(is_backed_off());
        let logs = (cluster.ok(&["logs", "crash", "--previous"]), cluster.ok(&["logs", "crash"]));
        (is_backed_off() && restarts() == before).then_some(logs)
    });
    assert_eq!(previous, current);
}

fn the_node_reports_its_images(cluster: &Cluster) {
    eventually("the image", || {
        assert_contains(&cluster.json(&["get", "node", "worker-1"])["status"]["images"].to_string(), IMAGE)
    });
}

/// The output is larger than all buffers together, and the reader is slower than they drain in two seconds.
fn a_slow_reader_gets_all_output(cluster: &Cluster) {
    const BYTES: usize = 8_000_000;
    let mut command = Command::new(binary());
    command.args(["exec", "group", "--dir"]).arg(&cluster.dir).args([
        "--",
        "head",
        "-c",
        &BYTES.to_string(),
        "/dev/zero",
    ]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let (mut stdout, mut total) = (child.stdout.take().unwrap(), 0);
    while let n @ 1.. = (&mut stdout).take(2_000_000).read_to_end(&mut Vec::new()).unwrap() {
        total += n;
        std::thread::sleep(Duration::from_millis(2_500));
    }
    assert_eq!((child.wait().unwrap().success(), total), (true, BYTES));
    assert_eq!(shell(cluster, "group", "sleep 1000 & echo left"), "left\n");
}

fn a_restart_of_the_worker_changes_nothing(cluster: &Cluster) {
    let probe = |command: Value| json!({"exec": {"command": command}, "periodSeconds": 1, "timeoutSeconds": 10});
    let probes = json!({"startupProbe": probe(json!(["rm", "/tmp/once"])), "readinessProbe": probe(json!(["sh", "-c", "echo >> /tmp/probes"]))});
    pod(cluster, "steady", json!({}), probes);
    wait_for(cluster, "steady", "ready");
    let (before, n_probes) = (status(cluster, "steady"), shell(cluster, "steady", "cat /tmp/probes").len());
    cluster.dev(&["kill", "worker-1"]);
    cluster.dev(&["start", "worker-1"]);
    eventually("five more probes", || {
        cluster.run(&["exec", "steady", "--", "cat", "/tmp/probes"]).stdout.len() >= n_probes + 5
    });
    assert_eq!(status(cluster, "steady")["containerStatuses"], before["containerStatuses"]);
}

#[test]
fn pods_and_streams_withstand_ordinary_trouble_exclusive() {
    const NAME: &str = "pods_and_streams_withstand_ordinary_trouble_exclusive";
    if !wanted(NAME) {
        return;
    }
    let cluster = Cluster::up_with(&["--masters", "1", "--workers", "1"]);
    if cluster.runtime() != "containerd" {
        return testkit::skip(NAME, "needs root and containerd");
    }
    nested_volumes_are_mounted_and_updated(&cluster);
    a_secret_that_is_not_text_is_not_altered(&cluster);
    a_group_needs_no_user_and_the_kernel_is_protected(&cluster);
    a_probe_that_times_out_leaves_no_children(&cluster);
    exec_and_logs_work_during_hooks_and_between_restarts(&cluster);
    the_node_reports_its_images(&cluster);
    a_slow_reader_gets_all_output(&cluster);
    a_restart_of_the_worker_changes_nothing(&cluster);
    let all = cluster.ok(&["get", "all"]);
    assert!(all.contains("pod/steady") && all.contains("service/kubernetes"), "{all}");
    cluster.dev(&["down"]);
    cluster.left_nothing();
}
