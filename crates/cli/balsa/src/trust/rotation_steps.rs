//! The steps of a CA rotation: what each one stores, and which members and pods it must wait for.
//!
//! The caller does the I/O. A change names the step that the caller has verified, and does nothing at any other step,
//! so an interrupted or concurrent rotation skips no phase. See docs/internals/trust.md.

use ::trust::{Ca, Trust};
use authz::Role;
use objects::kinds::node::{self, CAPABILITY_DETACHED, TRUST_STEP};
use objects::views::{ContainerStatus, Node, Pod, Volume};
use objects::{Timestamp, Value, ValueExt};
use pki::{Authority, Credential, join_tokens};

/// A worker that must follow the rotation.
pub(super) struct Worker {
    pub(super) name: String,
    /// The step that its certificate and CAs are at.
    pub(super) step: u64,
}

impl Worker {
    /// `None` for a Node without a worker, and for a hollow worker, which gets a new certificate when it is restarted.
    pub(super) fn of(node: &Value) -> Option<Worker> {
        if node.annotation(node::BOOT_ID).is_none() || node::has_capability(node, CAPABILITY_DETACHED) {
            return None;
        }
        Some(Worker {
            name: Node::of(node).name().into(),
            step: node.annotation(TRUST_STEP).and_then(|text| text.parse().ok()).unwrap_or(0),
        })
    }
}

/// Adds a new CA to the trusted ones, if the cluster is still at `step`.
pub(super) fn start(trust: &mut Trust, step: u64) -> Result<(), pki::Error> {
    if trust.extras.step != step {
        return Ok(());
    }
    let cluster = pki::cluster_of(&trust.signer.certificate)?;
    let Credential { certificate, key } =
        Authority::generate_named(&cluster, Some(&format!("rotation step {}", step + 1)))?.credential;
    trust.extras.successions.push(pki::recovery::succession(&trust.signer, &certificate)?);
    trust.add_ca(Ca { certificate, key });
    Ok(())
}

/// Moves to the next phase, if the cluster is still at `step`.
pub(super) fn advance(trust: &mut Trust, step: u64, now: Timestamp) -> Result<(), pki::Error> {
    if trust.extras.step != step {
        return Ok(());
    }
    trust.advance();
    // Join tokens pin the CA, and a holder of the old key could read them.
    trust.extras.tokens.clear();
    for role in [Role::Master, Role::Worker] {
        join_tokens::rotate(trust, role, None, now)?;
    }
    Ok(())
}

/// The running pods that mount the CA, with a container that started before `time`, as `NAMESPACE/NAME`.
pub(super) fn pods_before(pods: &[Value], time: Timestamp) -> Vec<String> {
    let has_ca = |volume: Volume| {
        let projected = volume.projected().sources().iter().map(|source| source.config_map().name());
        projected.chain([volume.config_map().name()]).any(|name| name == "kube-root-ca.crt")
    };
    let is_older = |status: ContainerStatus| status.state().running().started_at().is_some_and(|at| at <= time);
    let is_affected = |pod: &Pod| {
        let mut statuses = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
        pod.spec().volumes().iter().any(has_ca) && statuses.any(is_older)
    };
    pods.iter().map(Pod::of).filter(is_affected).map(|pod| format!("{}/{}", pod.namespace(), pod.name())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_step_that_is_repeated_changes_nothing() {
        let Credential { certificate, key } = Authority::generate("cluster").unwrap().credential;
        let mut trust = Trust { signer: Ca { certificate: certificate.clone(), key }, ..Trust::default() };
        let mut phases = Vec::new();
        for step in 0..3 {
            let change =
                |trust: &mut Trust| if step == 0 { start(trust, 0) } else { advance(trust, step, Timestamp(0)) };
            let token = trust.worker_token.clone();
            change(&mut trust).unwrap();
            let once = trust.clone();
            change(&mut trust).unwrap();
            assert!(trust == once && trust.extras.step == step + 1);
            assert_eq!(trust.worker_token == token, step == 0);
            phases.push((trust.signer.certificate == certificate, trust.bundle().matches("BEGIN CERTIFICATE").count()));
        }
        assert_eq!(phases, [(true, 2), (false, 2), (false, 1)]);
    }

    #[test]
    fn only_real_workers_are_awaited() {
        let of =
            |annotations: Value| Worker::of(&json!({"metadata": {"annotations": annotations}})).map(|one| one.step);
        assert_eq!(of(json!({})), None);
        assert_eq!(of(json!({node::BOOT_ID: "b", node::CAPABILITIES: CAPABILITY_DETACHED})), None);
        assert_eq!(of(json!({node::BOOT_ID: "b"})), Some(0));
        let current = json!({node::BOOT_ID: "b", TRUST_STEP: "2"});
        assert_eq!(of(current), Some(2));
    }

    #[test]
    fn only_running_pods_with_the_ca_are_listed() {
        let pod = |name: &str, map: &str, state: Value| {
            json!({"metadata": {"namespace": "n", "name": name}, "status": {"containerStatuses": [{"state": state}]},
                "spec": {"volumes": [{"projected": {"sources": [{"configMap": {"name": map}}]}}]}})
        };
        let since = |year: u32| json!({"running": {"startedAt": format!("{year}-01-01T00:00:00Z")}});
        let pods = [
            pod("old", "kube-root-ca.crt", since(2020)),
            pod("new", "kube-root-ca.crt", since(2030)),
            pod("ended", "kube-root-ca.crt", json!({"terminated": {}})),
            pod("plain", "other", since(2020)),
        ];
        assert_eq!(pods_before(&pods, Timestamp::parse("2025-01-01T00:00:00Z").unwrap()), ["n/old"]);
    }
}
