//! The results of the work that runs beside a pod's task. They reach it through one channel.

use super::Task;
use podlife::{Answer, HookKind, ProbeKind};
use std::collections::BTreeMap;

/// A sender waits while the channel is full, so this limits only how many results are buffered.
pub(super) const EVENTS_MAX: usize = 16;

pub(crate) enum Event {
    Probed {
        container: String,
        id: String,
        kind: ProbeKind,
        answer: Answer,
    },
    Hooked {
        container: String,
        id: String,
        kind: HookKind,
        result: Result<(), String>,
    },
    Stopped {
        id: String,
        result: Result<(), String>,
    },
    Pulled {
        image: String,
        result: Result<(), String>,
    },
    /// No worker sends new connections to the pod any more. The number is that of the wait.
    Detached(u64),
    /// The bytes in each volume that has a limit.
    Measured(BTreeMap<String, i64>),
}

impl Task<'_> {
    /// Runs work that ends with this task, and sends its result.
    pub(super) fn spawn(&mut self, work: impl Future<Output = Event> + Send + 'static) {
        while self.background.try_join_next().is_some() {}
        let events = self.events.clone();
        self.background.spawn(crate::tasks::of_pod(async move { drop(events.send(work.await).await) }));
    }

    pub(super) async fn handle(&mut self, event: Event) {
        let note = match event {
            Event::Probed { container, id, kind, answer } => {
                podlife::answered(&self.container(&container), &id, kind, answer, &mut self.memory)
            }
            Event::Hooked { container, id, kind, result } => {
                podlife::hooked(&container, &id, kind, result, &mut self.memory)
            }
            Event::Stopped { id, result } => {
                self.report_lasting(super::stop::OPERATION, result);
                self.stops.remove(&id);
                self.shared.refresh().await;
                None
            }
            Event::Pulled { image, result } => {
                if let Some(pull) = self.images.pulls.get_mut(&image) {
                    pull.result = Some(result);
                }
                None
            }
            Event::Detached(wait) => {
                if wait == self.n_detachments {
                    podlife::detached(&mut self.memory);
                }
                None
            }
            Event::Measured(usage) => {
                self.files.is_measuring = false;
                podlife::measured(&self.assignment.pod, &usage, &mut self.memory)
            }
        };
        if let Some(note) = note {
            self.tell(&note);
        }
    }
}
