//! Runtime classes, and the fields that depend on the container runtime.

use super::{condition, pod};
use crate::cluster::{Cluster, IMAGE};
use serde_json::{Value, json};
use testkit::eventually;

fn wait_for_verdict(cluster: &Cluster, name: &str, expected: &str) {
    eventually(expected, || {
        cluster.object_if("pod", name, |pod| condition(pod, "PodScheduled")["message"].to_string().contains(expected))
    });
}

pub(super) fn a_pod_waits_for_a_node_with_its_handler(cluster: &Cluster) {
    let with_class = |class: &str| {
        let mut pod = pod("sleep 9999", &json!({}));
        pod["spec"]["runtimeClassName"] = class.into();
        pod
    };
    cluster.put("RuntimeClass", "plain", json!({"handler": "runc", "overhead": {"podFixed": {"cpu": "10m"}}}));
    cluster.put("RuntimeClass", "absent", json!({"handler": "no-such-handler"}));
    assert_eq!(cluster.start_pod("plain", with_class("plain"))["spec"]["overhead"]["cpu"], "10m");
    cluster.put("Pod", "unplaced", with_class("absent"));
    wait_for_verdict(cluster, "unplaced", "didn't support the runtime handler");
    let mut bound = with_class("absent");
    bound["spec"]["nodeName"] = "worker-1".into();
    cluster.put("Pod", "bound", bound);
    cluster.eventually_prints("describe pod bound", "node worker-1 does not support the runtime handler");
    assert!(cluster.object("pod", "bound")["status"]["startTime"].is_null());
    cluster.words("delete pod plain unplaced bound").unwrap();
}

pub(super) fn a_container_gets_its_stop_signal(cluster: &Cluster) {
    let script = "trap 'exit 7' USR1; trap 'exit 8' TERM; touch /tmp/trapped; while :; do sleep 0.1; done";
    let probe =
        json!({"exec": {"command": ["test", "!", "-e", "/tmp/trapped"]}, "periodSeconds": 1, "failureThreshold": 1});
    let mut signalled = pod(script, &json!({"lifecycle": {"stopSignal": "SIGUSR1"}, "livenessProbe": probe}));
    let spec =
        json!({"spec": {"os": {"name": "linux"}, "restartPolicy": "Never", "terminationGracePeriodSeconds": 30}});
    objects::patch::merge_patch(&mut signalled, &spec).unwrap();
    cluster.put("Pod", "signalled", signalled);
    let ended = eventually("the pod to exit", || {
        cluster.object_if("pod", "signalled", |pod| pod["status"]["phase"] == "Failed")
    });
    assert_eq!(ended["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"], 7);
}

/// Which of the two happens depends on the version of containerd.
pub(super) fn newer_features_work_or_keep_the_pod_pending(cluster: &Cluster) {
    let mounted = |mount: Value| json!({"volumeMounts": [mount]});
    let cases = [
        (
            "user-namespaces",
            json!({"hostUsers": false, "volumes": [{"name": "v", "emptyDir": {}}]}),
            json!({"securityContext": {"procMount": "Unmasked"}, "volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
            "touch /v/a; echo $(awk '{print $1, ($2 > 0), $3}' /proc/self/uid_map) $(stat -c %u /v/a) $(grep -c ' /proc/' /proc/mounts)",
            "0 1 65536 0 0",
        ),
        (
            "image-volumes",
            json!({"volumes": [{"name": "v", "image": {"reference": IMAGE}}]}),
            mounted(json!({"name": "v", "mountPath": "/v"})),
            "ls /v/bin/busybox; touch /v/a 2>/dev/null || echo read-only",
            "/v/bin/busybox\nread-only",
        ),
        (
            "image-sub-paths",
            json!({"volumes": [{"name": "v", "image": {"reference": IMAGE}}]}),
            mounted(json!({"name": "v", "mountPath": "/v", "subPath": "bin"})),
            "ls /v/busybox",
            "/v/busybox",
        ),
        (
            "recursive-read-only",
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/dev"}}]}),
            mounted(json!({"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "Enabled"})),
            "grep ' /v/pts ' /proc/mounts | head -1 | cut -d' ' -f4 | cut -c1-2",
            "ro",
        ),
        (
            "strict-groups",
            json!({"securityContext": {"runAsUser": 5, "runAsGroup": 6, "supplementalGroups": [7], "supplementalGroupsPolicy": "Strict"}}),
            json!({}),
            "id -G",
            "6 7",
        ),
    ];
    let node = cluster.object("node", "worker-1");
    for (capability, spec, container, script, expected) in cases {
        let mut featured = pod("sleep 9999", &container);
        objects::patch::merge_patch(&mut featured["spec"], &spec).unwrap();
        if objects::kinds::node::has_capability(&node, capability) {
            cluster.start_pod(capability, featured);
            assert_eq!(cluster.shell(capability, script), expected, "{capability}");
        } else {
            cluster.put("Pod", capability, featured);
            wait_for_verdict(cluster, capability, "(needs containerd 2.");
        }
        cluster.ok(&["delete", "pod", capability]);
    }
}

/// The init container counts its runs in an env file, and the container exits with 88 after the first.
pub(super) fn a_rule_restarts_all_containers_with_new_variables(cluster: &Cluster) {
    let variable = json!({"name": "RUN", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "N"}}});
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [88]}});
    let container = json!({"env": [variable], "restartPolicy": "Never", "restartPolicyRules": [rule]});
    let mut counting = pod("echo run $RUN; [ $RUN = 2 ] || exit 88", &container);
    let count = "echo >>/v/runs; echo \"N='$(wc -l </v/runs)'\" >/v/env";
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let init = json!({"name": "count", "image": IMAGE, "command": ["sh", "-c", count], "volumeMounts": mounts});
    let spec = json!({"spec": {"initContainers": [init], "volumes": [{"name": "v", "emptyDir": {}}]}});
    objects::patch::merge_patch(&mut counting, &spec).unwrap();
    cluster.put("Pod", "counting", counting);
    eventually("the second run", || cluster.object_if("pod", "counting", |pod| pod["status"]["phase"] == "Succeeded"));
    let log = |flags: &[&str]| cluster.kubectl(&[&["logs", "counting", "-c", "c"], flags].concat(), "");
    assert_eq!([log(&["--previous"]), log(&[])], ["run 1\n", "run 2\n"]);
}
