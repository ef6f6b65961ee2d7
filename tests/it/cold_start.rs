//! Three stopped masters of feature level 2 start with the binary under test, which cannot run together with level 2.

use crate::frozen::expected::{self, Objects};
use crate::frozen::host::{Controllers, Host};
use serde_json::Value;
use testkit::eventually;

const LEVEL: u32 = 2;
const NEW_OBJECT: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "new"}}"#;

#[test]
fn three_masters_of_level_2_serve_their_objects_exclusive() {
    let Some(host) = start("cold_start::three_masters_of_level_2_serve_their_objects_exclusive", &[1, 2, 3]) else {
        return;
    };
    check_serves(&host);
}

/// The level rises only after every member has reported its own, so a dead master keeps the cluster at level 2.
#[test]
fn a_dead_master_of_level_2_must_be_removed_first_exclusive() {
    let Some(host) = start("cold_start::a_dead_master_of_level_2_must_be_removed_first_exclusive", &[1, 2]) else {
        return;
    };
    eventually("a leader at level 2", || {
        let status = host.balsa_json(&["status"]).map_err(|error| error.to_string())?;
        let has_leader = status["leader"] == "master-1" || status["leader"] == "master-2";
        if has_leader && status["featureLevel"] == LEVEL { Ok(()) } else { Err(status.to_string()) }
    });

    check_rejected(&host, &["get", "configmaps", "-n", "shop"]);
    std::fs::write(host.path("new.json"), NEW_OBJECT).unwrap();
    check_rejected(&host, &["apply", "-f", "new.json"]);

    eventually("a backup", || host.balsa(&["backup", "save", "cluster.backup"]));
    host.balsa(&["backup", "inspect", "cluster.backup"]).unwrap();

    host.balsa(&["members", "remove", "master-3"]).unwrap();
    check_serves(&host);
}

fn start(test: &str, masters: &[u8]) -> Option<Host> {
    let mut host = Host::new(test, LEVEL)?;
    host.unpack("three-masters.tar.xz");
    for number in masters {
        host.start_master(*number, Controllers::Run);
    }
    host.log_in();
    Some(host)
}

/// The command must fail at each attempt. Its error can be another one while the masters elect a leader.
fn check_rejected(host: &Host, arguments: &[&str]) {
    let outcome = eventually("an error that names the dead master", || {
        match host.balsa(arguments).map_err(|error| error.to_string()) {
            Err(error) if !(error.contains("master-3") && error.contains("balsa members remove")) => Err(error),
            outcome => Ok(outcome),
        }
    });
    outcome.expect_err("the cluster served a request at level 2");
}

/// The level has risen, the users' objects are as they were, and a write succeeds.
fn check_serves(host: &Host) {
    let current = host.balsa_json(&["version"]).unwrap();
    eventually("the current level", || {
        let status = host.balsa_json(&["status"]).map_err(|error| error.to_string())?;
        if status["featureLevel"] == current["featureLevel"] { Ok(()) } else { Err(status.to_string()) }
    });

    let recorded = expected::recorded(LEVEL, "three-masters.jsonl.xz");
    let served = eventually("the stored objects", || expected::served(&host.kubeconfig(), &recorded));
    let differences = expected::differences(&written_by_users(recorded), &written_by_users(served));
    assert!(differences.is_empty(), "{}", differences.join("\n"));

    eventually("a write", || testkit::output(&mut host.command(&["apply", "-f", "-"]), NEW_OBJECT));
}

/// Leaves out what controllers change: the cluster's own objects, the Events, which expire, and the statuses.
fn written_by_users(mut all: Objects) -> Objects {
    all.retain(|_, object| expected::is_from_user(object) && object["kind"] != "Event");
    for object in all.values_mut() {
        object["status"] = Value::Null;
        object["metadata"]["resourceVersion"] = Value::Null;
        object["metadata"]["managedFields"] = Value::Null;
    }
    all
}
