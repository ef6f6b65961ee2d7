//! Gangs: pods that are placed together or not at all.
//!
//! A gang that does not fit holds no room, so gangs cannot deadlock.

use crate::queue::Cure;
use crate::{Decision, Model, PodInfo};
use objects::scheduling::{GANG_SIZE_MAX, Gang};
use objects::{Key, Timestamp};
use std::cmp::Reverse;
use std::sync::Arc;

impl Model {
    pub(crate) fn place_gang(&mut self, first: &PodInfo, gang: &Gang) -> Vec<Decision> {
        let members = self.gangs.get(&(first.namespace.clone(), gang.name.clone())).into_iter().flatten();
        let (waiting, others): (Vec<&Key>, Vec<&Key>) = members.partition(|key| self.waits(key));
        let n_placed = others.iter().filter(|key| self.node_of(key).is_some()).count();
        let mut waiting: Vec<Arc<PodInfo>> = waiting.into_iter().filter_map(|key| self.pod(key)).collect();
        // The largest members have the fewest choices.
        waiting.sort_by_key(|pod| Reverse(pod.scored));
        let (mut bindings, mut unplaced, mut why) = (Vec::new(), Vec::new(), None);
        let (news, is_complete) = (self.news.clone(), n_placed + waiting.len() >= gang.size);
        for pod in &waiting {
            let ranking = (is_complete && bindings.len() < GANG_SIZE_MAX).then(|| self.rank(pod));
            match ranking.map(|ranking| ranking.best().ok_or(ranking.explanation)) {
                Some(Ok(slot)) => bindings.push((pod.key.clone(), self.assume_on(&pod.key, slot))),
                Some(Err(explanation)) => {
                    why = Some(explanation.to_string());
                    unplaced.push(pod);
                }
                None => {}
            }
        }
        let n_fitting = n_placed + bindings.len();
        let message = match why {
            Some(why) if n_fitting >= gang.size => why,
            Some(why) => format!("gang {} needs {} pods, but only {n_fitting} fit: {why}", gang.name, gang.size),
            None => format!("gang {} needs {} pods, but only {} exist", gang.name, gang.size, n_placed + waiting.len()),
        };
        let mut decisions = Vec::new();
        if n_fitting < gang.size {
            bindings.iter().for_each(|(pod, _)| self.forget(pod));
            (self.news, unplaced) = (news, waiting.iter().collect());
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
