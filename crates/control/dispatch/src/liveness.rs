//! When each worker was last heard, by this master or, as they report it, by the others.
//!
//! Heartbeats never touch the Raft log. Every master keeps this; only the leader's is asked.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// Starts the heartbeat key of a master. No node name contains a slash.
const MASTER_PREFIX: &str = "master/";
/// Starts the key under which a master reports its public address.
const PUBLIC_PREFIX: &str = "public/";
/// A master is no longer live after four missed heartbeats.
const MASTER_SILENCE_MAX_MS: u64 = 2_000;

const REMEMBERED_MS: u64 = 600_000;

/// How often `Liveness::pulse` must be called.
pub const PULSE_EVERY: Duration = Duration::from_millis(500);
/// After a longer time without a pulse, this process was frozen or starved, and could not have received heartbeats.
const PULSE_GAP_MAX: Duration = Duration::from_millis(1_500);

pub struct Liveness {
    heard: Mutex<BTreeMap<String, Instant>>,
    /// Nodes heard on a session of this master.
    own: Mutex<BTreeMap<String, Instant>>,
    /// Since when this master judges: silence before it does not count.
    since: Mutex<Instant>,
    /// Identifies the window that started at `since`.
    window: Mutex<u64>,
    presence: Mutex<Presence>,
}

/// When this process was running.
#[derive(Default)]
struct Presence {
    last_pulse: Option<Instant>,
    /// The times in which it was not, within `REMEMBERED_MS`.
    absences: Vec<Range<Instant>>,
}

impl Presence {
    /// The absence that no pulse has ended yet.
    fn current_absence(&self, now: Instant) -> Option<Range<Instant>> {
        let last = self.last_pulse.filter(|last| now.saturating_duration_since(*last) > PULSE_GAP_MAX)?;
        Some(last + PULSE_EVERY..now)
    }

    /// The milliseconds from `then` to `now` in which this process was running.
    fn ms_since(&self, then: Instant, now: Instant) -> u64 {
        let absences = self.absences.iter().cloned().chain(self.current_absence(now));
        let absent_ms: u64 = absences.map(|absence| ms_since(absence.start.max(then), absence.end)).sum();
        ms_since(then, now).saturating_sub(absent_ms)
    }
}

impl Default for Liveness {
    fn default() -> Liveness {
        Liveness {
            heard: Mutex::default(),
            own: Mutex::default(),
            since: Mutex::new(Instant::now()),
            window: Mutex::default(),
            presence: Mutex::default(),
        }
    }
}

/// Whole milliseconds from `then` to `now`; 0 when `then` is the later one.
fn ms_since(then: Instant, now: Instant) -> u64 {
    now.saturating_duration_since(then).as_millis() as u64
}

impl Liveness {
    pub(crate) fn beat(&self, node: &str) {
        self.beat_at(node, Instant::now());
    }

    /// The same, only if the node has a session here.
    pub(crate) fn beat_in_session(&self, node: &str) {
        let now = Instant::now();
        let has_session = self.own.lock().get_mut(node).map(|at| *at = now).is_some();
        if has_session {
            self.heard.lock().insert(node.into(), now);
        }
    }

    fn beat_at(&self, node: &str, now: Instant) {
        self.own.lock().insert(node.into(), now);
        self.heard.lock().insert(node.into(), now);
    }

    pub(crate) fn is_heard_here_since(&self, node: &str, since: Instant) -> bool {
        self.own.lock().get(node).is_some_and(|at| *at >= since)
    }

    pub(crate) fn session_ended(&self, node: &str) {
        self.own.lock().remove(node);
    }

    /// What this master's sessions say, for the leader.
    pub fn own_silent_ms(&self) -> BTreeMap<String, u64> {
        self.own_at(Instant::now())
    }

    fn own_at(&self, now: Instant) -> BTreeMap<String, u64> {
        self.own.lock().iter().map(|(node, at)| (node.clone(), ms_since(*at, now))).collect()
    }

