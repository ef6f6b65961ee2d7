//! Pod features that networked applications need: Service variables, gRPC probes, sidecars and `subPathExpr`.

use super::dns;
use super::fixture::GRPC_PORT;
use super::http::Request;
use super::lab::{IMAGE, Lab, WEB, cluster_ips, has_condition, is_ready, merge};
use super::probe::check;
use serde_json::{Value, json};

/// The pod is created directly after the Service, as a manifest would do.
pub(super) fn service_variables(lab: &Lab) {
    let ip = cluster_ips(&lab.expose("my-store", json!({})))[0];
    let mut unlinked = lab.pod("unlinked", 3, json!({}));
    unlinked["spec"]["enableServiceLinks"] = false.into();
    lab.start(&[lab.pod("linked", 3, json!({})), unlinked]);
    let api = format!("KUBERNETES_SERVICE_HOST={}", cluster_ips(&lab.get("service", "kubernetes"))[0]);
    let (linked, unlinked) = (lab.exec("linked", "env"), lab.exec("unlinked", "env"));
    for expected in [
        &api,
        "KUBERNETES_SERVICE_PORT=443",
        &format!("MY_STORE_SERVICE_HOST={ip}"),
        "MY_STORE_SERVICE_PORT=80",
        "MY_STORE_SERVICE_PORT_HTTP=80",
        &format!("MY_STORE_PORT=tcp://{ip}:80"),
        &format!("MY_STORE_PORT_80_UDP_ADDR={ip}"),
    ] {
        assert!(linked.lines().any(|line| line == expected), "{expected} is missing:\n{linked}");
    }
    assert!(unlinked.contains(&api) && !unlinked.contains("MY_STORE"), "{unlinked}");
    assert!(WEB.contains(&dns::fetch(lab, "linked", "http://$MY_STORE_SERVICE_HOST:$MY_STORE_SERVICE_PORT/").as_str()));
}

pub(super) fn grpc_probes(lab: &Lab) {
    let mut pod = lab.pod("grpc", 3, json!({}));
    let probe = |service, failures| {
        let grpc = json!({"port": GRPC_PORT, "service": service});
        json!({"grpc": grpc, "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": failures})
    };
    // The fixture starts with the unnamed service serving and `store` unknown.
    merge(
        &mut pod["spec"]["containers"][0],
        json!({"readinessProbe": probe("store", 1), "livenessProbe": probe("", 3)}),
    );
    lab.apply(&[pod]);
    let ip = cluster_ips(&lab.expose("grpc", json!({"selector": {"name": "grpc"}})))[0];
    let pod = lab.wait_for("pod", "grpc", "Running", |pod| pod["status"]["phase"] == "Running");
    assert!(!is_ready(&pod), "{pod}");
    let (client, server) = (lab.in_pod("client-1"), (lab.pod_ips("grpc")[0], 8080).into());
    let set = |path| Request::get("grpc", path).wait_for(&client, server, 200);
    let restarts = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"].as_u64();

    set("/serving/store");
    lab.wait_for("pod", "grpc", "Ready", is_ready);
    check("a ready pod", &[client.tcp(ip, 80).reaches(&["grpc"])]);
    set("/not-serving/store");
    let pod = lab.wait_for("pod", "grpc", "not Ready", |pod| has_condition(pod, "Ready", "False"));
    check("a pod that became unready", &[client.tcp(ip, 80).refused()]);
    assert_eq!(restarts(&pod), Some(0), "{pod}");
    set("/not-serving/");
    lab.wait_for("pod", "grpc", "a restart", |pod| restarts(pod) == Some(1));
}

/// The sidecar serves the next init container and the main container, and does not keep the pod from completing.
pub(super) fn sidecars(lab: &Lab) {
    let mut pod = lab.pod("sidecar", 3, json!({}));
    let mut sidecar = pod["spec"]["containers"][0].take();
    merge(
        &mut sidecar,
        json!({"restartPolicy": "Always", "startupProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}}),
    );
    let client =
        |name| json!({"name": name, "image": IMAGE, "command": ["wget", "-q", "-O", "-", "http://127.0.0.1:8090/"]});
    let spec =
        json!({"restartPolicy": "Never", "initContainers": [sidecar, client("init")], "containers": [client("main")]});
    merge(&mut pod["spec"], spec);
    lab.apply(&[pod]);
    let is_stopped = |pod: &Value| pod["status"]["initContainerStatuses"][0]["state"].get("terminated").is_some();
    let pod = lab.wait_for("pod", "sidecar", "completion", |pod| {
        pod["status"]["phase"] == "Failed" || pod["status"]["phase"] == "Succeeded" && is_stopped(pod)
    });
    assert_eq!(pod["status"]["phase"], "Succeeded", "{pod}");
    for container in ["init", "main"] {
        let log = lab.cluster.ok(&["logs", "sidecar", "-c", container]);
        assert!(log.contains(r#""pod":"sidecar""#), "the log of {container}: {log}");
    }
}

pub(super) fn sub_path_expressions(lab: &Lab) {
    let mut pod = lab.pod("sub-path", 3, json!({}));
    pod["spec"]["volumes"] = json!([{"name": "logs", "emptyDir": {}}]);
    let container = &mut pod["spec"]["containers"][0];
    let variable = json!({"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    container["env"].as_array_mut().unwrap().push(variable);
    container["volumeMounts"] = json!([
        {"name": "logs", "mountPath": "/all"},
        {"name": "logs", "mountPath": "/own", "subPathExpr": "pods/$(POD_NAME)"},
    ]);
    lab.start(&[pod]);
    assert_eq!(lab.exec("sub-path", "echo written > /own/log; cat /all/pods/sub-path/log"), "written\n");
}
