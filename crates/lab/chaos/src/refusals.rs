//! What a scenario must not say: each refusal names the field and the remedy.

use crate::scenario::{
    BINDS, BOUND_ONCE, Choice, Fault, Group, Rule, SERVES, Scenario, Target, VERIFIES, Workload, invariants,
};
use crate::span::{Millis, Pace};

/// A client waits for its answers in so many places at most; beyond, the open loop is closed.
const RATE_MAX: u32 = 5_000;
/// Every read lists all keys, and every watcher is shown them all.
const KEYS_MAX: u32 = 10_000;
/// Bytes; an object may have 1 MiB with all it says of itself.
const SIZE_MAX: u32 = 262_144;
/// Writes that are begun within `limits.serves`, at least: it is one of them that tells of service.
const WRITES_WITHIN_MIN: u64 = 4;
const WATCHERS_MAX: u32 = 100;
const DEPLOYMENT_MAX: u32 = 1_000;
const BITS_MAX: u32 = 1_000_000;
/// Bytes of all keys together: each read and each list shows them all.
const SHOWN_MAX: u64 = 64 << 20;
/// Ten years.
const SECONDS_MAX: u64 = 315_360_000;
const MASTERS_MAX: usize = 7;
const WORKERS_MAX: usize = 100;

pub(crate) fn check(scenario: &Scenario) -> Result<(), String> {
    let spec = &scenario.cluster;
    if spec.masters == 0 || spec.masters > MASTERS_MAX {
        return Err(format!("cluster.masters: must be between 1 and {MASTERS_MAX}, got {}", spec.masters));
    }
    if spec.workers > WORKERS_MAX {
        return Err(format!("cluster.workers: {} exceeds the maximum of {WORKERS_MAX}", spec.workers));
    }
    if scenario.duration.0 == 0 {
        return Err("duration: must be greater than 0s".into());
    }
    scenario.tenant.iter().try_for_each(crate::tenant::Tenant::check)?;
    if scenario.faults.is_empty() && scenario.tenant.is_none() && scenario.application.is_none() {
        return Err("faults: specify at least one fault rule".into());
    }
    if scenario.together == 0 {
        return Err("together: must be at least 1".into());
    }
    let together_max = MASTERS_MAX + WORKERS_MAX;
    if scenario.together > together_max {
        return Err(format!(
            "together: {} exceeds the maximum of {together_max} (the largest cluster size)",
            scenario.together
        ));
    }
    check_workload(&scenario.workload)?;
    let n_pods = scenario.workload.pods + scenario.workload.deployment;
    if n_pods > 0 && spec.workers == 0 {
        return Err("workload: pods require workers; set cluster.workers".into());
    }
    if n_pods > 0 && spec.workers == 1 && scenario.judges(BOUND_ONCE) {
        return Err(format!(
            "cluster.workers: {BOUND_ONCE} cannot be checked with one worker, because no pod can be bound twice; \
             use at least 2 workers, or set `invariants` to a list without {BOUND_ONCE}"
        ));
    }
    check_invariants(scenario)?;
    let (serves, writes) = (scenario.limits.serves, scenario.workload.writes);
    if scenario.judges(SERVES) && writes > 0 && serves.0 * u64::from(writes) < WRITES_WITHIN_MIN * 1_000 {
        return Err(format!(
            "limits.serves: {serves} is too short for a workload of {writes} writes per second; set it to at least {}",
            Millis((WRITES_WITHIN_MIN * 1_000).div_ceil(u64::from(writes)))
        ));
    }
    check_limits(scenario)?;
    let paced = scenario.faults.iter().filter(|rule| rule.every == Pace::Recovered).count();
    if paced != 0 && paced != scenario.faults.len() {
        return Err("faults: `every: recovered` must be set on all rules or on none".into());
    }
    if paced != 0 && scenario.rest.is_some() {
        return Err(
            "rest: not allowed with `every: recovered`, which starts each fault as soon as the cluster is healthy; \
             remove `rest`"
                .into(),
        );
    }
    scenario.faults.iter().enumerate().try_for_each(|(i, rule)| check_rule(scenario, i, rule))
}

