//! Gangs: pods that are placed together or not at all.
//!
//! A gang that does not fit holds no room, so gangs cannot deadlock.

use crate::queue::Cure;
use crate::{Decision, Model, PodInfo};
use compact_str::CompactString;
use objects::scheduling::{GANG, GANG_SIZE_MAX, Gang};
use objects::views::Job;
use objects::{Key, Record, Timestamp};
use std::cmp::Reverse;
use std::sync::Arc;

/// The orders in which a gang's members are tried.
const ATTEMPTS_MAX: usize = 3;

/// The gang and the controller of a pod that has succeeded.
pub(crate) fn succeeded_in(pod: &Record) -> Option<(String, CompactString)> {
    let owner = pod.header.controller().filter(|_| pod.header.phase.as_deref() == Some("Succeeded"))?;
    Some((pod.header.labels.get(GANG)?.to_string(), owner.uid.clone()))
}

/// How many members of its gang a Job has counted as succeeded.
#[derive(Debug, PartialEq)]
pub(crate) struct Progress {
    uid: CompactString,
    n_succeeded: usize,
}

impl Progress {
    /// `None` if the Job runs no gang, or no member has succeeded.
    pub(crate) fn of(job: &Record) -> Option<Progress> {
        job.view::<Job>().spec().template().label(GANG)?;
        let n_succeeded = job.view::<Job>().status().succeeded()?.try_into().ok()?;
        Some(Progress { uid: job.header.uid.clone(), n_succeeded })
    }
}

/// The outcome of placing members in one order.
#[derive(Default)]
struct Attempt {
    bindings: Vec<(Key, String)>,
    unplaced: Vec<Arc<PodInfo>>,
    why: Option<String>,
}

impl Model {
    fn attempt(&mut self, members: &[Arc<PodInfo>]) -> Attempt {
        let mut attempt = Attempt { unplaced: members.to_vec(), ..Attempt::default() };
        // A member may need another one that is placed after it.
        loop {
            let (n_before, mut why) = (attempt.bindings.len(), None);
            for pod in std::mem::take(&mut attempt.unplaced) {
                let ranking = (attempt.bindings.len() < GANG_SIZE_MAX).then(|| self.rank(&pod));
                match ranking.map(|ranking| ranking.best().ok_or(ranking.explanation)) {
                    Some(Ok(slot)) => attempt.bindings.push((pod.key.clone(), self.assume_on(&pod.key, slot))),
                    Some(Err(explanation)) => {
                        why = Some(explanation.to_string());
                        attempt.unplaced.push(pod);
                    }
                    None => {}
                }
            }
            if attempt.unplaced.is_empty() || attempt.bindings.len() == n_before {
                return Attempt { why, ..attempt };
            }
        }
    }

    /// The members of the current round of a Job that no longer need a place. Complete rounds do not count.
    fn n_succeeded(&self, pod: &PodInfo, gang: &Gang) -> usize {
        let is_sibling =
            |(name, owner): &&(String, CompactString)| *name == gang.name && Some(owner) == pod.owner.as_ref();
        let n_present = self.succeeded.values().filter(is_sibling).count();
        let job = self.gang_jobs.values().find(|job| Some(&job.uid) == pod.owner.as_ref());
        n_present.max(job.map_or(0, |job| job.n_succeeded)) % gang.size.max(1)
    }

    pub(crate) fn place_gang(&mut self, first: &PodInfo, gang: &Gang) -> Vec<Decision> {
        let members = self.gangs.get(&(first.namespace.clone(), gang.name.clone())).into_iter().flatten();
        let (waiting, others): (Vec<&Key>, Vec<&Key>) = members.partition(|key| self.waits(key));
        let n_placed = others.iter().filter(|key| self.node_of(key).is_some()).count() + self.n_succeeded(first, gang);
        let mut waiting: Vec<Arc<PodInfo>> = waiting.into_iter().filter_map(|key| self.pod(key)).collect();
        // The largest members have the fewest choices.
        waiting.sort_by_key(|pod| Reverse(pod.scored));
        let (news, mut order, mut attempt) = (self.news.clone(), waiting.clone(), Attempt::default());
        let is_uniform = waiting.windows(2).all(|pair| pair[0].template == pair[1].template);
        let n_attempts = if is_uniform { 1 } else { ATTEMPTS_MAX };
        for _ in (0..n_attempts).filter(|_| n_placed + waiting.len() >= gang.size) {
            attempt.bindings.iter().for_each(|(pod, _)| self.forget(pod));
            // The members that found no room go first.
            order.sort_by_key(|pod| attempt.unplaced.iter().all(|unplaced| unplaced.key != pod.key));
            attempt = self.attempt(&order);
            if n_placed + attempt.bindings.len() >= gang.size {
                break;
            }
        }
        let Attempt { bindings, mut unplaced, why } = attempt;
        let n_fitting = n_placed + bindings.len();
        let message = match why {
            Some(why) if n_fitting >= gang.size => why,
            Some(why) => format!("gang {} needs {} pods, but only {n_fitting} fit: {why}", gang.name, gang.size),
            None => format!("gang {} needs {} pods, but only {} exist", gang.name, gang.size, n_placed + waiting.len()),
        };
        let mut decisions = Vec::new();
        if n_fitting < gang.size {
            bindings.iter().for_each(|(pod, _)| self.forget(pod));
            (self.news, unplaced) = (news, waiting);
        } else if !bindings.is_empty() {
            decisions.push(Decision::BindTogether(bindings));
        }
        for pod in unplaced {
            self.queue.park(&pod.key, &Cure::ALL);
            decisions.push(Decision::Unschedulable { pod: pod.key.clone(), message: message.clone() });
        }
        decisions
    }

    /// Each waiting member of a gang with a time-out, and when it fails. The time counts from the oldest waiting member.
    pub fn gang_deadlines(&self) -> Vec<(Key, Timestamp)> {
        let of_gang = |members: &std::collections::BTreeSet<Key>| {
            let waiting: Vec<Arc<PodInfo>> =
                members.iter().filter(|key| self.waits(key)).filter_map(|key| self.pod(key)).collect();
            let since = Timestamp(waiting.iter().map(|pod| pod.created).min().unwrap_or(0));
            waiting
                .into_iter()
                .filter_map(move |pod| Some((pod.key.clone(), since.plus_ms(pod.gang.as_ref()?.timeout_ms?))))
        };
        self.gangs.values().flat_map(of_gang).collect()
    }
}
