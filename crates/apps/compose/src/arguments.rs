//! Keeps the values of variables out of a pod's spec, which a user without access to Secrets can read. Pure.

use super::release::short_digest;
use super::service::Translated;
use super::{Model, SECRETS_DIGEST, Variables, words};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::compose::HIDDEN_WORDS;
use objects::views::{Container, Deployment};
use objects::{Map, Value, json};
use std::collections::BTreeSet;

/// With a number, the variable that has a hidden word.
const VARIABLE: &str = "BALSA_ARGUMENT_";
/// Between the name of a workload and the digest, in the name of the Secret that has the words.
const INFIX: &str = "-arguments-";
/// The keys of a service that have a command, apart from its health check.
const KEYS: [&str; 4] = ["command", "entrypoint", "post_start", "pre_stop"];

/// What the digest in the name of the Secret stands for.
#[derive(Clone, Copy)]
pub(crate) enum Naming {
    /// Each release keeps its own values.
    Values,
    /// An import deletes no Secret, so a new value must overwrite the old one.
    Commands,
}

#[derive(Default)]
struct Hider {
    /// The words that differ from what the file writes.
    interpolated: BTreeSet<String>,
    data: Map<String, Value>,
    /// A probe or a hook has a word that only the worker can reveal.
    needs_worker: bool,
}

fn words_at<'a>(container: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    container.pointer_mut(pointer).and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}

impl Hider {
    /// A text is either one word, or a line of them.
    fn find_interpolated(&mut self, value: &Value, variables: &Variables) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.find_interpolated(item, variables)),
            Value::Object(keys) => keys.values().for_each(|inner| self.find_interpolated(inner, variables)),
            Value::String(text) => {
                let Some(written) = variables.written.get(text) else { return };
                let [all, literal] =
                    [text, written].map(|line| BTreeSet::from_iter(words::split(line).unwrap_or_default()));
                self.interpolated.extend(all.difference(&literal).chain([text]).cloned());
            }
            _ => {}
        }
    }

    /// Returns the name of the variable that has the text.
    fn store(&mut self, text: &str) -> String {
        let name = format!("{VARIABLE}{}", self.data.len());
        self.data.insert(name.clone(), BASE64_STANDARD.encode(text).into());
        name
    }

    /// `dollar` is how the words have a dollar sign. Returns whether one was hidden.
    fn hide_words(&mut self, words: &mut [Value], dollar: &str) -> bool {
        let n_before = self.data.len();
        for word in words {
            let plain = word.as_str().unwrap_or_default().replace(dollar, "$");
            if self.interpolated.contains(&plain) {
                *word = format!("$({})", self.store(&plain)).into();
            }
        }
        self.data.len() > n_before
    }

    /// The shell of a health check reads its own line, which Compose can have joined from several texts.
    fn hide_probe(&mut self, words: &mut [Value]) {
        if let [shell, flag, line] = words
            && shell == "/bin/sh"
            && flag == "-c"
        {
            if !self.interpolated.is_empty() {
                let plain = line.as_str().unwrap_or_default().replace("$$", "$");
                *line = format!("eval \"${}\"", self.store(&plain)).into();
            }
        } else {
            self.needs_worker |= self.hide_words(words, "$$");
        }
    }
}

/// A label becomes an annotation, which cannot refer to a Secret.
fn remove_labels(service: &mut Translated, model: &Model) {
    let keys = |key: &str| model.service(&service.parts.service).get(key).and_then(Value::as_object);
    for (key, value) in keys("labels").into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        let has_value = [text, &format!("{key}={text}")].iter().any(|one| model.variables.written.contains_key(*one));
        let is_public = keys("annotations").is_some_and(|annotations| annotations.contains_key(key));
        let annotations = Deployment::edit(&mut service.workload).spec().template().metadata().annotations();
        if has_value && !is_public && annotations.members_mut().remove(key).is_some() {
            service.parts.unsupported.push(format!(
                "labels: {key} has the value of a variable, and is left out; if it is no secret, move it to `annotations`"
            ));
        }
    }
}

pub(crate) fn hide(service: &mut Translated, model: &Model, naming: Naming) {
    remove_labels(service, model);
    let mut hider = Hider::default();
    let definition = model.service(&service.parts.service);
    let containers = Deployment::edit(&mut service.workload).spec().template().spec().containers();
    let Some(container) = containers.iter_mut().next() else { return };
    let health_check = definition.get("healthcheck").and_then(|check| check.get("test"));
    health_check.into_iter().for_each(|test| hider.find_interpolated(test, &model.variables));
    for pointer in ["/readinessProbe/exec/command", "/startupProbe/exec/command"] {
        hider.hide_probe(words_at(container, pointer));
    }
    KEYS.iter()
        .filter_map(|key| definition.get(*key))
        .for_each(|value| hider.find_interpolated(value, &model.variables));
    for pointer in ["/command", "/args"] {
        hider.hide_words(words_at(container, pointer), "$$");
    }
    for pointer in ["/lifecycle/postStart/exec/command", "/lifecycle/preStop/exec/command"] {
        hider.needs_worker |= hider.hide_words(words_at(container, pointer), "$");
    }
    if hider.data.is_empty() {
        return;
    }
    let data = Value::from(hider.data);
    let digest = match naming {
        Naming::Values => short_digest(&data),
        Naming::Commands => short_digest(container),
    };
    let name = format!("{}{INFIX}{digest}", service.parts.name);
    Container::edit(container).env_from().push(json!({"secretRef": {"name": name}}));
    if hider.needs_worker {
        let metadata = Deployment::edit(&mut service.workload).spec().template().metadata();
        metadata.annotations().insert(HIDDEN_WORDS, name.as_str());
    }
    service.parts.objects.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}));
    if matches!(naming, Naming::Commands) {
        let metadata = Deployment::edit(&mut service.workload).spec().template().metadata();
        metadata.annotations().insert(SECRETS_DIGEST, service.parts.secrets_digest());
    }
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
