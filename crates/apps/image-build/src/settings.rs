//! What an image declares for its containers.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Settings {
    exposed_ports: Option<BTreeMap<String, Value>>,
    volumes: Option<BTreeMap<String, Value>>,
    healthcheck: Option<Healthcheck>,
    shell: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
}

/// The durations are in nanoseconds. Zero stands for the default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Healthcheck {
    test: Option<Vec<String>>,
    interval: i64,
    timeout: i64,
    retries: i64,
}

impl Settings {
    pub fn tcp_ports(&self) -> Vec<u16> {
        self.exposed_ports.iter().flatten().filter_map(|(port, _)| port.trim_end_matches("/tcp").parse().ok()).collect()
    }

    pub fn volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().flatten().map(|(path, _)| path.as_str())
    }

    /// What a container runs, given its own `command` and `args`.
    pub fn command_line(&self, command: &[String], arguments: &[String]) -> Vec<String> {
        let [entrypoint, default] = [&self.entrypoint, &self.cmd].map(|words| words.as_deref().unwrap_or_default());
        match (command, arguments) {
            ([], []) => [entrypoint, default].concat(),
            ([], _) => [entrypoint, arguments].concat(),
            _ => [command, arguments].concat(),
        }
    }

    /// The image's `HEALTHCHECK`, as the key `healthcheck` of a Compose service.
    pub fn healthcheck(&self) -> Option<Value> {
        let check = self.healthcheck.as_ref()?;
        let test = match (check.test.as_deref()?, self.shell.as_deref()) {
            ([kind, line], Some(shell @ [_, ..])) if kind == "CMD-SHELL" => {
                [&["CMD".to_string()], shell, std::slice::from_ref(line)].concat()
            }
            (test @ [kind, _, ..], _) if kind == "CMD" || kind == "CMD-SHELL" => test.to_vec(),
            _ => return None,
        };
        let durations =
            [("interval", check.interval), ("timeout", check.timeout)].into_iter().filter(|(_, ns)| *ns > 0);
        let mut keys =
            serde_json::Map::from_iter(durations.map(|(key, ns)| (key.into(), format!("{}ms", ns / 1_000_000).into())));
        keys.insert("test".into(), json!(test));
        if check.retries > 0 {
            keys.insert("retries".into(), check.retries.min(1_000).into());
        }
        Some(keys.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_health_check_runs_in_the_shell_of_its_image() {
        let check = |config: Value| serde_json::from_value::<Settings>(config).unwrap().healthcheck();
        let line = json!({"Test": ["CMD-SHELL", "a b"], "Interval": 2_000_000_000_i64});
        assert_eq!(
            check(json!({"Healthcheck": line})),
            Some(json!({"test": ["CMD-SHELL", "a b"], "interval": "2000ms"}))
        );
        let in_bash = check(json!({"Healthcheck": line, "Shell": ["bash", "-c"]})).unwrap();
        assert_eq!(in_bash["test"], json!(["CMD", "bash", "-c", "a b"]));
        assert_eq!(check(json!({"Healthcheck": {"Test": ["NONE"]}})), None);
    }

    #[test]
    fn a_command_replaces_the_entrypoint_and_its_default_arguments() {
        let settings: Settings = serde_json::from_value(json!({"Entrypoint": ["e"], "Cmd": ["c"]})).unwrap();
        let (none, own) = (&[][..], &["x".to_string()][..]);
        let lines = [(none, none), (none, own), (own, none)]
            .map(|(command, arguments)| settings.command_line(command, arguments).join(" "));
        assert_eq!(lines, ["e c", "e x", "x"]);
    }
}
