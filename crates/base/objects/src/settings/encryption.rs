//! The settings of the encrypted network, in the ConfigMap `kube-system/balsa-network`.

use crate::strategy::Objects;
use crate::views::ConfigMap;
use crate::{FieldErrors, Value, ValueExt, json, network, tunnel_port};
use std::sync::Arc;

pub const ENCRYPTION: &str = "encryption";
pub const WIREGUARD: &str = "wireguard";
pub const RELAYS: &str = "relays";
pub const RELAY_MEGABITS: &str = "relayMegabitsPerSecond";
pub const KEY_ROTATION: &str = "keyRotation";

/// Every worker keeps a connection to each relay.
const RELAYS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub is_on: bool,
    /// The names of the members that relay. `None` stands for all masters.
    pub relays: Option<Vec<String>>,
    pub relay_bytes_per_second: Option<u64>,
    /// Any change makes the workers replace their keys.
    pub key_rotation: String,
}

impl Settings {
    /// Reads the ConfigMap's `data`, and reports the invalid values in `errors`.
    pub fn parse(data: &Value, errors: &mut FieldErrors) -> Settings {
        let mut require = |key: &str, is_valid: bool, why: &str| {
            if !is_valid && !data.text(key).is_empty() {
                errors.invalid(format!("data[{key}]"), &json!(data.text(key)), why);
            }
        };
        let mode = data.text(ENCRYPTION).trim();
        require(ENCRYPTION, ["off", WIREGUARD].contains(&mode), "must be \"wireguard\" or \"off\"");
        let names = Vec::from_iter(network::list(data.text(RELAYS)).take(RELAYS_MAX + 1).map(String::from));
        let are_names = names.len() <= RELAYS_MAX && names.iter().all(|name| crate::validate::is_dns_subdomain(name));
        require(RELAYS, are_names, "must be \"none\", or at most 16 names of members, separated by commas");
        let megabits = data.text(RELAY_MEGABITS).trim().parse::<std::num::NonZeroU32>().ok();
        require(RELAY_MEGABITS, megabits.is_some(), "must be a positive whole number, such as 100");
        require(KEY_ROTATION, data.text(KEY_ROTATION).len() <= 64, "must have at most 64 bytes");
        Settings {
            is_on: mode == WIREGUARD,
            relays: match &names[..] {
                [] => None,
                [only] if only == "none" => Some(Vec::new()),
                _ => Some(names),
            },
            relay_bytes_per_second: megabits.map(|megabits| u64::from(megabits.get()) * 125_000),
            key_rotation: data.text(KEY_ROTATION).into(),
        }
    }

    pub fn of(objects: &dyn Objects) -> Arc<Settings> {
        let Some(record) = objects.get(&network::key()) else { return Arc::default() };
        record.derived(|| Settings::parse(&record.view::<ConfigMap>().data().tree(), &mut FieldErrors::default()))
    }
}

/// Validates a write that switches encryption on or off in an existing cluster.
pub(super) fn validate_switch(data: &Value, objects: &dyn Objects, errors: &mut FieldErrors) {
    let is_on = Settings::parse(data, &mut FieldErrors::default()).is_on;
    // Replacing the ConfigMap with an older copy must not switch it off.
    if Settings::of(objects).is_on && data.text(ENCRYPTION).is_empty() {
        let why = "cannot be removed while encryption is on; keep \"wireguard\", or run `balsa network encryption off`";
        return errors.forbidden(format!("data[{ENCRYPTION}]"), why);
    }
    if !is_on || Settings::of(objects).is_on || objects.get(&network::key()).is_none() {
        return;
    }
    let path = format!("data[{ENCRYPTION}]");
    if let Some(user) = tunnel_port::user(objects) {
        errors.forbidden(
            path,
            &format!("{user} uses port {}, which the tunnel needs; change that port first", tunnel_port::PORT),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invalid_value_is_reported() {
        let mut errors = FieldErrors::default();
        let parsed =
            Settings::parse(&json!({ENCRYPTION: "wireguard\n", RELAYS: "a, b", RELAY_MEGABITS: "8"}), &mut errors);
        let relays = Some(vec!["a".into(), "b".into()]);
        assert_eq!(
            parsed,
            Settings { is_on: true, relays, relay_bytes_per_second: Some(1_000_000), ..Settings::default() }
        );
        assert_eq!(Settings::parse(&json!({RELAYS: "none"}), &mut errors).relays, Some(Vec::new()));
        assert!(errors.is_empty());
        let invalid = json!({ENCRYPTION: "on", RELAYS: "a b", RELAY_MEGABITS: "0", KEY_ROTATION: "x".repeat(65)});
        Settings::parse(&invalid, &mut errors);
        assert_eq!(errors.0.len(), 4);
    }
}
