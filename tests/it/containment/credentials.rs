//! Renewal, join tokens, revocation and CA rotation.

use crate::cluster::Cluster;
use crate::wire::{Answer, RestCall, Wire};
use authz::Role;
use pki::Credential;
use protos::cluster::IssueRequest;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;
use protos::objects::{WatchRequest, objects_client::ObjectsClient};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use testkit::eventually;
use tonic::Code;

const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];

/// Requests a certificate for `name`, with a join token or as a renewal of `credential`.
fn issue(wire: &Wire, credential: &Credential, token: &str, name: &str) -> Result<String, Code> {
    let csr = pki::signing_request(name, &[]).unwrap().1;
    let request = IssueRequest { token: token.trim().into(), name: name.into(), csr, role: String::new() };
    let response = wire.block_on(CertificateAuthorityClient::new(wire.channel(credential)).issue(request));
    response.map(|response| response.into_inner().certificate).map_err(|status| status.code())
}

fn is_accepted(wire: &Wire, credential: &Credential) -> bool {
    let response = wire.rest(RestCall::get(Some(credential), "/api/v1/namespaces/default/pods"));
    matches!(response, Answer::Got(response) if response.code == 200)
}

fn worker_token(cluster: &Cluster) -> String {
    cluster.json(&["token"])["worker"].as_str().unwrap().into()
}

pub(super) fn a_renewal_does_not_extend_a_short_certificate(cluster: &Cluster) {
    let wire = Wire::new(cluster, "master-1");
    let (key, csr) = pki::signing_request("brief", &[]).unwrap();
    let soon = SystemTime::now() + Duration::from_secs(600);
    let brief = Credential { certificate: wire.authority.sign_until(Role::Reader, "brief", &csr, soon).unwrap(), key };
    assert!(pki::expires_at(&issue(&wire, &brief, "", "brief").unwrap()).unwrap() <= soon);
    assert_eq!(issue(&wire, &brief, "", "another"), Err(Code::PermissionDenied));
}

pub(super) fn tokens_expire_and_name_their_hosts(cluster: &Cluster) {
    let wire = Wire::new(cluster, &cluster.leader());
    let anyone = wire.authority.issue(Role::Reader, "anyone", &[]).unwrap();
    let join = |token: &str, name: &str| issue(&wire, &anyone, token, name).map(drop);
    const DENIED: Result<(), Code> = Err(Code::PermissionDenied);

    let default = worker_token(cluster);
    assert_eq!([join(&default, "worker-8"), join(&default, "worker-1")], [Ok(()), DENIED]);
    cluster.ok(&["token", "rotate", "--role", "worker"]);
    assert_eq!([join(&default, "worker-8"), join(&worker_token(cluster), "worker-8")], [DENIED, Ok(())]);

    let named = cluster.ok(&["token", "create", "--name", "worker-7"]);
    assert_eq!([join(&named, "worker-7"), join(&named, "worker-8")], [Ok(()), DENIED]);
    let listed = cluster.json(&["token", "list"]);
    let entry = listed.as_array().unwrap().iter().find(|token| token["name"] == "worker-7").unwrap();
    cluster.ok(&["token", "delete", entry["id"].as_str().unwrap()]);
    assert_eq!(join(&named, "worker-7"), DENIED);

    let brief = cluster.ok(&["token", "create", "--ttl", "3s"]);
    assert_eq!(join(&brief, "worker-8"), Ok(()));
    eventually("the token to expire", || assert_eq!(join(&brief, "worker-8"), DENIED));
}

pub(super) fn revocation_closes_open_connections(cluster: &Cluster) {
    let wires = MASTERS.map(|master| Wire::new(cluster, master));
    let [alice, bob] = ["alice", "bob"].map(|name| wires[0].authority.issue(Role::Reader, name, &[]).unwrap());
    let watches = wires.each_ref().map(|wire| {
        let request = WatchRequest { key: Some(crate::client::key("pods", "")), ..Default::default() };
        wire.block_on(ObjectsClient::new(wire.channel(&alice)).watch(request)).unwrap().into_inner()
    });
    cluster.ok(&["revoke", "user", "alice"]);
    for (wire, mut watch) in wires.iter().zip(watches) {
        let ends = async { while let Ok(Some(_)) = watch.message().await {} };
        wire.block_on(async { tokio::time::timeout(Duration::from_secs(10), ends).await }).expect("the watch ends");
        assert_eq!([is_accepted(wire, &alice), is_accepted(wire, &bob)], [false, true]);
    }
    let file = cluster.dir.join("alice.kubeconfig").display().to_string();
    cluster.ok(&["kubeconfig", "--role", "reader", "--name", "alice", "--out", &file]);
    cluster.kubectl(&["--kubeconfig", &file, "get", "pods"], "");
}

pub(super) fn the_ca_rotates_under_load(cluster: &Cluster) {
    let old = Wire::new(cluster, "master-1").authority.issue(Role::Admin, "old", &[]).unwrap();
    let (old_token, leader, is_done) = (worker_token(cluster), cluster.leader(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            for n in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                cluster.put("ConfigMap", "rotating", json!({"data": {"n": n.to_string()}}));
            }
        });
        let rotation = scope.spawn(|| {
            // Each step is interrupted by a worker that is down, and the next run completes that same step.
            for result in ["(step 1 of 3)", "(step 2 of 3)", "Rotated"] {
                cluster.dev(&["kill", "worker-2"]);
                assert!(!cluster.run(&["ca", "rotate", "--pause", "--timeout", "1s"]).status.success());
                cluster.dev(&["start", "worker-2"]);
                assert!(cluster.ok(&["ca", "rotate", "--pause"]).contains(result), "{result}");
            }
        });
        let rotated = rotation.join();
        is_done.store(true, Ordering::Relaxed);
        rotated.and(load.join()).unwrap();
    });
    assert_eq!(cluster.leader(), leader);
    for master in MASTERS {
        cluster.dev(&["kill", master]);
        cluster.dev(&["start", master]);
        cluster.eventually_prints(&format!("--context {master} get namespace default"), "Active");
        let wire = Wire::new(cluster, master);
        let new = wire.authority.issue(Role::Admin, "new", &[]).unwrap();
        assert_eq!([is_accepted(&wire, &old), is_accepted(&wire, &new)], [false, true]);
        assert_eq!(issue(&wire, &new, &old_token, "worker-8"), Err(Code::PermissionDenied));
    }
    let ca = Wire::new(cluster, "master-1").authority.credential.certificate;
    assert_eq!(
        cluster.object("configmap", "kube-root-ca.crt")["data"]["ca.crt"].as_str().map(str::trim),
        Some(ca.trim())
    );
    cluster.put("Pod", "after-rotation", super::pod("sleep 9999"));
    cluster.ready("after-rotation", &Value::Null);
}

pub(super) fn a_revoked_worker_stays_out(cluster: &Cluster) {
    cluster.ok(&["revoke", "worker", "worker-2"]);
    // A worker whose Node is only deleted registers again within this time.
    std::thread::sleep(Duration::from_secs(6));
    assert_eq!(cluster.object("node", "worker-2"), Value::Null);
}
