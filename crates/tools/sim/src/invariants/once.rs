//! No container is started while it runs, and none of a pod while another machine runs it.
//!
//! Source: kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle, "Pod lifetime": a pod runs on the node that it is
//! bound to until it stops or is terminated, and is never moved; what looks like the same pod elsewhere is another, with another uid.

use runtime::{ContainerInfo, ContainerState, SandboxInfo};

/// What is wrong with starting `container` of the pod `uid` on `here`, as long as `nodes` are what the runtimes have.
pub(crate) fn objection(
    nodes: &[(String, Vec<SandboxInfo>)],
    here: &str,
    uid: &str,
    container: &str,
) -> Option<String> {
    let runs = |c: &&ContainerInfo| matches!(c.state, ContainerState::Running { .. });
    nodes.iter().find_map(|(node, sandboxes)| {
        let of_pod = sandboxes.iter().filter(|sandbox| sandbox.uid == uid);
        let mut running = of_pod.flat_map(|sandbox| &sandbox.containers).filter(runs);
        let other = running.find(|c| node != here || c.name == container)?;
        Some(format!("{container} was started while {} ran on {node}", other.name))
    })
}

#[cfg(test)]
mod tests {
    use super::objection;
    use crate::invariants::fixture::sandbox;
    use objects::Timestamp;
    use runtime::ContainerState;

    #[test]
    fn what_runs_is_not_started_again() {
        // The fixture's sandbox has one container, `c`, which runs.
        let mut over = sandbox("over");
        let (started, finished) = (Timestamp(0), Timestamp(1));
        let (reason, message) = (String::new(), String::new());
        over.containers[0].state = ContainerState::Exited { started, finished, code: 0, reason, message };
        let nodes = [("n".to_string(), vec![sandbox("a"), over]), ("m".to_string(), vec![sandbox("b")])];
        let is_wrong = |here: &str, pod: &str, container: &str| {
            objection(&nodes, here, &format!("uid-{pod}"), container).is_some()
        };
        assert!(is_wrong("n", "a", "c"), "it runs");
        assert!(!is_wrong("n", "a", "d"), "another of its containers does");
        assert!(is_wrong("m", "a", "d"), "but not on another machine");
        assert!(!is_wrong("n", "over", "c") && !is_wrong("m", "over", "c"), "it has ended");
        assert!(!is_wrong("n", "new", "c"));
    }
}
