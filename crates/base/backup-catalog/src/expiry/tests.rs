//! Seeded histories of claims and of restored clusters that share one bucket. Every backup and prune can be interrupted.

use super::*;
use stdx::Rng;

const DAY_MS: i64 = 24 * 3_600_000;
const STATE: &str = "state";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Planted {
    /// A new claim with the same name continues the series.
    SeriesByName,
    /// A claim that has moved starts another series.
    SeriesByNode,
    /// A restored cluster takes the original's backups for its own.
    IgnoredEpoch,
    OneClock,
    DataBeforeRecord,
    InconsistentCounts,
}

#[derive(Clone, Default)]
struct Cluster {
    epoch: u64,
    /// The UID of each claim, by its name.
    claims: BTreeMap<u64, String>,
    /// The node of each claim that has moved, by its UID.
    nodes: BTreeMap<String, u64>,
    marks: Marks,
    skew_ms: i64,
}

/// A recorded backup, as the test knows it.
struct Known {
    entry: Entry,
    uid: String,
    /// The last time at which its claim existed, or at which its cluster wrote anything while it had the claim.
    needed_ms: i64,
}

struct World {
    rng: Rng,
    planted: Option<Planted>,
    now_ms: i64,
    n_events: u64,
    clusters: Vec<Cluster>,
    objects: BTreeSet<String>,
    known: Vec<Known>,
}

impl World {
    fn draw(&mut self, n: usize) -> usize {
        (self.rng.next_u64() % n as u64) as usize
    }

    fn subject(&self, at: usize, name: u64, uid: &str) -> String {
        match self.planted {
            Some(Planted::SeriesByName) if uid != STATE => name.to_string(),
            Some(Planted::SeriesByNode) if let Some(node) = self.clusters[at].nodes.get(uid) => format!("{uid}/{node}"),
            _ => uid.into(),
        }
    }

    fn back_up(&mut self, at: usize, name: u64, uid: String) {
        let data = format!("data/{}/{uid}", self.n_events);
        self.objects.insert(data.clone());
        if uid != STATE && self.draw(8) == 0 {
            return;
        }
        let entry = Entry {
            record: format!("record/{}/{uid}", self.n_events),
            data,
            subject: self.subject(at, name, &uid),
            epoch: self.clusters[at].epoch,
            sequence: self.n_events,
            time_ms: self.now_ms + self.clusters[at].skew_ms,
            is_consistent: uid == STATE || self.draw(3) > 0,
        };
        self.objects.insert(entry.record.clone());
        self.known.push(Known { entry, uid, needed_ms: self.now_ms });
    }

    fn prune(&mut self, at: usize) {
        let cluster = self.clusters[at].clone();
        let mut entries = Vec::from_iter(self.known.iter().map(|one| one.entry.clone()));
        entries.retain(|entry| self.objects.contains(&entry.record));
        for entry in &mut entries {
            entry.is_consistent |= self.planted == Some(Planted::InconsistentCounts);
            if self.planted == Some(Planted::IgnoredEpoch) {
                entry.epoch = cluster.epoch;
            }
        }
        let subjects = cluster.claims.iter().map(|(name, uid)| self.subject(at, *name, uid)).chain([STATE.into()]);
        let now_ms = self.now_ms + cluster.skew_ms;
        let mut plan = plan(&Facts {
            epoch: cluster.epoch,
            now_ms,
            storage_now_ms: Some(if self.planted == Some(Planted::OneClock) { now_ms } else { self.now_ms }),
            retention: &subjects.map(|subject| (subject, Retention::newest(1))).collect(),
            entries: &entries,
            data: &Vec::from_iter(self.objects.iter().filter(|name| name.starts_with("data/")).cloned()),
            marks: &cluster.marks,
        });
        self.clusters[at].marks = plan.marks;
        if self.planted == Some(Planted::DataBeforeRecord) {
            plan.deletions.reverse();
        }
        let n_done = if self.draw(2) == 0 { self.draw(plan.deletions.len() + 1) } else { plan.deletions.len() };
        plan.deletions.iter().take(n_done).for_each(|name| _ = self.objects.remove(name));
    }

