//! What users tell the scheduler beyond the Kubernetes API: profiles in the ConfigMap `kube-system/balsa-scheduler`, and
//! the gang and rebalancing metadata of pods.

use crate::strategy::Objects;
use crate::views::{ConfigMap, Pod};
use crate::{FieldErrors, Key, Value, ValueExt, json, registry, time};
use std::collections::BTreeMap;

pub const DEFAULT_SCHEDULER: &str = "default-scheduler";
/// A profile that exists without configuration.
pub const BIN_PACKING: &str = "balsa-bin-packing";
/// A label: the pods of a namespace with the same value are placed together or not at all.
pub const GANG: &str = "balsa.dev/gang";
pub const GANG_SIZE: &str = "balsa.dev/gang-size";
pub const GANG_TIMEOUT: &str = "balsa.dev/gang-timeout";
pub const REBALANCE: &str = "balsa.dev/rebalance";
/// A gang is bound in one transaction.
pub const GANG_SIZE_MAX: usize = 256;
/// The scoring plugins of Kubernetes, with their default weights.
pub const PLUGINS: [(&str, i64); 7] = [
    ("TaintToleration", 3),
    ("NodeAffinity", 2),
    ("NodeResourcesFit", 1),
    ("PodTopologySpread", 2),
    ("InterPodAffinity", 2),
    ("NodeResourcesBalancedAllocation", 1),
    ("ImageLocality", 1),
];
const INTERVAL: &str = "rebalanceInterval";

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Profile {
    /// `MostAllocated`: fuller nodes score higher, and pods are not spread unless they ask for it.
    pub packs: bool,
    /// In the order of `PLUGINS`.
    pub weights: [i64; 7],
}

impl Default for Profile {
    fn default() -> Profile {
        Profile { packs: false, weights: PLUGINS.map(|(_, weight)| weight) }
    }
}

impl Profile {
    fn parse(text: &str) -> Result<Profile, String> {
        let mut profile = Profile::default();
        for entry in text.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, value) = entry.split_once('=').map_or((entry, ""), |(name, value)| (name.trim(), value.trim()));
            match (name, PLUGINS.iter().position(|(plugin, _)| *plugin == name), value.parse()) {
                ("strategy", ..) if ["LeastAllocated", "MostAllocated"].contains(&value) => {
                    profile.packs = value == "MostAllocated"
                }
                (_, Some(at), Ok(weight @ 0..=100)) => profile.weights[at] = weight,
                _ => {
                    let plugins = PLUGINS.map(|(plugin, _)| plugin).join(", ");
                    return Err(format!(
                        "{entry:?} must be strategy=LeastAllocated, strategy=MostAllocated, or a weight from 0 to 100 for one of {plugins}"
                    ));
                }
            }
        }
        Ok(profile)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// By `schedulerName`. A pod with another name is left to another scheduler.
    pub profiles: BTreeMap<String, Profile>,
    pub rebalance_interval_ms: i64,
}

impl Default for Settings {
    fn default() -> Settings {
        // The balance of CPU and memory would favour empty nodes.
        let packing = Profile { packs: true, weights: [3, 2, 1, 2, 2, 0, 1] };
        Settings {
            profiles: [(DEFAULT_SCHEDULER.into(), Profile::default()), (BIN_PACKING.into(), packing)].into(),
            rebalance_interval_ms: 30_000,
        }
    }
}

pub fn key() -> Key {
    Key::new(registry::CONFIG_MAP, "kube-system", "balsa-scheduler")
}

impl Settings {
    fn parse(data: &Value, errors: &mut FieldErrors) -> Settings {
        let mut settings = Settings::default();
        for (key, value) in data.as_object().into_iter().flatten() {
            let (path, text) = (format!("data[{key}]"), value.as_str().unwrap_or(""));
            match key.strip_prefix("profile.").map(|name| (name, Profile::parse(text))) {
                Some((name, Ok(profile))) => drop(settings.profiles.insert(name.into(), profile)),
                Some((_, Err(why))) => errors.invalid(path, value, &why),
                None if key == INTERVAL => match time::parse_duration_ms(text.trim()).filter(|ms| *ms >= 1_000) {
                    Some(ms) => settings.rebalance_interval_ms = ms,
                    None => errors.invalid(path, value, "must be a duration of at least 1s"),
                },
                None => errors.unsupported(path, &json!(key), &["profile.NAME", INTERVAL]),
            }
        }
        settings
    }

    pub fn of(objects: &dyn Objects) -> Settings {
        Settings::parse(
            &ConfigMap::of(&objects.get(&key()).map(|record| record.value()).unwrap_or_default()).data().tree(),
            &mut FieldErrors::default(),
        )
    }
}

pub(crate) fn validate_settings(config_map: &Value, errors: &mut FieldErrors) {
    if Key::new(registry::CONFIG_MAP, config_map.text("metadata.namespace"), config_map.text("metadata.name")) == key()
    {
        Settings::parse(config_map.at("data"), errors);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gang {
    pub name: String,
    /// The least number of members that may run.
    pub size: usize,
    /// Members that wait this long fail.
    pub timeout_ms: Option<i64>,
}

impl Gang {
    pub fn of(pod: Pod) -> Option<Gang> {
        let size = pod.annotation(GANG_SIZE)?.parse().ok().filter(|size| (1..=GANG_SIZE_MAX).contains(size))?;
        let timeout_ms = pod.annotation(GANG_TIMEOUT).and_then(time::parse_duration_ms).filter(|ms| *ms > 0);
        Some(Gang { name: pod.label(GANG)?.into(), size, timeout_ms })
    }
}

/// Checks a pod or a pod template whose metadata is at `path`.
pub(crate) fn validate(pod: &Value, path: &str, errors: &mut FieldErrors) {
    let mut invalid =
        |key: &str, why: &str| errors.invalid(format!("{path}.annotations[{key}]"), &json!(pod.annotation(key)), why);
    match Gang::of(Pod::of(pod)) {
        None if pod.label(GANG).or(pod.annotation(GANG_SIZE)).or(pod.annotation(GANG_TIMEOUT)).is_some() => {
            invalid(GANG_SIZE, &format!("a gang needs the label {GANG} and a size from 1 to {GANG_SIZE_MAX}"));
        }
        Some(Gang { timeout_ms: None, .. }) if pod.annotation(GANG_TIMEOUT).is_some() => {
            invalid(GANG_TIMEOUT, "must be a duration such as 10m")
        }
        _ => {}
    }
    if pod.annotation(REBALANCE).is_some_and(|text| text.parse::<bool>().is_err()) {
        invalid(REBALANCE, "must be \"true\" or \"false\"");
    }
}

/// Warns of this metadata on a workload, where it has no effect.
pub(crate) fn misplaced(workload: &Value) -> Option<String> {
    let key = [GANG_SIZE, GANG_TIMEOUT, REBALANCE].into_iter().find(|key| workload.annotation(key).is_some())?;
    Some(format!("metadata.annotations[{key}]: has an effect only in the pod template"))
}
