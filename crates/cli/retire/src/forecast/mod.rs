//! Rehearses the emptying of a node on a copy of the state, with the scheduler's own rules. Each placement counts for the
//! later ones, and `drain` then acts in the same order.
//!
//! Pure. The order is: the volumes with their pods, the other pods, and then a trial of every workload that has no pod.

mod budgets;
mod pods;
mod volumes;

use crate::snapshot::Snapshot;
use anyhow::Result;
use api::future_pods::{self, FuturePod};
use objects::views::{Node, PodDisruptionBudget};
use objects::{Key, Record, Timestamp, registry};
use scheduler::{Decision, Model, PodInfo};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use volume_commands::api::Name;
use volume_moves::Need;

const CORDON: &str = "node.kubernetes.io/unschedulable";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Goal {
    Retire,
    /// The host will return, so what is tied to it can stay.
    Drain {
        moves_volumes: bool,
    },
}

#[derive(Clone, Copy)]
pub(crate) struct Question<'a> {
    pub(crate) node: &'a str,
    pub(crate) goal: Goal,
    /// The target of all volumes.
    pub(crate) to: Option<&'a str>,
    /// By the handle of each volume.
    pub(crate) needs: &'a BTreeMap<String, Need>,
    /// The masters start a replacement before they delete a pod.
    pub(crate) can_replace_first: bool,
    pub(crate) now: Timestamp,
}

/// Claims that move together.
#[derive(Debug)]
pub(crate) struct VolumeMove {
    pub(crate) claims: Vec<Name>,
    /// `None` if the move is blocked.
    pub(crate) to: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fate {
    /// Its volume's move evicts it.
    FollowsVolume {
        to: String,
    },
    ReplacedFirst {
        to: String,
    },
    /// Without a node, the replacement waits until the host is back or removed.
    Evicted {
        to: Option<String>,
    },
    /// It belongs to a Job, and may finish.
    Awaited,
    Stays {
        why: String,
    },
}

#[derive(Debug)]
pub(crate) struct PodFate {
    pub(crate) name: Name,
    pub(crate) uid: String,
    pub(crate) fate: Fate,
}

#[derive(Debug, Default)]
pub(crate) struct Forecast {
    pub(crate) moves: Vec<VolumeMove>,
    pub(crate) pods: Vec<PodFate>,
    pub(crate) notes: BTreeSet<String>,
    pub(crate) losses: BTreeSet<String>,
    pub(crate) blockers: BTreeSet<String>,
}

struct Rehearsal<'a> {
    question: Question<'a>,
    /// The state at the start.
    before: &'a View,
    snapshot: Snapshot,
    model: Model,
    /// By budget: its pods that stay down for as long as the host does.
    n_down: BTreeMap<Key, i64>,
    forecast: Forecast,
}

fn name_of(key: &Key) -> Name {
    Name { namespace: key.namespace.to_string(), name: key.name.to_string() }
}

impl Goal {
    pub(crate) fn moves_volumes(self) -> bool {
        self != Goal::Drain { moves_volumes: false }
    }
}

impl Rehearsal<'_> {
    /// The rehearsed state, to which this also brings the model.
    fn synced(&mut self) -> View {
        let view = self.snapshot.view();
        self.model.sync(&view);
        view
    }

    /// Starts the pods that have waited for a node, and fit now. They compete with the next replacement.
    fn place_waiting(&mut self) -> Result<View> {
        loop {
            let view = self.synced();
            let decisions = scheduler::place(&mut self.model, usize::MAX);
            let mut bindings = Vec::new();
            for decision in decisions {
                match decision {
                    Decision::Bind { pod, node } => bindings.push((pod, node)),
                    Decision::BindTogether(members) => bindings.extend(members),
                    Decision::Preempt { .. } | Decision::Unschedulable { .. } | Decision::Gated { .. } => {}
                }
            }
            if bindings.is_empty() {
                return Ok(view);
            }
            for (pod, node) in bindings.iter().filter_map(|(key, node)| Some((view.get(key)?, node))) {
                self.start(pod.value(), node)?;
            }
        }
    }

    fn node_key(&self) -> Key {
        Key::new(registry::NODE, "", self.question.node)
    }

    fn set_cordon(&mut self, is_cordoned: bool) -> Result<()> {
        self.snapshot.change(&self.node_key(), |node| {
            let taints = Node::of(node).spec().taints().iter().filter(|taint| taint.key() != CORDON);
            let taints = objects::Value::from_iter(taints.map(|taint| taint.to_value()));
            Node::edit(node).spec().taints().set(taints);
            Node::edit(node).spec().unschedulable().set(is_cordoned);
        })
    }

    /// The copy lacks the custom resources that some budgets count. The masters still enforce those.
    fn forget_uncountable_budgets(&mut self) -> Result<()> {
        for budget in self.before.list(registry::POD_DISRUPTION_BUDGET, "", None) {
            let counted = api::disruption::with_status(budget, self.before, self.question.now);
            if PodDisruptionBudget::of(&counted).status().conditions().find("DisruptionAllowed").reason()
                == "SyncFailed"
            {
                self.snapshot.remove(&budget.key)?;
            }
        }
        Ok(())
    }

    /// Why a pod that is created now would find no node.
    fn obstacle(&mut self, pod: &Record, node_name: &str) -> Option<String> {
        let view = self.synced();
        if node_name.is_empty() {
            return self.model.obstacle(&PodInfo::of(pod, &view));
        }
        let node = view.get(&Key::new(registry::NODE, "", node_name));
        node.is_none().then(|| "its template sets spec.nodeName".into())
    }

    /// The next pods of the workloads that could start one now, and that have none of their own kind on another node.
    fn runnable<'a>(&mut self, before: &'a View) -> Vec<(FuturePod<'a>, Record)> {
        let mut runnable = Vec::new();
        for pod in future_pods::of_namespace("", before) {
            let is_batch = [registry::JOB, registry::CRON_JOB].contains(&pod.workload.key.kind);
            if (is_batch || pod.is_idle(before))
                && let Some(record) = pod.record(before, self.question.now)
                && self.obstacle(&record, pod.node_name()).is_none()
            {
                runnable.push((pod, record));
            }
        }
        runnable
    }
}

pub(crate) fn forecast(before: &View, question: Question) -> Result<Forecast> {
    let mut rehearsal = Rehearsal {
        question,
        before,
        snapshot: Snapshot::of(before),
        model: Model::default(),
        n_down: BTreeMap::new(),
        forecast: Forecast::default(),
    };
    rehearsal.forget_uncountable_budgets()?;
    // An interrupted run has left the cordon.
    rehearsal.set_cordon(false)?;
    rehearsal.finish_jobs()?;
    let runnable = rehearsal.runnable(before);
    rehearsal.set_cordon(true)?;
    if question.goal.moves_volumes() {
        rehearsal.move_volumes()?;
    }
    let unplaced = rehearsal.replace_pods()?;
    rehearsal.place_last(unplaced)?;
    if rehearsal.forecast.moves.iter().all(|one| one.to.is_some()) {
        for (pod, record) in runnable {
            let Some(why) = rehearsal.obstacle(&record, pod.node_name()) else { continue };
            let namespace = &pod.workload.key.namespace;
            let loss =
                format!("the {} in namespace {namespace}, whose next pod could run nowhere: {why}", pod.describe());
            rehearsal.forecast.losses.insert(loss);
        }
    }
    Ok(rehearsal.forecast)
}