    /// Peers' word: when each of their nodes was last heard.
    pub fn reported(&self, reported: BTreeMap<String, Instant>) {
        let mut heard = self.heard.lock();
        for (node, at) in reported {
            heard.entry(node).and_modify(|known| *known = at.max(*known)).or_insert(at);
        }
    }

    /// The key under which a master reports its own heartbeat.
    pub fn master_key(api_address: SocketAddr) -> String {
        format!("{MASTER_PREFIX}{api_address}")
    }

    /// The inverse of `master_key`; `None` for the name of a node.
    pub fn master_of(key: &str) -> Option<SocketAddr> {
        key.strip_prefix(MASTER_PREFIX)?.parse().ok()
    }

    /// The API addresses of the live masters, with `own`; `None` until a new leader has waited for their heartbeats.
    pub fn masters(&self, own: Option<SocketAddr>) -> Option<Vec<SocketAddr>> {
        let (heard, now) = (self.heard.lock(), Instant::now());
        let is_recent = |at: Instant| ms_since(at, now) < MASTER_SILENCE_MAX_MS;
        let masters = heard
            .range(MASTER_PREFIX.to_string()..)
            .map_while(|(key, at)| Some((key.strip_prefix(MASTER_PREFIX)?, at)));
        let live = masters.filter(|(_, at)| is_recent(**at)).filter_map(|(address, _)| address.parse().ok());
        let live: BTreeSet<SocketAddr> = live.chain(own).collect();
        (!is_recent(*self.since.lock())).then(|| live.into_iter().collect())
    }

    /// The key under which a master reports its public address, as `HOST:PORT`.
    pub fn public_key(api_address: SocketAddr, public: &str) -> String {
        format!("{PUBLIC_PREFIX}{api_address}/{public}")
    }

    /// The public address that a master has reported with its last heartbeat.
    pub fn public_address(&self, api_address: SocketAddr) -> Option<String> {
        let (heard, prefix) = (self.heard.lock(), Liveness::public_key(api_address, ""));
        let last = *heard.get(&Liveness::master_key(api_address))?;
        let all = heard.range(prefix.clone()..).map_while(|(key, at)| Some((*at, key.strip_prefix(&prefix)?)));
        let (at, address) = all.max()?;
        (ms_since(at, last) < MASTER_SILENCE_MAX_MS).then(|| address.into())
    }

    /// A new leader gives every node a full window.
    pub fn start_window(&self) {
        *self.since.lock() = Instant::now();
    }

    pub fn name_window(&self, id: u64) {
        *self.window.lock() = id;
    }

    /// The ID of the current window, and its age in milliseconds.
    pub fn window(&self) -> (u64, i64) {
        (*self.window.lock(), ms_since(*self.since.lock(), Instant::now()) as i64)
    }

    /// How long a node has been silent while this process was running.
    pub fn silent_ms(&self, node: &str) -> i64 {
        self.silent_at(node, Instant::now())
    }

    fn silent_at(&self, node: &str, now: Instant) -> i64 {
        let since = *self.since.lock();
        let last_heard = self.heard.lock().get(node).map_or(since, |at| since.max(*at));
        self.presence.lock().ms_since(last_heard, now) as i64
    }

    /// Records that this process is running.
    pub fn pulse(&self) {
        self.pulse_at(Instant::now());
    }

    fn pulse_at(&self, now: Instant) {
        let mut presence = self.presence.lock();
        let ended = presence.current_absence(now);
        presence.absences.retain(|absence| ms_since(absence.end, now) < REMEMBERED_MS);
        presence.absences.extend(ended);
        presence.last_pulse = Some(now);
    }

    /// Forgets the nodes that have been silent for so long that the exact time does not matter.
    pub fn forget_old(&self) {
        self.forget_at(Instant::now());
    }

