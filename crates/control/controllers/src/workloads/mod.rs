//! Controllers that create and replace pods, and the code that they share.

pub(crate) mod auto_resize;
pub mod autoscaler;
pub(crate) mod burst;
pub(crate) mod claim;
pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod dependencies;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod followers;
pub(crate) mod history;
pub(crate) mod job;
pub(crate) mod replicaset;
pub(crate) mod rollout;
pub(crate) mod stateful_set;
pub(crate) mod strategy;
pub(crate) mod workload;
