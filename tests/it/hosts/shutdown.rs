//! A shutdown of the host, which a stand-in for `systemctl` reports.

use super::pod;
use crate::cluster::Cluster;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use testkit::{assert_empty, eventually};

pub(super) fn pods_stop_by_priority_and_return(cluster: &Cluster) {
    let dir = cluster.dir.join("shutdown");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("systemctl"), "#!/bin/sh\necho stopping\nexit 1\n").unwrap();
    std::fs::set_permissions(dir.join("systemctl"), std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster.set_variable("PATH", &format!("{}:{}", dir.display(), std::env::var("PATH").unwrap()));
    cluster.restart_worker();

    cluster.put("PriorityClass", "high", json!({"value": 100}));
    for (name, class, policy, pause) in
        [("low", "", "Always", 2), ("high", "high", "Always", 0), ("job", "high", "Never", 0)]
    {
        let hook = json!({"exec": {"command": ["sh", "-c", format!("sleep {pause}; echo {class}. >> /h/order")]}});
        let container = json!({"lifecycle": {"preStop": hook}, "volumeMounts": [{"name": "h", "mountPath": "/h"}]});
        let mut stopping = pod("trap 'echo terminated; exit 0' TERM; while :; do sleep 0.1; done", &container);
        let spec = json!({
            "priorityClassName": class, "restartPolicy": policy, "terminationGracePeriodSeconds": 30,
            "tolerations": [{"operator": "Exists"}], "volumes": [{"name": "h", "hostPath": {"path": dir}}],
        });
        objects::patch::merge_patch(&mut stopping["spec"], &spec).unwrap();
        cluster.start_pod(name, stopping);
    }
    let worker = || crate::cluster::processes(&[&format!("{}/nodes/worker-1/config.yaml", cluster.dir.display())]);
    let pid = nix::unistd::Pid::from_raw(worker()[0].parse().unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
    eventually("the worker to exit", || assert_empty(worker()));
    assert_eq!(std::fs::read_to_string(dir.join("order")).unwrap(), ".\nhigh.\nhigh.\n");
    let job = cluster.object("pod", "job");
    assert_eq!([&job["status"]["phase"], &job["status"]["reason"]], ["Failed", "Terminated"]);

    cluster.dev(&["start", "worker-1"]);
    for name in ["low", "high"] {
        assert_eq!(cluster.ready(name, &Value::Null)["status"]["containerStatuses"][0]["restartCount"], 1);
    }
    assert_eq!(cluster.kubectl(&["logs", "low", "--previous"], ""), "terminated\n");
}
