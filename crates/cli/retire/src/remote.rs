//! The requests of a drain, to a real cluster.

use crate::application::Workload;
use crate::drain::{Cluster, WAIT_MAX_MS, must_leave};
use crate::host;
use anyhow::Result;
use cli_support::eprintln;
use objects::maintenance::REPLACE_FIRST;
use objects::node_failure::controller_of;
use objects::views::{Object, Pod};
use objects::{Timestamp, Value, json};
use std::time::Duration;
use volume_commands::api::{Api, Name, POLL_EVERY};
use volume_commands::moves as volume;
use volume_moves::Request;

pub(crate) struct Remote<'a> {
    pub(crate) api: &'a Api,
    pub(crate) node: &'a str,
    pub(crate) rate: Option<&'a str>,
}

impl Remote<'_> {
    /// The node's other volumes wait for these moves, so the rate applies to all of them first.
    fn change_running_moves(&self, volumes: &[host::Volume], rate: &str) -> Result<()> {
        let moving = host::claims(volumes).filter(|(_, volume)| objects::volumes::moves::is_moving(Object::of(volume)));
        for (claim, _) in moving {
            if let Some(requester) = volume::requester(self.api, &Name::of(claim))? {
                self.api.merge(
                    &requester.claim_path(),
                    &json!({"metadata": {"annotations": {volume_moves::RATE: rate}}}),
                )?;
            }
        }
        Ok(())
    }
}

impl Cluster for Remote<'_> {
    fn now(&self) -> Timestamp {
        cli_support::now()
    }

    fn pause(&self) {
        std::thread::sleep(POLL_EVERY);
    }

    fn report(&self, line: &str) {
        eprintln!("{line}");
    }

    fn pods_in(&self, namespace: &str) -> Result<Vec<Value>> {
        self.api.pods_in(namespace)
    }

    fn workload(&self, namespace: &str, workload: &Workload) -> Result<Value> {
        Ok(self.api.get(&inventory::resource(&workload.kind).path(namespace, &workload.name))?.unwrap_or_default())
    }

    fn evict(&self, pod: &Value) -> Result<Option<String>> {
        self.api.evict(pod)
    }

    fn replace_first(&self, pod: &Value) -> Result<()> {
        let patch = json!({"metadata": {"labels": {REPLACE_FIRST: Object::of(pod).uid()}}});
        self.api.merge(&Name::of(pod).path("Pod"), &patch).map(drop)
    }

    fn await_movable(&self, claim: &Name, to: &str) -> Result<()> {
        let is_of_job = |pod: &Value| must_leave(pod) && controller_of(Pod::of(pod)) == Some(("batch/v1", "Job"));
        let is_movable = || {
            let plan = self.api.plan_move(claim, to, false)?;
            let is_user = |pod: &Value| plan.pods.iter().any(|name| name == Object::of(pod).name());
            Ok(plan.blockers.is_empty()
                || !self.api.pods_in(&claim.namespace)?.iter().any(|pod| is_of_job(pod) && is_user(pod)))
        };
        crate::steps::wait(Duration::from_millis(WAIT_MAX_MS.unsigned_abs()), is_movable).map(drop)
    }

    fn move_volume(&self, claim: &Name, to: &str) -> Result<()> {
        let volumes = host::volumes(self.api, self.node)?;
        if host::claims(&volumes).all(|(own, _)| Name::of(own) != *claim) {
            return Ok(());
        }
        if let Some(rate) = self.rate {
            self.change_running_moves(&volumes, rate)?;
        }
        let requester = volume::requester(self.api, claim)?;
        if requester.is_none() {
            volume::request(self.api, claim, Some(&Request::To(to.into())), self.rate)?;
        }
        volume::finish(self.api, requester.as_ref().unwrap_or(claim), &Request::From(self.node.into()))
    }
}
