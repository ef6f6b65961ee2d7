//! Searches across nodes and rotated files, `kubectl attach` and `kubectl debug`.

use crate::cluster::{Cluster, IMAGE};
use crate::workloads::template;
use serde_json::Value;
use testkit::{assert_contains, eventually};

/// 12,000 lines of 1 KB are more than one log file holds.
const N_LINES: usize = 12_000;

pub(super) fn a_search_returns_every_line_across_a_rotation(cluster: &Cluster) {
    let script = format!(
        "for part in $(seq 0 11); do seq $((part * 1000 + 1)) $((part * 1000 + 1000)) | sed 's/$/ {}/'; usleep 300000; done; echo end; exec sleep 9999",
        "x".repeat(1_000)
    );
    for i in 1..=3 {
        let mut pod = template("talker", &script);
        pod["spec"]["nodeName"] = format!("worker-{i}").into();
        cluster.put("Pod", &format!("talker-{i}"), pod);
    }
    let search =
        |pattern: &str| cluster.ok(&["logs", "-l", "app=talker", "--grep", pattern, "--since", "10m", "--timestamps"]);
    eventually("the last lines", || assert_eq!(search("^end$").lines().count(), 3));
    let rotated = || {
        std::process::Command::new("sh")
            .args(["-c", r#"ls "$0"/*/*/logs/*/*/0.log.*"#])
            .arg(cluster.dir.join("nodes"))
            .output()
    };
    eventually("the rotation", || String::from_utf8(rotated().unwrap().stdout).unwrap().lines().count() >= 3);
    assert_eq!(cluster.kubectl(&["logs", "talker-1"], "").lines().count(), N_LINES + 1);
    cluster.kubectl(&["delete", "pod", "talker-3"], "");

    let found = search("^[0-9]*7 x");
    let lines: Vec<Vec<&str>> = found.lines().map(|line| line.split(' ').collect()).collect();
    assert!(lines.is_sorted_by_key(|words| words[0]), "the lines are in time order");
    for i in 1..=3 {
        let numbers = lines
            .iter()
            .filter(|words| words[1] == format!("[talker-{i}/c]"))
            .map(|words| words[2].parse::<usize>().unwrap());
        assert_eq!(numbers.collect::<Vec<_>>(), (7..N_LINES).step_by(10).collect::<Vec<_>>(), "talker-{i}");
    }
    cluster.ok(&["delete", "pod/talker-1", "pod/talker-2"]);
}

pub(super) fn a_new_namespace_lacks_the_logs_of_its_predecessor(cluster: &Cluster) {
    let search = |scope: &[&str]| cluster.ok(&[&["logs", "--grep", "^said by the"], scope].concat());
    let start = |name: &str| {
        cluster.kubectl(&["create", "namespace", "reused"], "");
        let mut pod = template(name, &format!("echo said by the {name} tenant; exec sleep 9999"));
        pod["metadata"]["namespace"] = "reused".into();
        cluster.put("Pod", name, pod);
        eventually("the tenant's line", || assert_contains(&search(&["-n", "reused"]), name));
    };
    start("first");
    // Creation times are in whole seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    cluster.kubectl(&["delete", "namespace", "reused"], "");
    start("second");
    assert_eq!(search(&["-n", "reused"]), "[second/c] said by the second tenant\n");
    assert!(search(&["-A"]).contains("[reused/first/c] said by the first tenant"));
    cluster.kubectl(&["delete", "namespace", "reused"], "");
}

pub(super) fn containers_can_be_attached_and_debugged(cluster: &Cluster) {
    let image = format!("--image={IMAGE}");
    let said =
        cluster.kubectl(&["run", "once", "-i", "--rm", "--restart=Never", &image, "--", "tr", "a-z", "A-Z"], "hello\n");
    assert!(said.contains("HELLO"), "{said}");

    cluster.put("Pod", "patient", template("patient", "exec sleep 4321"));
    cluster.ready("patient", &Value::Null);
    cluster.kubectl(
        &["debug", "patient", "-i", "--profile=general", "--target=c", "-c", "doctor", &image, "--", "sh"],
        "ps\nexit\n",
    );
    eventually("the list of processes", || {
        assert_contains(&cluster.ok(&["logs", "patient", "-c", "doctor"]), "sleep 4321")
    });
    let pod = eventually("the debugger to exit", || {
        cluster.object_if("pod", "patient", |pod| {
            pod["status"]["ephemeralContainerStatuses"][0]["state"]["terminated"]["exitCode"] == 0
        })
    });
    assert_eq!(pod["status"]["phase"], "Running");
}
