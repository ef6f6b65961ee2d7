//! Random interleavings of pushes, deletions, collections, and masters that stop or lose their disks.

use super::*;
use stdx::Rng;

const LAYERS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const REPOSITORIES: [&str; 3] = ["a/x", "a/y", "b/x"];

/// A push whose requests are sent one at a time: the layers, the manifest by its digest, and then a tagged index.
#[derive(Clone)]
struct Push {
    repository: &'static str,
    tag: u64,
    layers: Vec<&'static str>,
    n_sent: usize,
    /// Something has happened after which the push may fail.
    is_disturbed: bool,
}

struct World {
    cluster: Cluster,
    rng: Rng,
    down: Option<u64>,
    pushes: Vec<Push>,
    acknowledged: BTreeMap<(&'static str, u64), Vec<&'static str>>,
}

impl World {
    fn below(&mut self, n: usize) -> usize {
        (self.rng.next_u64() % n as u64) as usize
    }

    fn running(&self) -> Vec<u64> {
        (1..=3).filter(|id| Some(*id) != self.down).collect()
    }

    fn disturb(&mut self, repository: Option<&str>) {
        self.pushes
            .iter_mut()
            .for_each(|push| push.is_disturbed |= repository.is_none_or(|name| name == push.repository));
    }

    fn continue_push(&mut self, master: u64) {
        while self.pushes.len() < 2 {
            let layers = (0..=self.below(3)).map(|_| LAYERS[self.below(6)]).collect();
            let (repository, tag) = (REPOSITORIES[self.below(3)], self.below(2) as u64);
            self.pushes.push(Push { repository, tag, layers, n_sent: 0, is_disturbed: false });
        }
        let position = self.below(2);
        let (push, client) = (self.pushes.remove(position), self.cluster.at(master));
        let (image, is_last) = (manifest(&push.layers), push.n_sent > push.layers.len());
        let reply = match push.layers.get(push.n_sent) {
            Some(layer) => Some(client.layer("HEAD", push.repository, layer))
                .filter(|found| found.code == 200)
                .unwrap_or_else(|| client.upload(push.repository, layer)),
            None if is_last => client.put(push.repository, push.tag, &index(&image)),
            None => client.put(push.repository, digest(&image), &image),
        };
        if reply.code > 201 {
            assert!(push.is_disturbed && [400, 503].contains(&reply.code), "{reply:?}");
        } else if is_last {
            self.disturb(Some(push.repository));
            self.acknowledged.insert((push.repository, push.tag), push.layers);
        } else {
            self.pushes.push(Push { n_sent: push.n_sent + 1, ..push });
        }
    }

    /// A lost disk is replaced before the next master fails.
    fn stop_or_start(&mut self, master: u64) {
        let Some(id) = self.down.take() else {
            let stopped = self.cluster.master(master);
            self.cluster.stop(master);
            // Its requests in progress end first, because their tasks cannot be killed.
            while Arc::strong_count(&stopped) > 1 {
                std::thread::yield_now();
            }
            self.down = Some(master);
            return self.disturb(None);
        };
        let is_lost = self.below(2) == 0;
        if is_lost && self.cluster.layers_dir(id).exists() {
            #[expect(clippy::disallowed_methods, reason = "the test's own directory has no mounts")]
            std::fs::remove_dir_all(self.cluster.layers_dir(id)).unwrap();
        }
        self.cluster.start(id);
        if is_lost {
            self.cluster.catch_up(id);
        }
    }

    fn step(&mut self) {
        let master = self.running()[self.below(self.running().len())];
        let (repository, tag, layer) = (REPOSITORIES[self.below(3)], self.below(2) as u64, LAYERS[self.below(6)]);
        match self.below(24) {
            0..=3 => self.cluster.at(master).prune(),
            4 => self.cluster.catch_up(master),
            5 | 6 => self.stop_or_start(master),
            7 | 8 => {
                let code = if self.acknowledged.remove(&(repository, tag)).is_some() { 202 } else { 404 };
                self.cluster.at(master).send("DELETE", &format!("{repository}/manifests/{tag}"), "").is(code, "");
            }
            9 if self.cluster.at(master).layer("DELETE", repository, layer).code == 202 => {
                self.disturb(Some(repository))
            }
            10 => {
                self.cluster.advance(45);
                self.disturb(None);
            }
            _ => self.continue_push(master),
        }
    }

    fn check(&self) {
        let (client, files) = (self.cluster.at(self.running()[0]), [1, 2, 3].map(|id| self.cluster.files(id)));
        for ((repository, tag), layers) in &self.acknowledged {
            let image = manifest(layers);
            client.send("GET", &format!("{repository}/manifests/{tag}"), "").is(200, &index(&image));
            client.send("GET", &format!("{repository}/manifests/{}", digest(&image)), "").is(200, &image);
            for layer in layers {
                client.layer("GET", repository, layer).is(200, layer);
                assert!(
                    files.iter().filter(|own| own.iter().any(|file| file == layer)).count() >= 2,
                    "{layer}: {files:?}"
                );
            }
        }
    }
}

fn run(seed: u64) {
    println!("seed {seed}");
    let (cluster, rng) = (Cluster::new(3, LIMITS), Rng::new(seed));
    let mut world = World { cluster, rng, down: None, pushes: Vec::new(), acknowledged: BTreeMap::new() };
    for _ in 0..200 {
        world.step();
        world.check();
    }
    world.cluster.advance(61);
    world.cluster.at(world.running()[0]).prune();
    let listed = crate::Catalog::of(&world.cluster.front.store.view(), "").unwrap().layers();
    let needed =
        std::collections::BTreeSet::from_iter(world.acknowledged.values().flatten().map(|layer| digest(layer)));
    assert!(listed.into_keys().eq(needed));
}

#[test]
fn no_tag_loses_a_layer_and_nothing_else_stays() {
    (1..=4).for_each(run);
}

#[test]
fn fresh_seeds_lose_no_layer() {
    let first = testkit::seed();
    (first..first + 12).for_each(run);
}