fn check_workload(work: &Workload) -> Result<(), String> {
    let bounds = [
        ("writes", work.writes, RATE_MAX),
        ("reads", work.reads, RATE_MAX),
        ("pods", work.pods, RATE_MAX),
        ("keys", work.keys, KEYS_MAX),
        ("size", work.size, SIZE_MAX),
        ("watchers", work.watchers, WATCHERS_MAX),
        ("deployment", work.deployment, DEPLOYMENT_MAX),
        ("assuming", work.assuming, 100),
    ];
    if let Some((field, value, max)) = bounds.iter().find(|(_, value, max)| value > max) {
        return Err(format!("workload.{field}: {value} exceeds the maximum of {max}"));
    }
    let shown = u64::from(work.keys) * u64::from(work.size);
    if shown > SHOWN_MAX {
        return Err(format!(
            "workload.keys: {} keys of {} bytes total {} MiB, which exceeds the maximum of {} MiB (every read \
             returns all keys); reduce workload.keys or workload.size",
            work.keys,
            work.size,
            shown >> 20,
            SHOWN_MAX >> 20
        ));
    }
    if work.writes + work.reads + work.pods + work.deployment == 0 {
        return Err("workload: no load is configured; set writes, reads, pods or deployment".into());
    }
    if work.image.is_some() && work.deployment == 0 {
        return Err(
            "workload.image: applies only to the Deployment; set workload.deployment or remove workload.image".into()
        );
    }
    if work.keys == 0 {
        return Err("workload.keys: must be at least 1, because a final write marks the end of the history".into());
    }
    if work.watchers == 0 {
        return Err("workload.watchers: must be at least 1, because watch events are the reference history".into());
    }
    Ok(())
}

fn check_invariants(scenario: &Scenario) -> Result<(), String> {
    let known = invariants();
    let lacks = |name: &str| scenario.names(name) && !scenario.has_grounds(name);
    if let Some(name) = scenario.invariants.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("invariants: unknown invariant {name:?}; valid values are {}", known.join(", ")));
    }
    if lacks(SERVES) {
        return Err(format!("invariants: {SERVES} requires writes; set workload.writes"));
    }
    if lacks(BOUND_ONCE) {
        return Err(format!("invariants: {BOUND_ONCE} requires pods; set workload.pods or workload.deployment"));
    }
    if lacks(VERIFIES) {
        return Err(format!("invariants: {VERIFIES} requires a command; set application.verify"));
    }
    if lacks(BINDS) {
        return Err(format!("invariants: {BINDS} requires pods created directly by clients; set workload.pods"));
    }
    Ok(())
}

/// Whether a fault of this rule may cost the leader. One that hands over is not lost.
fn may_unseat(scenario: &Scenario, rule: &Rule) -> bool {
    let takes_masters = scenario.cluster.shared_hosts && rule.fault.is_of_hosts();
    let spares = match &rule.target {
        Target::Word(word) if takes_masters && word.starts_with("worker") => false,
        Target::Any(Choice { of: Group::Workers, .. }) => !takes_masters,
        Target::Word(word) => ["follower", "worker", "workers"].contains(&word.as_str()),
        Target::Any(Choice { of, .. }) => *of != Group::Masters,
    };
    rule.fault.unseats() && rule.fault.harms() && !spares
}

/// Limits of what would never be measured.
fn check_limits(scenario: &Scenario) -> Result<(), String> {
    let (limits, work) = (&scenario.limits, &scenario.workload);
    let has_failovers = scenario.faults.iter().any(|rule| may_unseat(scenario, rule));
    let named = [
        ("failoverP50", limits.failover_p50, work.writes, "writes"),
        ("failoverP99", limits.failover_p99, work.writes, "writes"),
        ("bindP99", limits.bind_p99, work.pods, "pods"),
    ];
    for (name, _, rate, field) in named.iter().filter(|(_, limit, ..)| limit.is_some()) {
        if *rate == 0 {
            return Err(format!("limits.{name}: requires {field}; set workload.{field}"));
        }
        if !has_failovers {
            return Err(format!("limits.{name}: no fault can cause a failover; add such a fault or remove the limit"));
        }
    }
    Ok(())
}

fn check_rule(scenario: &Scenario, i: usize, rule: &Rule) -> Result<(), String> {
    check_target(scenario, i, &rule.target)?;
    if rule.every == Pace::Between(0, 0) {
        return Err(format!("faults[{i}].every: must be greater than 0s"));
    }
    if rule.times == Some(0) {
        return Err(format!("faults[{i}].times: must be at least 1; to disable the rule, remove it"));
    }
    if rule.first.is_some() && rule.every == Pace::Recovered {
        return Err(format!(
            "faults[{i}].first: not allowed with `every: recovered`, which uses no fixed start times; remove `first`"
        ));
    }
    if !rule.fault.harms() {
        check_transfer(scenario, i, rule)?;
    }
    if rule.lasts == Pace::Recovered && !rule.fault.unseats() {
        return Err(format!(
            "faults[{i}].for: `recovered` is not allowed for {}, which causes no failover; specify a duration",
            rule.fault.name()
        ));
    }
    if rule.lasts == Pace::Recovered && scenario.workload.writes == 0 {
        return Err(format!(
            "faults[{i}].for: `recovered` needs writes to detect recovery; set workload.writes or specify a duration"
        ));
    }
    if (rule.fault == Fault::SlowDisk) != rule.stall.is_some() {
        return Err(format!("faults[{i}].stall: required for slow-disk and not allowed for other faults"));
    }
    if let (Some(stall), Pace::Between(shortest, _)) = (rule.stall, rule.lasts)
        && (stall.0 == 0 || stall.0 > shortest)
    {
        let shortest = Millis(shortest);
        return Err(format!("faults[{i}].stall: must be between 1ms and {shortest} (the shortest `for`), got {stall}"));
    }
    if (rule.fault == Fault::ClockSkew) != rule.seconds.is_some() {
        return Err(format!("faults[{i}].seconds: required for clock-skew and not allowed for other faults"));
    }
    if rule.seconds.is_some_and(|seconds| seconds == 0 || seconds.unsigned_abs() > SECONDS_MAX) {
        return Err(format!(
            "faults[{i}].seconds: must be nonzero and between -{SECONDS_MAX} and {SECONDS_MAX} (ten years)"
        ));
    }
    if (rule.fault == Fault::BitFlip) != rule.bits.is_some_and(|bits| bits > 0) {
        return Err(format!("faults[{i}].bits: required for bit-flip (at least 1) and not allowed for other faults"));
    }
    if rule.bits.is_some_and(|bits| bits > BITS_MAX) {
        return Err(format!("faults[{i}].bits: exceeds the maximum of {BITS_MAX}"));
    }
    if rule.fault == Fault::Clone {
        check_clone(scenario, i, &rule.target)?;
    }
    if rule.fault.empties() { check_emptying(scenario, i, rule) } else { Ok(()) }
}

