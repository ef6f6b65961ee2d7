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
    let first = testkit::seed();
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
        let received = world.nodes[packet.receiver].paths.receive(world.now, packet.from, packet.probe, packet.receipt);
        assert_eq!(received, Received::Replayed);
    }
}

/// Two nodes with a direct path. The seed decides which of them read their counters as rarely as the kernel's back end.
fn with_receipts(seed: u64) -> World {
    let mut world = World::new(seed, [Nat::None, Nat::KeepsPorts]);
    for (i, node) in world.nodes.iter_mut().enumerate() {
        node.backend.read_every = Some(if seed >> i & 1 == 1 { Duration::from_secs(1) } else { POLL_EVERY });
    }
    world.run(8.0);
    assert!(delivers(&world, true), "seed {seed}");
    world
}

/// Whether both nodes have seen their packets arrive on such a path.
fn delivers(world: &World, is_direct: bool) -> bool {
    let is_such = |chosen: Chosen| matches!(chosen.path, Path::Direct(_)) == is_direct && chosen.is_verified();
    world.nodes.iter().all(|node| node.paths.chosen().is_some_and(is_such))
}

fn within(world: &mut World, seconds: u32, is_direct: bool) -> bool {
    (0..seconds).any(|_| {
        world.run(1.0);
        delivers(world, is_direct)
    })
}

/// The seconds, of so many, in which the first node uses a direct path.
fn seconds_direct(world: &mut World, seconds: u32) -> usize {
    let is_direct = |_: &u32| {
        world.run(1.0);
        matches!(world.nodes[0].paths.chosen(), Some(Chosen { path: Path::Direct(_), .. }))
    };
    (0..seconds).filter(is_direct).count()
}

#[test]
fn a_path_that_drops_wireguard_in_either_direction_gives_way_and_is_tried_ever_less() {
    for seed in 0..16 {
        let mut world = with_receipts(seed);
        world.nodes[seed as usize / 4 % 2].backend.loss_percent = 100;
        assert!(within(&mut world, 12, false), "seed {seed}");
        for node in &world.nodes {
            assert_eq!(node.paths.direct_fault(world.now), Some(PathFault::DropsWireGuard), "seed {seed}");
        }
        world.run(300.0);
        assert!(seconds_direct(&mut world, 300) <= 8, "seed {seed}");
        world.nodes.iter_mut().for_each(|node| node.backend.loss_percent = 0);
        assert!(within(&mut world, 610, true), "seed {seed}");
    }
}

#[test]
fn the_relay_comes_before_a_second_direct_path_that_may_drop_wireguard_too() {
    for seed in 0..16 {
        let mut world = World::new(seed, [Nat::None; 2]);
        for (i, node) in (1..).zip(&mut world.nodes) {
            node.backend.read_every = Some(Duration::from_secs(1));
            node.ipv6 = Some(([0x2001, 0xdb8, 0, 0, 0, 0, 0, i], crate::PORT).into());
        }
        world.run(10.0);
        world.nodes[0].backend.loss_percent = 100;
        let mut tried = Vec::new();
        for _ in 0..600 {
            world.run(0.1);
            tried.extend(world.nodes[0].paths.chosen().map(|chosen| chosen.path));
        }
        let is_direct = |path: &Path| matches!(path, Path::Direct(_));
        // One attempt takes about 5 s.
        assert!(!tried.windows(70).any(|tenths| tenths.iter().all(is_direct)), "seed {seed}: {tried:?}");
        assert_eq!(BTreeSet::from_iter(tried.iter().filter(|path| is_direct(path))).len(), 2, "seed {seed}: {tried:?}");
    }
}

#[test]
fn a_silent_relay_gets_a_new_session_and_stays_before_a_path_that_drops_wireguard() {
    for seed in 0..16 {
        let mut world = with_receipts(seed);
        world.failed_relay = Some(RelayId(1));
        world.nodes[0].backend.loss_percent = 100;
        assert!(within(&mut world, 12, false), "seed {seed}");
        assert_eq!(world.n_new_sessions, 0, "seed {seed}");
        world.nodes[0].backend.lacks_session = true;
        assert_eq!(seconds_direct(&mut world, 9), 0, "seed {seed}");
        assert!(world.n_new_sessions > 0, "seed {seed}");
    }
}

#[test]
fn a_path_that_loses_a_third_gives_way_whether_or_not_it_loses_probes() {
    for seed in 0..16 {
        let mut world = with_receipts(seed);
        if seed < 8 {
            world.direct_loss_percent = 30;
        } else {
            world.nodes[0].backend.loss_percent = 33;
        }
        assert!(within(&mut world, 30, false), "seed {seed}");
        assert_eq!(world.nodes[0].paths.direct_fault(world.now), Some(PathFault::Lossy), "seed {seed}");
        world.run(120.0);
        assert!(seconds_direct(&mut world, 120) <= 25, "seed {seed}");
    }
}

#[test]
fn a_path_with_ordinary_loss_stays_direct() {
    for seed in 0..16 {
        let mut world = with_receipts(seed);
        world.direct_loss_percent = 2;
        assert!(seconds_direct(&mut world, 300) >= 280, "seed {seed}");
    }
}

#[test]
fn without_a_relay_a_silent_path_is_reported_and_recovers_at_once() {
    for seed in 0..8 {
        let mut world = with_receipts(seed);
        (world.carries_data, world.nodes[0].backend.loss_percent) = (false, 100);
        world.run(60.0);
        assert_eq!(world.nodes[0].paths.chosen().unwrap().is_delivering, Some(false), "seed {seed}");
        world.nodes[0].backend.loss_percent = 0;
        assert!(within(&mut world, 4, true), "seed {seed}");
    }
}

/// The peer's clock was set back, so its own handshakes are ignored.
#[test]
fn a_restarted_peer_without_a_session_gets_a_new_one_on_the_same_path() {
    for seed in 0..8 {
        let mut world = with_receipts(seed);
        world.reboot(1);
        assert!(seconds_direct(&mut world, 10) == 10 && delivers(&world, true), "seed {seed}");
        assert!(!world.nodes[0].backend.lacks_session, "seed {seed}");
    }
}

#[test]
fn keepalives_end_with_the_traffic() {
    let mut world = with_receipts(0);
    world.nodes[0].has_traffic = false;
    world.run(19.0);
    let before = world.nodes.each_ref().map(|node| node.backend.counters.sent);
    world.run(35.0);
    assert_eq!(world.nodes.each_ref().map(|node| node.backend.counters.sent), before);
}
