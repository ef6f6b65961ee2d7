//! Starts and removes an empty pod, which tells a fault of the host from a fault of one pod.

use super::cri::runtime_service_client::RuntimeServiceClient;
use super::{QUICK, SLOW, cri, failed, request, within};
use crate::Error;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Its value is the parent of the worker's cgroups. A trial lacks the worker's label, so it is not listed as a pod.
const LABEL: &str = "balsa.dev/trial";
const NAME: &str = "balsa-trial";
/// A trial costs about 0.2 s of CPU time, and any pod that fails can cause one.
const PAUSE: Duration = Duration::from_secs(5);
/// Errors contain IDs, so each would be a new status of the Node.
const MESSAGE_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Started,
    Failed(String),
    /// containerd did not respond in time.
    Unknown,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Network {
    Host,
    Pod,
}

pub(super) struct Trial {
    pub(super) channel: Channel,
    pub(super) cgroup_parent: String,
}

impl Trial {
    /// An empty `handler` selects the default one.
    pub(super) async fn run(&self, handler: &str, network: Network) -> Outcome {
        // All trials have one name, and would remove each other.
        static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _turn = TURN.lock().await;
        // containerd would reject the name while an interrupted trial exists.
        if let Err(status) = self.remove().await {
            tracing::warn!(error = status.message(), "cannot remove an earlier trial pod");
            return Outcome::Unknown;
        }
        let call = cri::RunPodSandboxRequest { config: Some(self.config(network)), runtime_handler: handler.into() };
        let started = within(SLOW, self.client().run_pod_sandbox(request(call, SLOW))).await;
        if let Err(status) = self.remove().await {
            tracing::warn!(error = status.message(), "cannot remove the trial pod");
        }
        match started {
            Ok(_) => Outcome::Started,
            Err(status) if matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) => Outcome::Unknown,
            Err(status) => match failed(status) {
                Error::Unreachable(_) => Outcome::Unknown,
                error => Outcome::Failed(error.to_string()),
            },
        }
    }

    fn client(&self) -> RuntimeServiceClient<Channel> {
        RuntimeServiceClient::new(self.channel.clone())
    }

    fn config(&self, network: Network) -> cri::PodSandboxConfig {
        let (mode, hostname) = match network {
            Network::Host => (cri::NamespaceMode::Node, ""),
            Network::Pod => (cri::NamespaceMode::Pod, NAME),
        };
        let namespaces = cri::NamespaceOption { network: mode.into(), ..Default::default() };
        let uid = format!("{NAME}{}", self.cgroup_parent.replace('/', "-"));
        cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata { name: NAME.into(), uid, namespace: NAME.into(), attempt: 0 }),
            hostname: hostname.into(),
            // Without a server, containerd copies the host's resolv.conf, which can be missing.
            dns_config: Some(cri::DnsConfig { servers: vec!["127.0.0.1".into()], ..Default::default() }),
            labels: [(LABEL.into(), self.cgroup_parent.clone())].into(),
            linux: Some(cri::LinuxPodSandboxConfig {
                cgroup_parent: self.cgroup_parent.clone(),
                security_context: Some(cri::LinuxSandboxSecurityContext {
                    namespace_options: Some(namespaces),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    async fn remove(&self) -> Result<(), Status> {
        let label_selector = [(LABEL.into(), self.cgroup_parent.clone())].into();
        let filter = Some(cri::PodSandboxFilter { label_selector, ..Default::default() });
        let listing = request(cri::ListPodSandboxRequest { filter }, QUICK);
        for sandbox in within(QUICK, self.client().list_pod_sandbox(listing)).await?.items {
            let stop = cri::StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
            within(SLOW, self.client().stop_pod_sandbox(request(stop, SLOW))).await?;
            let removal = cri::RemovePodSandboxRequest { pod_sandbox_id: sandbox.id };
            within(SLOW, self.client().remove_pod_sandbox(request(removal, SLOW))).await?;
        }
        Ok(())
    }
}

/// What the trials have shown so far.
#[derive(Default)]
struct Evidence {
    /// The error of a failed trial, and its time.
    failure: Option<(String, Instant)>,
    /// A pod has failed to start since the last trial began.
    is_suspected: bool,
    /// The first trial has a result, or was not needed.
    has_first_result: bool,
    is_running: bool,
    ended: Option<Instant>,
}

impl Evidence {
    /// Whether the caller must run a trial now, and then call `end`.
    fn begin(&mut self, now: Instant) -> bool {
        let is_needed = self.is_suspected || self.failure.is_some();
        if !is_needed || self.is_running || self.ended.is_some_and(|ended| now < ended + PAUSE) {
            return false;
        }
        (self.is_suspected, self.is_running) = (false, true);
        true
    }

    fn end(&mut self, outcome: Outcome, now: Instant) {
        (self.is_running, self.ended) = (false, Some(now));
        let has_recent_message = self.failure.as_ref().is_some_and(|(_, at)| now < *at + MESSAGE_LIFETIME);
        match outcome {
            Outcome::Started => self.failure = None,
            Outcome::Failed(why) if !has_recent_message => self.failure = Some((why, now)),
            Outcome::Failed(_) | Outcome::Unknown => {}
        }
    }
}

/// Runs a trial at first and after a pod has failed to start, and repeats it for as long as it fails.
pub(super) struct Monitor {
    trial: Trial,
    evidence: Mutex<Evidence>,
}

impl Monitor {
    pub(super) fn new(trial: Trial) -> Arc<Monitor> {
        Arc::new(Monitor { trial, evidence: Mutex::default() })
    }

    pub(super) fn suspect(&self) {
        self.evidence.lock().is_suspected = true;
    }

    pub(super) fn record_failure(&self, why: String) {
        self.evidence.lock().failure = Some((why, Instant::now()));
    }

    /// Runs the first trial in the pod network, so that a node is not ready before it has started a pod. A runtime that has
    /// sandboxes needs none.
    pub(super) async fn try_first(&self) -> Result<(), Error> {
        if self.evidence.lock().has_first_result {
            return Ok(());
        }
        let listing = request(cri::ListPodSandboxRequest::default(), QUICK);
        let sandboxes = within(QUICK, self.trial.client().list_pod_sandbox(listing)).await.map_err(failed)?.items;
        if sandboxes.iter().all(|sandbox| sandbox.labels.contains_key(LABEL)) {
            match self.trial.run("", Network::Pod).await {
                Outcome::Unknown => return Err(Error::Failed("the trial pod did not start in time".into())),
                outcome => self.evidence.lock().end(outcome, Instant::now()),
            }
        }
        self.evidence.lock().has_first_result = true;
        Ok(())
    }

    /// Returns the latest result, and starts a trial in the background if one is due.
    pub(super) fn check(self: &Arc<Self>) -> Result<(), Error> {
        let mut evidence = self.evidence.lock();
        if evidence.begin(Instant::now()) {
            let monitor = self.clone();
            tokio::spawn(async move {
                let outcome = monitor.trial.run("", Network::Pod).await;
                monitor.evidence.lock().end(outcome, Instant::now());
            });
        }
        evidence.failure.as_ref().map_or(Ok(()), |(why, _)| Err(Error::CannotStartPods(why.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_pods_cause_one_trial_at_a_time_and_no_report() {
        let (mut evidence, start) = (Evidence::default(), Instant::now());
        assert!(!evidence.begin(start));
        evidence.is_suspected = true;
        assert!(evidence.begin(start));
        evidence.is_suspected = true;
        assert!(!evidence.begin(start + 2 * PAUSE), "a trial is running");
        evidence.end(Outcome::Started, start);
        assert!(evidence.failure.is_none() && !evidence.begin(start + PAUSE / 2) && evidence.begin(start + PAUSE));
    }

    #[test]
    fn a_failure_lasts_until_a_trial_starts() {
        let (mut evidence, start) = (Evidence { is_suspected: true, ..Evidence::default() }, Instant::now());
        let failed = |why: &str| Outcome::Failed(why.into());
        for (seconds, outcome, expected) in [
            (0, failed("first"), Some("first")),
            (5, Outcome::Unknown, Some("first")),
            (10, failed("second"), Some("first")),
            (60, failed("third"), Some("third")),
            (65, Outcome::Started, None),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert!(evidence.begin(now));
            evidence.end(outcome, now);
            assert_eq!(evidence.failure.as_ref().map(|(why, _)| why.as_str()), expected, "at {seconds} s");
        }
        assert!(!evidence.begin(start + 100 * PAUSE));
    }
}
