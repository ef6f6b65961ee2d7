//! Keeps the values of variables out of a pod's spec, which a user without access to Secrets can read. Pure.

use super::Model;
use super::release::short_digest;
use super::service::Translated;
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::views::{Container, Deployment};
use objects::{Map, Value, json};

/// With a number, the variable that has a hidden word.
const VARIABLE: &str = "BALSA_ARGUMENT_";
/// Between the name of a workload and the digest, in the name of the Secret that has the words.
const INFIX: &str = "-arguments-";
/// A shorter value, such as `1` or `true`, also occurs in other text.
pub const HIDDEN_BYTES_MIN: usize = 6;

struct Hider<'a> {
    /// A command that is written as one line is split at the spaces of a value.
    pieces: Vec<&'a str>,
    data: Map<String, Value>,
}

impl Hider<'_> {
    /// Returns the name of the variable that has the word, if it contains a value. Dollar signs are doubled in `word`.
    fn hide(&mut self, word: &str) -> Option<String> {
        let plain = word.replace("$$", "$");
        if !self.pieces.iter().any(|piece| plain.contains(piece)) {
            return None;
        }
        let name = format!("{VARIABLE}{}", self.data.len());
        self.data.insert(name.clone(), BASE64_STANDARD.encode(plain).into());
        Some(name)
    }

    fn hide_words(&mut self, container: &mut Value) {
        for field in ["command", "args"] {
            for word in container.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(name) = self.hide(word.as_str().unwrap_or_default()) {
                    *word = format!("$({name})").into();
                }
            }
        }
    }

    /// The worker expands no variable of a Secret in a probe, so only a shell can read the line.
    fn hide_shell_probes(&mut self, container: &mut Value) {
        for pointer in ["/readinessProbe/exec/command", "/startupProbe/exec/command"] {
            let Some(words) = container.pointer_mut(pointer).and_then(Value::as_array_mut) else { continue };
            if let [shell, flag, line] = words.as_mut_slice()
                && shell.as_str().is_some_and(|shell| shell.ends_with("sh"))
                && flag == "-c"
                && let Some(name) = self.hide(line.as_str().unwrap_or_default())
            {
                *line = format!("eval \"${name}\"").into();
            }
        }
    }
}

pub(crate) fn hide(service: &mut Translated, model: &Model) {
    let used = model.variables.used.iter().filter(|name| *name != "COMPOSE_PROJECT_NAME");
    let values = used.filter_map(|name| model.variables.values.get(name));
    let pieces = values.flat_map(|value| value.split_whitespace().chain([value.as_str()]));
    let mut hider =
        Hider { pieces: pieces.filter(|piece| piece.len() >= HIDDEN_BYTES_MIN).collect(), data: Map::new() };
    let containers = Deployment::edit(&mut service.workload).spec().template().spec().containers();
    let Some(container) = containers.iter_mut().next() else { return };
    hider.hide_words(container);
    hider.hide_shell_probes(container);
    if hider.data.is_empty() {
        return;
    }
    let data = Value::from(hider.data);
    let name = format!("{}{INFIX}{}", service.parts.name, short_digest(&data));
    Container::edit(container).env_from().push(json!({"secretRef": {"name": name}}));
    service.parts.objects.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}));
}

/// Whether a Secret of a workload has its hidden words.
pub fn is_secret_of(workload: &str, secret: &str) -> bool {
    secret.strip_prefix(workload).is_some_and(|rest| rest.starts_with(INFIX))
}

/// A word of a container's command as its process receives it. `secret` has the hidden words, or is `Null`.
pub fn reveal(word: &str, secret: &Value) -> String {
    let name = word.strip_prefix("$(").and_then(|rest| rest.strip_suffix(')'));
    let hidden =
        name.and_then(|name| BASE64_STANDARD.decode(objects::views::Secret::of(secret).data().get(name)?).ok());
    hidden.map_or_else(|| word.replace("$$", "$"), |bytes| String::from_utf8_lossy(&bytes).into())
}
