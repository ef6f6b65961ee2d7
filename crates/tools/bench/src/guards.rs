//! The part of `bench api` that compares writes under a quota, and with a webhook for another kind, with plain writes.

use crate::api::Api;
use crate::requests::{KINDS, object};
use anyhow::Result;
use objects::{Value, json};
use std::time::{Duration, Instant};

/// The cases alternate, because the speed of a shared machine varies.
const N_ROUNDS: usize = 7;
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
/// Each case with the share of the plain rate that it must keep.
const CASES: [(&str, f64); 2] = [("with a quota", 0.8), ("with a webhook for Secrets", 0.95)];

/// The median shares of the plain rates that a case keeps.
pub(crate) struct Kept {
    name: &'static str,
    target: f64,
    creations: f64,
    applies: f64,
}

impl Kept {
    pub(crate) fn is_missed(&self) -> bool {
        self.creations.min(self.applies) < self.target
    }

    pub(crate) fn line(&self) -> String {
        let Kept { name, target, creations, applies } = self;
        format!("Balsa {name} keeps {creations:.2} of its creations and {applies:.2} of its applies; target {target}\n")
    }

    pub(crate) fn json(&self) -> Value {
        json!({"case": self.name, "creations": self.creations, "applies": self.applies})
    }
}

/// Its Service does not exist, and no request matches it.
fn webhook() -> Value {
    json!({"metadata": {"name": "bench"}, "webhooks": [{
        "name": "secrets.bench.example", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["secrets"]}],
    }]})
}

/// The seconds for creating, and for applying, `n` objects of each kind in a new namespace.
async fn write(api: &Api, namespace: &str, has_quota: bool, n: usize) -> Result<[f64; 2]> {
    api.post("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await?;
    if has_quota {
        let hard =
            json!({"pods": "1M", "requests.cpu": "1M", "requests.memory": "1Pi", "count/widgets.bench.example": "1M"});
        let quota = json!({"metadata": {"name": "bench"}, "spec": {"hard": hard}});
        api.post(&format!("/api/v1/namespaces/{namespace}/resourcequotas"), &quota).await?;
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    let (mut creations, mut applies) = (Duration::ZERO, Duration::ZERO);
    for (kind, path) in KINDS {
        let (path, started) = (path.replace("default", namespace), Instant::now());
        api.send_all("POST", n, |i| (path.clone(), object(kind, i, "first"))).await?;
        let created = Instant::now();
        api.send_all("PATCH", n, |i| (format!("{path}/o-{i}?fieldManager=bench"), object(kind, i, "second"))).await?;
        creations += created - started;
        applies += created.elapsed();
    }
    Ok([creations, applies].map(|time| time.as_secs_f64()))
}

/// The definition of the custom resources must exist.
pub(crate) async fn measure(api: &Api, n: usize) -> Result<[Kept; 2]> {
    let mut rounds = Vec::new();
    for round in 0..N_ROUNDS {
        let with_quota = write(api, &format!("quota-{round}"), true, n).await?;
        let plain = write(api, &format!("plain-{round}"), false, n).await?;
        api.post(WEBHOOKS, &webhook()).await?;
        let with_webhook = write(api, &format!("webhook-{round}"), false, n).await?;
        api.send_all("DELETE", 1, |_| (format!("{WEBHOOKS}/bench"), String::new())).await?;
        rounds.push((plain, [with_quota, with_webhook]));
    }
    Ok(std::array::from_fn(|case| {
        let [creations, applies] = std::array::from_fn(|verb| {
            let mut shares = Vec::from_iter(rounds.iter().map(|(plain, cases)| plain[verb] / cases[case][verb]));
            shares.sort_by(f64::total_cmp);
            shares[N_ROUNDS / 2]
        });
        let (name, target) = CASES[case];
        Kept { name, target, creations, applies }
    }))
}
