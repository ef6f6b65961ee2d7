//! Watchers of pods through the API: they list, or are shown what is there first, watch with and without a selector, take
//! bookmarks and resume on other masters.

use crate::Twin;
use crate::chronicle::{Item, Sitting};
use crate::cluster::{Asked, Cluster};
use crate::network::Host;
use crate::tenants::{NAMESPACE, call, request};
use crate::world::Phase;
use api::watch::{Shown, Watch};
use api::{Reply, Request, Verb};
use front::Answer;
use front::turns::{POSITION_EVERY, Turn, Turns};
use objects::{Value, ValueExt, json, registry};
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// One who follows the pods of an app, or all.
pub(crate) struct Onlooker {
    cluster: Arc<Cluster>,
    who: String,
    app: Option<String>,
    rng: Rng,
    /// Up to where it knows everything; `None` until it has begun, and when it has to begin anew.
    position: Option<u64>,
    /// What a list has told there is at that position, until it watches from there.
    listed: Option<Vec<(u64, String)>>,
    /// It goes on where the connection before ended.
    resumes: bool,
    /// Its last connection lost what was on its way. It is judged by where it has come to, so it resumes however late it is.
    is_broken_off: bool,
}

impl Onlooker {
    pub(crate) fn new(cluster: &Arc<Cluster>, number: usize, app: Option<String>) -> Onlooker {
        let who = format!("onlooker-{number}");
        cluster.chronicle.lock().watchers.insert(who.clone());
        let (cluster, rng) = (cluster.clone(), cluster.fork_rng());
        Onlooker { cluster, who, app, rng, position: None, listed: None, resumes: false, is_broken_off: false }
    }

