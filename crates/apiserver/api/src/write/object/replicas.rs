//! Warns of replicas that can never be scheduled.

use objects::selector::Selector;
use objects::views::{Deployment, PersistentVolumeClaim};
use objects::volumes::moves::HOSTNAME;
use objects::{Key, Value, registry};
use state::View;

/// A `ReadWriteOnce` claim keeps all pods on one node, and an anti-affinity to themselves allows only one pod there.
pub(super) fn warning(deployment: &Value, old: Option<&Value>, view: &View) -> Option<String> {
    let deployment = Deployment::of(deployment);
    let replicas = deployment.spec().replicas()?;
    let earlier = old.and_then(|old| Deployment::of(old).spec().replicas());
    if replicas <= earlier.unwrap_or(1).max(1) {
        return None;
    }
    let template = deployment.spec().template();
    let repels_itself = template.spec().affinity().pod_anti_affinity().required().iter().any(|term| {
        let selector = Selector::from_object(&term.label_selector().tree());
        term.topology_key() == HOSTNAME
            && selector
                .zip(template.metadata().labels().decode().ok())
                .is_some_and(|(selector, labels)| selector.matches(&labels))
    });
    if !repels_itself {
        return None;
    }
    let is_on_one_node = |name: &&str| {
        let claim = view.get(&Key::new(registry::PERSISTENT_VOLUME_CLAIM, deployment.namespace(), name));
        claim.is_some_and(|claim| {
            claim.view::<PersistentVolumeClaim>().spec().access_modes().iter().all(|mode| mode == "ReadWriteOnce")
        })
    };
    let mut claims = template.spec().volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name());
    let claim = claims.find(is_on_one_node)?;
    Some(format!(
        "spec.replicas: only one pod can run, because the claim {claim} is on one node, and the pods' anti-affinity allows one \
         pod there. In a Compose file, mark the volume with `x-balsa-shared: true` if several containers may use it at once"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_second_replica_on_one_volume_is_reported() {
        let claim = json!({"metadata": {"namespace": "n", "name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let key = Key::new(registry::PERSISTENT_VOLUME_CLAIM, "n", "data");
        let create = state::Op::Create { key, object: objects::record::encode(&claim) };
        let mut state = state::State::default();
        state.apply(Default::default(), &state::Txn { ops: vec![create], ..Default::default() });
        let view = View::new(state);
        let is_reported = |replicas: u8, repelled: &str| {
            let term = json!({"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": repelled}}});
            let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
            let spec = json!({"affinity": affinity, "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
            let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": spec});
            let deployment =
                json!({"metadata": {"namespace": "n"}, "spec": {"replicas": replicas, "template": template}});
            warning(&deployment, None, &view).is_some()
        };
        assert_eq!([is_reported(2, "db"), is_reported(1, "db"), is_reported(2, "other")], [true, false, false]);
    }

    #[test]
    fn the_annotation_that_follows_volumes_is_known() {
        let annotations = json!({objects::volumes::moves::FOLLOWS: "true"});
        let warnings = (registry::must(registry::DEPLOYMENT).warn)(&json!({"metadata": {"annotations": annotations}}));
        assert_eq!(warnings, [""; 0]);
    }
}
