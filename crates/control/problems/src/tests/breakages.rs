//! Each kind of breakage opens exactly one problem, which names its root cause and ends with the repair.

use super::World;
use crate::{Facts, Registry, StateBackups};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::registry;

/// Each case is a title, the changes to `healthy.txt`, and after `=>` the expected problem.
const CASES: &str = include_str!("../../test_data/breakages.txt");

/// `expected` is the problem's name, its reason, the most seconds until it opens, and a part of its cause.
fn check(mut world: World, expected: &str) -> Result<(), String> {
    let [id, reason, seconds, cause] = Vec::from_iter(expected.trim().splitn(4, ' '))[..] else { panic!("{expected}") };
    world.run_until(seconds.parse().unwrap(), |world| !world.alarms().is_empty()).ok_or("nothing is reported")?;
    world.run(60);
    let alarms = world.alarms();
    if world.names() != [format!("{id} {reason}")] || !alarms[0].cause.contains(cause) {
        return Err(format!("{:?}: {:?}", world.names(), alarms.first().map(|one| &one.cause)));
    }
    if alarms[0].remedy.is_empty() || alarms[0].announcement == 0 {
        return Err("it has no remedy, or is not announced".into());
    }
    world.repair();
    world.run_until(45, |world| world.alarms().is_empty()).ok_or("it does not end")?;
    let is_recorded = world.stored(registry::PAST_PROBLEM).iter().any(|past| past.id() == id);
    is_recorded.then_some(()).ok_or("it has left no PastProblem".into())
}

fn settled() -> World {
    let mut world = World::new();
    world.run(2);
    world
}

#[test]
fn each_broken_object_has_its_root_cause() {
    let cases = Vec::from_iter(CASES.split("\n\n"));
    let failures = Vec::from_iter(cases.iter().filter_map(|case| {
        let (title, rest) = case.split_once('\n').unwrap();
        let (changes, expected) = rest.split_once("=> ").unwrap();
        let mut world = settled();
        world.change(changes);
        check(world, expected).err().map(|why| format!("{title}: {why}"))
    }));
    assert!(cases.len() >= 40 && failures.is_empty(), "{failures:#?}");
}

#[test]
fn each_fault_of_the_masters_has_its_root_cause() {
    fn backups(failure: &str, is_overdue: bool, untidied: &str) -> Option<StateBackups> {
        Some(StateBackups { failure: failure.into(), is_overdue, untidied: untidied.into() })
    }
    type Breakage = fn(&mut Facts);
    let cases: [(Breakage, &str); 11] = [
        (|facts| facts.masters[1].is_reachable = false, "master.m2 MasterDown 25 next failure of a master"),
        (|facts| facts.masters[1].is_caught_up = false, "master.m2 MasterLagging 65 latest writes"),
        (|facts| facts.masters[1].clock_offset_ms = 600_000, "master-clock.m2 ClockSkew 25 10 min"),
        (
            |facts| facts.masters[1..].iter_mut().for_each(|master| master.clock_offset_ms = 600_000),
            "master-clock.m1 ClockSkew 25 10 min",
        ),
        (|facts| facts.n_elections = 8, "cluster.leader LeaderFlapping 5 7 leaders"),
        (|facts| facts.state_backups = backups("denied", true, ""), "cluster.backups StateBackupFailed 95 denied"),
        (|facts| facts.state_backups = backups("", true, ""), "cluster.backups StateBackupOverdue 95 interval"),
        (|facts| facts.state_backups = backups("", false, "locked"), "cluster.backups BackupsNotPruned 95 locked"),
        (|facts| facts.registry.n_missing = 1, "cluster.registry ImageLayersMissing 25 no reachable master"),
        (|facts| facts.registry.n_under_replicated = 1, "cluster.registry ImageLayersAtRisk 605 majority"),
        (
            |facts| facts.registry = Registry { bytes: 950, bytes_max: 1_000, ..Registry::default() },
            "cluster.registry RegistryFilling 25 90%",
        ),
    ];
    for (breakage, expected) in cases {
        let mut world = settled();
        breakage(&mut world.facts);
        assert_eq!(check(world, &format!("kube-system/{expected}")), Ok(()), "{expected}");
    }
}

#[test]
fn a_certificate_is_reported_in_the_last_quarter_of_its_life() {
    let expiring_on = |month, day| {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(2023, 10, 1);
        params.not_after = rcgen::date_time_ymd(2023, month, day);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let [chain, key] =
            [params.self_signed(&key).unwrap().pem(), key.serialize_pem()].map(|pem| BASE64_STANDARD.encode(pem));
        let mut world = settled();
        world.change(&format!("Secret tls {{data: {{tls.crt: '{chain}', tls.key: '{key}'}}}}"));
        world.change("Ingress site {spec: {tls: [{secretName: tls}]}}");
        world
    };
    let id = "shop/ingress-certificate.site";
    assert_eq!(check(expiring_on(11, 1), &format!("{id} CertificateExpired 25 expired at 2023-11-01")), Ok(()));
    assert_eq!(check(expiring_on(11, 20), &format!("{id} CertificateExpiring 25 expires at 2023-11-20")), Ok(()));
    assert_eq!(expiring_on(12, 10).run_until(60, |world| !world.alarms().is_empty()), None);
}