    pub(crate) async fn run(mut self, mut phase: watch::Receiver<Phase>) {
        while *phase.borrow() != Phase::Over || self.is_broken_off {
            if *phase.borrow() == Phase::Torment && self.rng.chance(1, 4) {
                sleep(Duration::from_millis(self.rng.below(3_000))).await;
            }
            let i = self.rng.below(self.cluster.n_masters() as u64) as usize;
            let Some(host) = self.cluster.network.host(i) else {
                sleep(Duration::from_millis(50)).await;
                continue;
            };
            match self.begin(i, host.boot).await {
                // Answered by a later boot, perhaps, which knows more than what is left of this one.
                Some(_) if self.cluster.network.host(i).is_none_or(|now| now.boot != host.boot) => {
                    self.cluster.trace.note(format_args!("{} finds that {i} has ended meanwhile", self.who));
                }
                Some(watch) => self.sit((i, &host), watch, &mut phase).await,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    fn request(&self, verb: Verb) -> Request {
        let mut request = request(verb, registry::POD, "");
        let leaks = verb == Verb::Watch && self.is_planted(Twin::LeakyWatch);
        if let Some(app) = self.app.as_ref().filter(|_| !leaks) {
            request.options.label_selector = format!("app={app}");
        }
        request
    }

    /// Connects, after a list where it needs one. `None` when that came to nothing.
    async fn begin(&mut self, i: usize, boot: u64) -> Option<Watch> {
        let mut ask = self.request(Verb::Watch);
        ask.options.allow_bookmarks = true;
        if self.position.is_none() && self.rng.chance(1, 3) {
            ask.options.send_initial_events = self.rng.chance(1, 2);
        } else {
            if self.position.is_none() {
                self.position = Some(self.list(i).await?);
            }
            let late = if self.is_planted(Twin::LateWatch) { HASTE } else { 0 };
            ask.options.resource_version = self.position.map(|position| position + late);
        }
        let forgets = self.is_planted(Twin::ForgettingWatch) && self.position.is_some() && self.rng.chance(1, 8);
        match call(&self.cluster, i, ask, ()).await {
            Asked::Answered(Ok(Answer::Watch(watch))) if !forgets => Some(watch),
            Asked::Answered(Err(status)) if status.code != 410 => None,
            Asked::Answered(Ok(Answer::Watch(_)) | Err(_)) => {
                self.forget(i, boot);
                None
            }
            Asked::Answered(_) | Asked::Lost | Asked::Down => None,
        }
    }

    /// Asks for what there is, sometimes a page at a time, each of any master.
    async fn list(&mut self, mut i: usize) -> Option<u64> {
        let mut ask = self.request(Verb::List);
        ask.options.limit = if self.rng.chance(1, 2) { 2 } else { 0 };
        let mut present = Vec::new();
        loop {
            let Asked::Answered(Ok(Answer::Reply(Reply::List(page)))) = call(&self.cluster, i, ask.clone(), ()).await
            else {
                return None;
            };
            present.extend(page.items.iter().map(|json| {
                let object: Value = serde_json::from_slice(json).unwrap_or_default();
                (object.text("metadata.resourceVersion").parse().unwrap_or(0), object.text("metadata.name").into())
            }));
            if page.continue_token.is_empty() {
                self.listed = Some(present);
                return Some(page.revision.0);
            }
            ask.options.continue_token = page.continue_token;
            i = self.rng.below(self.cluster.n_masters() as u64) as usize;
        }
    }

    /// A master does not know any more what came after its position.
    fn forget(&mut self, i: usize, boot: u64) {
        if let Some(position) = self.position {
            self.cluster.was_forgotten(i, boot, position);
        }
        (self.position, self.listed, self.resumes) = (None, None, false);
    }

    /// Takes in what one connection shows until that ends, or it moves on to another master.
    async fn sit(&mut self, (i, host): (usize, &Host), mut watch: Watch, phase: &mut watch::Receiver<Phase>) {
        let Some(office) = host.office.as_ref() else { return };
        let mut sitting = Sitting {
            who: self.who.clone(),
            kind: registry::POD,
            namespace: NAMESPACE.into(),
            app: self.app.clone(),
            // What it asked for, whatever the watch says.
            from: self.position.unwrap_or(watch.position().0),
            present: self.listed.take(),
            items: Vec::new(),
        };
        let mut begins_with_all = self.position.is_none();
        let mut turns = Turns::new(&office.front.store, registry::POD, Instant::now() + POSITION_EVERY);
        let moves_at = Instant::now() + Duration::from_millis(self.rng.below(6_000));
        let mut turn = turns.next().await;
        let expired = loop {
            let Turn::Look(view) = turn else { break false };
            let Ok(shown) = watch.next(&view) else { break true };
            let mut items: Vec<Item> = shown.iter().filter_map(|shown| self.item(shown)).collect();
            if std::mem::take(&mut begins_with_all) {
                (sitting.from, sitting.present) = (watch.position().0, Some(present(&mut items)));
            }
            self.plant(&sitting, &mut items);
            sitting.items.extend(items);
            sitting.items.push(Item::Caught(watch.position().0));
            if turns.is_position_due() || self.rng.chance(1, 8) {
                sitting.items.extend(self.item(&watch.bookmark()));
            }
            turn = tokio::select! {
                biased;
                () = host.ended() => break false,
                _ = phase.wait_for(|phase| *phase == Phase::Over) => break false,
                () = tokio::time::sleep_until(moves_at) => break false,
                turn = turns.next() => turn,
            };
        };
        (self.position, self.resumes) = (Some(sitting.position()), true);
        self.is_broken_off = !expired && *phase.borrow() != Phase::Over && self.rng.chance(1, 4);
        if expired {
            self.forget(i, host.boot);
        } else if self.is_broken_off {
            sitting.break_off(&mut self.rng);
            self.position = Some(sitting.position());
        }
        self.cluster.trace.note(format_args!(
            "{} has seen {} from {} to {} at {i}",
            self.who,
            sitting.items.len(),
            sitting.from,
            sitting.position()
        ));
        self.cluster.chronicle.lock().sittings.push(sitting);
    }

    fn is_planted(&self, twin: Twin) -> bool {
        self.cluster.twin == Some(twin)
    }

    /// What a planted fault makes of a batch.
    fn plant(&self, sitting: &Sitting, items: &mut Vec<Item>) {
        match self.cluster.twin {
            Some(Twin::SwappingWatch) if items.len() > 1 => items.swap(0, 1),
            Some(Twin::RepeatingWatch) => items.extend(items.last().cloned()),
            Some(Twin::TornWatch) if items.len() > 1 => {
                if let Item::Event { revision, .. } = items[0] {
                    items.insert(1, Item::Caught(revision));
                }
            }
            Some(Twin::LeapingWatch) if self.resumes && sitting.shown().next().is_none() && !items.is_empty() => {
                items.remove(0);
            }
            _ => {}
        }
    }

    /// `None` where a planted fault keeps it back.
    fn item(&self, shown: &Shown) -> Option<Item> {
        let object: Value = serde_json::from_slice(shown.json()).unwrap_or_default();
        let revision: u64 = object.text("metadata.resourceVersion").parse().unwrap_or(0);
        let name = object.text("metadata.name");
        let (mut ty, mut json) = (shown.type_name(), shown.json().clone());
        match shown {
            Shown::Bookmark(_) if self.is_planted(Twin::HastyWatch) => return Some(Item::Bookmark(revision + HASTE)),
            Shown::Bookmark(_) => return Some(Item::Bookmark(revision)),
            Shown::Deleted(_) if self.is_planted(Twin::DeafWatch) && self.app.is_some() => return None,
            Shown::Deleted(_) if self.is_planted(Twin::BareWatch) => {
                json = json!({"metadata": {"name": name, "resourceVersion": revision.to_string()}}).to_string().into();
            }
            Shown::Modified(_) if self.is_planted(Twin::MistakenWatch) => ty = "ADDED",
            Shown::Added(_) | Shown::Modified(_) | Shown::Deleted(_) => {}
        }
        Some(Item::Event { ty, revision, name: name.into(), json })
    }
}

/// So far ahead are the bookmarks of `HastyWatch`, and the beginnings of `LateWatch`.
const HASTE: u64 = 5;

/// Takes what a watch shows first, what is there, out of its first batch: revisions and names.
fn present(items: &mut Vec<Item>) -> Vec<(u64, String)> {
    let mut present = Vec::new();
    items.retain(|item| match item {
        Item::Event { revision, name, .. } => {
            present.push((*revision, name.clone()));
            false
        }
        Item::Bookmark(_) | Item::Caught(_) => true,
    });
    present
}
