//! Compares what pods see and report with a recording from a real kubelet.
//!
//! `kubelet_view.yaml` has the pods, and `kubelet_view.txt` the recording. CONTRIBUTING.md says how to record again. A line that
//! starts with `host:` depends on the kernel, the runtime or the size of the host. Such lines are compared only if
//! `BALSA_KUBELET_VIEW` names a recording from this host.

use crate::cluster::{Cluster, IMAGE};
use objects::ValueExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};
use testkit::eventually;

const NAMESPACE: &str = "view";
/// Fields of a status that differ in every run. Only their presence is compared.
const VARYING: [&str; 13] = [
    "containerID",
    "finishedAt",
    "hostIP",
    "hostIPs",
    "imageID",
    "lastTransitionTime",
    "podIP",
    "podIPs",
    "startTime",
    "startedAt",
    "lastProbeTime",
    "image",
    "observedGeneration",
];

type Kubectl<'a> = &'a dyn Fn(&[&str], &str) -> String;

fn objects() -> (Vec<Value>, usize) {
    let cases: Value = serde_saphyr::from_str(include_str!("kubelet_view.yaml")).unwrap();
    let pod = |(name, case): (&String, &Value)| {
        let script = format!("{}\n{}", cases.text("functions"), case.text("run"));
        let mut container = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", script.replace('$', "$$")]});
        let mut spec =
            json!({"restartPolicy": "Never", "automountServiceAccountToken": false, "enableServiceLinks": false});
        for (target, field) in [(&mut container, "container"), (&mut spec, "spec")] {
            case.get(field).into_iter().for_each(|patch| objects::patch::merge_patch(target, patch).unwrap());
        }
        spec["containers"] = json!([container]);
        let metadata =
            json!({"name": name, "labels": {"app": "view", "tier": "a"}, "annotations": {"note": "a \"b\"\nc"}});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    };
    let pods: Vec<Value> = cases["pods"].as_object().unwrap().iter().map(pod).collect();
    let n_pods = pods.len();
    (cases.items("objects").iter().cloned().chain(pods).collect(), n_pods)
}

/// One line for each value below `path`.
fn flatten(path: &str, value: &Value, lines: &mut Vec<String>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, field) in fields {
                if VARYING.contains(&name.as_str()) {
                    lines.extend((!field.is_null() && field != "").then(|| format!("{path}.{name}")));
                } else if name != "user" {
                    flatten(&format!("{path}.{name}"), field, lines);
                }
            }
        }
        Value::Array(items) => {
            for item in items {
                // The name of the token's volume ends at random.
                let name = item.text("name").split("-access-").next().unwrap();
                flatten(&format!("{path}[{}{name}]", item.text("type")), item, lines);
            }
        }
        _ if path.ends_with("].type") || path.ends_with("].name") => {}
        _ => lines.push(format!("{path} = {value}")),
    }
}

/// Runs the pods, and returns the log and the final status of each.
fn observe(kubectl: Kubectl) -> String {
    let run = |words: &[&str], input: &str| kubectl(&[&["-n", NAMESPACE], words].concat(), input);
    let (objects, n_pods) = objects();
    run(&["create", "namespace", NAMESPACE], "");
    run(&["wait", "--for=create", "serviceaccount/default"], "");
    run(&["create", "-f", "-"], &json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
    let pods = eventually("the pods to exit", || {
        let list: Value = run(&["get", "pods", "-o", "json"], "").parse().unwrap();
        let has_ended = |pod: &&Value| {
            ["Succeeded", "Failed"].contains(&pod.text("status.phase"))
                && super::condition(pod, "PodReadyToStartContainers")["status"] == "False"
        };
        let n_ended = list.items("items").iter().filter(has_ended).count();
        if n_ended == n_pods { Ok(list.items("items").to_vec()) } else { Err(run(&["get", "pods"], "")) }
    });
    let mut text = String::new();
    for pod in &pods {
        let (name, mut status) = (pod.text("metadata.name"), Vec::new());
        flatten("status", pod.at("status"), &mut status);
        // The status of a pod that succeeds is mostly the same, so only the first one is complete.
        let is_special = |line: &String| {
            name.starts_with("status-")
                || ["phase", "qosClass", "esources", "volumeMounts"].iter().any(|part| line.contains(part))
        };
        status.retain(is_special);
        // Kubernetes reports these from version 1.36, and the recording is older.
        status.retain(|line| !line.starts_with("status.resources") && !line.starts_with("status.allocatedResources"));
        status.sort();
        text += &format!("== {name}\n{}\n{}\n", run(&["logs", name, "-c", "c"], "").trim_end(), status.join("\n"));
    }
    run(&["delete", "namespace", NAMESPACE, "--wait=false"], "");
    text
}

fn by_pod(text: &str, with_host: bool) -> BTreeMap<&str, Vec<&str>> {
    let sections = text.split("== ").filter_map(|section| section.split_once('\n'));
    sections
        .map(|(name, lines)| (name, lines.lines().filter(|line| with_host || !line.starts_with("host:")).collect()))
        .collect()
}

pub(super) fn pods_see_what_they_see_with_a_kubelet(cluster: &Cluster) {
    let local = std::env::var("BALSA_KUBELET_VIEW").ok().map(|path| std::fs::read_to_string(path).unwrap());
    let seen = observe(&|words, input| cluster.kubectl(words, input));
    let expected = by_pod(local.as_deref().unwrap_or(include_str!("kubelet_view.txt")), local.is_some());
    let (seen, mut differences) = (by_pod(&seen, local.is_some()), Vec::new());
    assert!(seen.keys().eq(expected.keys()), "the recording has other pods");
    for ((name, ours), theirs) in seen.iter().zip(expected.values()).filter(|((_, ours), theirs)| ours != theirs) {
        differences.push(format!("== {name}"));
        differences.extend(theirs.iter().filter(|line| !ours.contains(line)).map(|line| format!("kubelet: {line}")));
        differences.extend(ours.iter().filter(|line| !theirs.contains(line)).map(|line| format!("balsa:   {line}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "not a test: it records the pods of the cluster in KUBECONFIG into the file BALSA_KUBELET_VIEW"]
fn record() {
    let kubectl = |words: &[&str], input: &str| {
        let mut child =
            Command::new("kubectl").args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "kubectl {words:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    std::fs::write(std::env::var("BALSA_KUBELET_VIEW").unwrap(), observe(&kubectl)).unwrap();
}
