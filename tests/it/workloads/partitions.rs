//! StatefulSets on a worker that is cut off from the masters.

use super::{Cluster, node_of, template};
use crate::cluster::{mark, processes};
use serde_json::{Value, json};
use testkit::eventually;

/// The number of live pods of a set, counted among the processes of the machine.
fn n_live(set: &str) -> usize {
    processes(&[&format!("tail -f /dev/null /{set}-{}", mark())]).len()
}

pub(super) fn an_ordinal_never_has_two_live_pods(cluster: &Cluster) {
    let prefer = json!({"weight": 100, "preference": {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["worker-1"]}]}});
    for (set, annotations) in [("plain", json!({})), ("fenced", json!({"balsa.dev/fence-after": "5s"}))] {
        let mut pod = template(set, "");
        pod["spec"]["containers"][0]["command"] = json!(["tail", "-f", "/dev/null", format!("/{set}-{}", mark())]);
        pod["spec"]["affinity"] =
            json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [prefer]}});
        pod["metadata"]["annotations"] = annotations;
        cluster.put("StatefulSet", set, json!({"spec": {"selector": {"matchLabels": {"app": set}}, "template": pod}}));
    }
    let [plain, fenced] = ["plain-0", "fenced-0"].map(|name| cluster.ready(name, &Value::Null));
    assert_eq!([node_of(&plain), node_of(&fenced)], ["worker-1"; 2]);
    let watch_until = |is_done: &(dyn Fn() + Sync)| {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(is_done);
            while !waiting.is_finished() {
                assert!(n_live("plain") <= 1 && n_live("fenced") <= 1, "two pods of one ordinal are alive");
                // The interval between two samples.
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
    };
    cluster.dev(&["cut", "worker-1"]);
    // The guard must act without the worker.
    cluster.dev(&["pause", "worker-1"]);
    watch_until(&|| assert_ne!(node_of(&cluster.ready("fenced-0", &fenced)), "worker-1"));
    assert_eq!((n_live("plain"), n_live("fenced")), (1, 1));
    let waiting = cluster.object("pod", "plain-0");
    assert_eq!(
        (&waiting["metadata"]["uid"], &waiting["metadata"]["deletionTimestamp"]),
        (&plain["metadata"]["uid"], &Value::Null)
    );
    // The eviction would follow after 300 s. Its replacement must wait for the worker too.
    cluster.ok(&["delete", "pod", "plain-0"]);
    cluster.dev(&["resume", "worker-1"]);
    cluster.dev(&["heal"]);
    watch_until(&|| drop(cluster.ready("plain-0", &plain)));
    cluster.ok(&["delete", "statefulset", "plain", "fenced"]);
    eventually("the pods to stop", || assert_eq!(n_live("plain") + n_live("fenced"), 0));
}
