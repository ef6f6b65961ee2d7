//! Requests that take unusual paths must still reach the audit log.

use crate::cluster::Cluster;
use crate::wire::{RestCall, Wire};
use protos::observe::{self as pb, observe_client::ObserveClient};
use serde_json::{Value, json};
use testkit::eventually;

pub(super) fn no_request_escapes_the_log(cluster: &Cluster) {
    let log = cluster.dir.join("audit.log");
    cluster.reconfigure("master-2", &json!({"audit": {"path": log}}));
    let wire = Wire::new(cluster, "master-2");
    let admin = wire.authority.issue(authz::Role::Admin, "auditee", &[]).unwrap();
    let logged = |what: &str, is_it: &dyn Fn(&Value) -> bool| {
        eventually(&format!("the audit event of {what}"), || {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            text.lines().filter_map(|line| serde_json::from_str(line).ok()).any(|event| is_it(&event))
        });
    };

    for n in 0..20 {
        let body = json!({"metadata": {"name": format!("abandoned-{n}"), "labels": {"abandoned": "yes"}}}).to_string();
        let head =
            "POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json";
        wire.abandon(&admin, &format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()));
    }
    let stored = cluster.items("configmaps", "abandoned=yes");
    assert!(!stored.is_empty());
    for map in stored {
        logged("an abandoned write", &|event| event["objectRef"]["name"] == map["metadata"]["name"]);
    }

    cluster.eventually_prints("--context master-2 exec bystander -- echo audited-word", "audited-word\n");
    logged("an exec", &|event| event["requestURI"].to_string().contains("command=echo&command=audited-word"));

    let channel = wire.channel(&admin);
    let mut nobody = ObserveClient::with_interceptor(channel.clone(), |mut request: tonic::Request<()>| {
        request.metadata_mut().insert("impersonate-user", "nobody".parse().unwrap());
        Ok(request)
    });
    wire.block_on(async {
        let search = pb::SearchLogsRequest { namespace: "default".into(), ..Default::default() };
        ObserveClient::new(channel).search_logs(search).await.unwrap();
        nobody.explain(pb::ExplainRequest { namespace: "default".into(), pod: "bystander".into() }).await.unwrap_err();
        nobody.plan(pb::PlanRequest::default()).await.unwrap_err();
    });
    for path in ["/metrics", "/apis/metrics.k8s.io/v1beta1/nodes"] {
        assert_eq!(wire.rest(RestCall::get(Some(&admin), path).as_user("nobody")).got().code, 403);
    }
    for (end, code) in
        [("/SearchLogs", 200), ("/Explain", 403), ("/Plan", 403), ("/metrics", 403), ("/v1beta1/nodes", 403)]
    {
        logged(end, &|event| {
            event["requestURI"].as_str().is_some_and(|uri| uri.ends_with(end))
                && event["responseStatus"]["code"] == code
        });
    }
}