/// A clone is rejected only while the original has a session.
fn check_clone(scenario: &Scenario, i: usize, target: &Target) -> Result<(), String> {
    if !matches!(target, Target::Word(word) if word == "worker" || word.starts_with("worker-")) {
        return Err(format!("faults[{i}].target: clone must target a single worker"));
    }
    if scenario.together > 1 {
        return Err(format!("faults[{i}]: clone cannot run concurrently with other faults; set `together` to 1"));
    }
    Ok(())
}

/// Only who leads can hand leadership over, and once another leads it is over.
fn check_transfer(scenario: &Scenario, i: usize, rule: &Rule) -> Result<(), String> {
    if rule.target != Target::Word("leader".into()) {
        return Err(format!("faults[{i}].target: must be `leader` for a transfer"));
    }
    if rule.lasts != Pace::Recovered {
        return Err(format!(
            "faults[{i}].for: must be `recovered` for a transfer, which disrupts no member and lasts until there is \
             a new leader"
        ));
    }
    if scenario.workload.writes == 0 {
        return Err(format!("faults[{i}]: a transfer needs writes to detect the new leader; set workload.writes"));
    }
    if scenario.cluster.masters < 2 {
        return Err(format!("faults[{i}]: a transfer requires at least 2 masters; increase cluster.masters"));
    }
    Ok(())
}

/// A master that is damaged joins anew, with what the others hold: a majority of them must be whole.
fn check_emptying(scenario: &Scenario, i: usize, rule: &Rule) -> Result<(), String> {
    let (name, target) = (rule.fault.name(), &rule.target);
    let is_one_master =
        matches!(target, Target::Word(word) if !["masters", "worker", "workers"].contains(&word.as_str()));
    if !is_one_master {
        return Err(format!(
            "faults[{i}].target: {name} must target a single master, because corrupting several at once can lose data"
        ));
    }
    if scenario.cluster.masters < 3 {
        return Err(format!(
            "faults[{i}]: {name} requires at least 3 masters, because the corrupted master must rejoin; increase \
             cluster.masters"
        ));
    }
    if scenario.together > 1 {
        return Err(format!("faults[{i}]: {name} cannot run concurrently with other faults; set `together` to 1"));
    }
    Ok(())
}

fn check_target(scenario: &Scenario, i: usize, target: &Target) -> Result<(), String> {
    let (masters, workers) = (scenario.cluster.masters, scenario.cluster.workers);
    match target {
        Target::Word(word) if ["leader", "master", "masters"].contains(&word.as_str()) => {}
        Target::Word(word) if word == "follower" => {
            if masters < 2 {
                return Err(format!(
                    "faults[{i}].target: a cluster with {masters} master has no follower; increase cluster.masters"
                ));
            }
        }
        Target::Word(word) if ["worker", "workers"].contains(&word.as_str()) => {
            if workers == 0 {
                return Err(format!("faults[{i}].target: the cluster has no workers; set cluster.workers"));
            }
        }
        // A member's name, as `schedule::check_names` finds out.
        Target::Word(_) => {}
        Target::Any(Choice { any, of }) => {
            let there = match of {
                Group::Masters => masters,
                Group::Followers => masters.saturating_sub(1),
                Group::Workers => workers,
            };
            if *any == 0 || *any > there {
                return Err(format!(
                    "faults[{i}].target.any: cannot select {any} of {there} members; must be at least 1 and at most \
                     the number available"
                ));
            }
        }
    }
    Ok(())
}
