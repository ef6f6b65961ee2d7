//! The choice of a path, in the simulator.

use super::simulator::{NATS, Nat, World};
use super::*;

fn assert_best_path(world: &World, seed: u64) {
    assert!(world.is_connected(), "seed {seed}");
    for node in &world.nodes {
        let chosen = node.paths.chosen().unwrap();
        assert_eq!(matches!(chosen.path, Path::Direct(_)), world.allows_direct(), "seed {seed}");
        assert_eq!(chosen.mtu, world.allows_direct().then_some(world.mtu), "seed {seed}");
    }
}

fn check_faults(seed: u64) {
    let mut world = World::new(seed, [NATS[seed as usize % 4], NATS[seed as usize / 4 % 4]]);
    world.run(3.0);
    assert_best_path(&world, seed);
    for _ in 0..6 {
        let (node, choice) = (world.rng.below(2) as usize, world.rng.below(4) as usize);
        match world.rng.below(6) {
            0 | 1 => world.relocate(node, NATS[choice]),
            2 => world.failed_relay = Some(RelayId(node as u64)),
            3 => world.nodes[node].paths = Paths::new(world.rng.next_u64()),
            4 => world.mtu = [600, 1_280, 1_380, 1_420][choice],
            _ => {
                world.loss_percent = 25 * (choice as u64 + 1);
                world.run(8.0);
                world.loss_percent = 0;
            }
        }
        // TCP retransmits after 3 s, and then after 6.2 s.
        world.run(2.9);
        assert!(world.is_connected(), "seed {seed}");
        world.run(7.0);
        assert_best_path(&world, seed);
    }
    world.nodes[0].has_traffic = false;
    world.run(19.0);
    world.n_sent = 0;
    world.run(35.0);
    assert_eq!(world.n_sent, 0, "seed {seed}");
}

#[test]
fn after_any_fault_the_best_path_returns_and_idle_peers_send_nothing() {
    (0..48).for_each(check_faults);
}

#[test]
fn fresh_seeds_find_the_best_path() {
    let first = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 10_000;
    (first..first + 1_000).for_each(check_faults);
}

#[test]
fn a_relay_that_carries_no_data_still_opens_nats() {
    for (nat, is_connected) in [(Nat::KeepsPorts, true), (Nat::RandomPorts, false)] {
        let mut world = World::new(1, [nat; 2]);
        world.carries_data = false;
        world.run(3.0);
        assert_eq!(world.is_connected(), is_connected);
    }
}

#[test]
fn every_replayed_probe_is_recognized() {
    let mut world = World::new(1, [Nat::KeepsPorts; 2]);
    world.run(60.0);
    assert!(world.delivered.len() > 300);
    for packet in world.delivered {
        let received = world.nodes[packet.receiver].paths.receive(world.now, packet.from, packet.probe);
        assert_eq!(received, Received::Replayed);
    }
}