    fn step(&mut self) {
        self.n_events += 1;
        self.now_ms += self.draw(2 * DAY_MS as usize) as i64;
        // Every cluster that runs saves its state every hour.
        for at in 0..self.clusters.len() {
            let epoch = self.clusters[at].epoch;
            self.n_events += 1;
            self.back_up(at, 0, STATE.into());
            let has = |uid: &str| uid == STATE || self.clusters[at].claims.values().any(|own| own == uid);
            let needed = self.known.iter_mut().filter(|one| one.entry.epoch == epoch && has(&one.uid));
            needed.for_each(|one| one.needed_ms = self.now_ms);
        }
        let at = self.draw(self.clusters.len());
        let name = self.draw(3) as u64;
        match self.draw(17) {
            0 | 1 => drop(self.clusters[at].claims.insert(name, format!("claim-{}", self.n_events))),
            2 => drop(self.clusters[at].claims.remove(&name)),
            3 if self.clusters.len() < 3 => {
                self.clusters.push(Cluster { epoch: self.n_events, marks: Marks::new(), ..self.clusters[at].clone() });
            }
            4 if self.clusters.len() > 1 => drop(self.clusters.remove(at)),
            5 => self.clusters[at].skew_ms = [0, 400 * DAY_MS, -400 * DAY_MS][self.draw(3)],
            6..=10 => self.prune(at),
            11 if let Some(uid) = self.clusters[at].claims.get(&name).cloned() => {
                self.clusters[at].nodes.insert(uid, self.n_events);
            }
            _ => self.clusters[at].claims.get(&name).cloned().into_iter().for_each(|uid| self.back_up(at, name, uid)),
        }
    }

    fn violation(&self) -> Option<&'static str> {
        let is_listed = |one: &&Known| self.objects.contains(&one.entry.record);
        if self.known.iter().filter(is_listed).any(|one| !self.objects.contains(&one.entry.data)) {
            return Some("a listed backup has no data");
        }
        let consistent = self.known.iter().filter(|one| one.entry.is_consistent);
        let last = BTreeMap::from_iter(consistent.map(|one| ((&one.uid, one.entry.epoch), one)));
        let is_lost = |one: &&Known| self.now_ms - one.needed_ms < UNUSED_MAX_MS && !is_listed(one);
        last.values().any(is_lost).then_some("the last backup of some data was deleted")
    }
}

fn run(seed: u64, planted: Option<Planted>) -> Result<World, &'static str> {
    let first = Cluster { epoch: 1, ..Cluster::default() };
    let mut world = World {
        rng: Rng::new(seed),
        planted,
        now_ms: 0,
        n_events: 1,
        clusters: vec![first],
        objects: BTreeSet::new(),
        known: Vec::new(),
    };
    for _ in 0..150 {
        world.step();
        world.violation().map_or(Ok(()), Err)?;
    }
    Ok(world)
}

#[test]
fn no_history_loses_the_last_backup_of_data_within_its_retention() {
    for seed in 0..40 {
        assert_eq!(run(seed, None).err(), None, "seed {seed}");
    }
}

#[test]
fn everything_else_expires() {
    let mut world = run(1, None).unwrap();
    let newest = world.clusters.pop().unwrap();
    world.clusters = vec![Cluster { epoch: u64::MAX, marks: newest.marks, ..Cluster::default() }];
    world.n_events += 1;
    world.back_up(0, 0, STATE.into());
    for _ in 0..40 {
        world.now_ms += 500 * DAY_MS;
        world.prune(0);
    }
    assert_eq!(world.objects.len(), 2, "{:?}", world.objects);
}

#[test]
fn planted_faults_are_found() {
    use Planted::*;
    for planted in [SeriesByName, SeriesByNode, IgnoredEpoch, OneClock, DataBeforeRecord, InconsistentCounts] {
        assert!((0..40).any(|seed| run(seed, Some(planted)).is_err()), "{planted:?}");
    }
}