    fn forget_at(&self, now: Instant) {
        let presence = self.presence.lock();
        self.heard.lock().retain(|_, at| presence.ms_since(*at, now) < REMEMBERED_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "a";

    fn silent(liveness: &Liveness, now: Instant) -> i64 {
        liveness.silent_at(A, now)
    }

    fn after(ms: u64) -> (Liveness, Instant) {
        let liveness = Liveness::default();
        let start = *liveness.since.lock();
        (liveness, start + Duration::from_millis(ms))
    }

    #[test]
    fn silence_counts_from_the_last_beat() {
        let (liveness, start) = after(0);
        liveness.beat_at(A, start + Duration::from_millis(700));
        assert_eq!(silent(&liveness, start + Duration::from_millis(3_000)), 2_300);
    }

    #[test]
    fn silence_before_taking_office_does_not_count() {
        let (liveness, start) = after(0);
        liveness.beat_at(A, start);
        let office = start + Duration::from_secs(60);
        *liveness.since.lock() = office;
        assert_eq!(silent(&liveness, office + Duration::from_millis(1_500)), 1_500);
    }

    #[test]
    fn a_node_never_heard_is_silent_since_taking_office() {
        let (liveness, now) = after(2_500);
        assert_eq!(silent(&liveness, now), 2_500);
    }

    #[test]
    fn the_newest_word_of_any_master_counts() {
        let (liveness, now) = after(10_000);
        let report = |ms| liveness.reported([(A.to_string(), now - Duration::from_millis(ms))].into());
        report(900);
        report(5_000);
        assert_eq!(silent(&liveness, now), 900);
        report(100);
        assert_eq!(silent(&liveness, now), 100);
    }

    #[test]
    fn a_master_speaks_for_its_own_sessions_while_they_last() {
        let (liveness, now) = after(10_000);
        liveness.beat_at(A, now - Duration::from_millis(400));
        liveness.reported([("b".to_string(), now)].into());
        assert_eq!(liveness.own_at(now), [(A.to_string(), 400)].into());
        liveness.session_ended(A);
        assert!(liveness.own_at(now).is_empty());
        assert_eq!(silent(&liveness, now), 400, "what was heard stays heard");
    }

    #[test]
    fn nodes_that_are_gone_are_forgotten() {
        let (liveness, now) = after(1_000);
        let later = now + Duration::from_millis(REMEMBERED_MS);
        liveness.beat_at(A, later);
        liveness.beat_at("gone", now);
        liveness.forget_at(later);
        assert_eq!(liveness.heard.lock().len(), 1);
    }

    #[test]
    fn a_public_address_lasts_until_its_master_reports_another_or_none() {
        let (liveness, start) = after(0);
        let master = SocketAddr::from(([10, 0, 0, 1], 6_443));
        let report = |seconds, public: Option<&str>| {
            let keys = public.map(|public| Liveness::public_key(master, public)).into_iter();
            let at = start + Duration::from_secs(seconds);
            liveness.reported(keys.chain([Liveness::master_key(master)]).map(|key| (key, at)).collect());
            liveness.public_address(master)
        };
        assert_eq!(report(0, Some("b.example:6443")).as_deref(), Some("b.example:6443"));
        assert_eq!(report(1, Some("a.example:6443")).as_deref(), Some("a.example:6443"));
        assert_eq!(report(5, None), None);
    }

    #[test]
    fn the_time_in_which_this_master_was_frozen_is_no_silence() {
        let (liveness, start) = after(0);
        let at = |ms| start + Duration::from_millis(ms);
        liveness.beat_at(A, at(0));
        liveness.pulse_at(at(500));
        assert_eq!(silent(&liveness, at(700_000)), 1_000, "before its first pulse afterward");
        for ms in (700_000..=703_000).step_by(500) {
            liveness.pulse_at(at(ms));
            liveness.forget_at(at(ms));
        }
        assert_eq!(silent(&liveness, at(703_000)), 4_000);
        liveness.beat_at(A, at(703_000));
        assert_eq!(silent(&liveness, at(703_400)), 400);
    }
}
