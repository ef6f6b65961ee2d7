//! Runs the command of a probe or a hook in its container.

use crate::assigned::assignment::Assignment;
use crate::assigned::sources::texts;
use objects::Value;
use objects::compose::HIDDEN_WORDS;
use objects::views::Pod;
use runtime::Runtime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most output of a failed command that is reported.
const OUTPUT_BYTES_MAX: usize = 1024;

/// The values of the Secret that a pod's `HIDDEN_WORDS` names.
pub(crate) struct HiddenWords(BTreeMap<String, Vec<u8>>);

impl HiddenWords {
    pub(crate) fn of(assignment: &Assignment) -> HiddenWords {
        let name = Pod::of(&assignment.pod).metadata().annotations().get(HIDDEN_WORDS);
        HiddenWords(name.and_then(|name| assignment.find("Secret", name)).map(texts).unwrap_or_default())
    }

    fn reveal(&self, word: &str) -> String {
        let key = word.strip_prefix("$(").and_then(|rest| rest.strip_suffix(')'));
        key.and_then(|key| self.0.get(key)).map_or_else(|| word.into(), |value| String::from_utf8_lossy(value).into())
    }
}

/// A running container.
#[derive(Clone, Copy)]
pub(crate) struct Executor<'a> {
    pub(crate) runtime: &'a dyn Runtime,
    pub(crate) id: &'a str,
    pub(crate) hidden: &'a HiddenWords,
}

impl Executor<'_> {
    /// Returns the exit code, and the start of the output.
    pub(crate) async fn run(self, command: &[Value], within: Duration) -> Result<(i32, String), runtime::Error> {
        let command = Vec::from_iter(command.iter().map(|word| self.hidden.reveal(word.as_str().unwrap_or(""))));
        let output = self.runtime.exec_sync(self.id, &command, within).await?;
        let start = &output.output[..output.output.len().min(OUTPUT_BYTES_MAX)];
        Ok((output.code, String::from_utf8_lossy(start).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn only_a_whole_word_is_revealed_and_only_from_the_named_secret() {
        let revealed = |annotations: Value| {
            let secret = json!({"kind": "Secret", "metadata": {"name": "s"}, "data": {"A": "aHVudGVyMg=="}});
            let pod = json!({"metadata": {"annotations": annotations}});
            let hidden = HiddenWords::of(&Assignment { pod, objects: vec![secret], ..Assignment::default() });
            ["$(A)", "echo $(A)", "$(B)"].map(|word| hidden.reveal(word))
        };
        assert_eq!(revealed(json!({HIDDEN_WORDS: "s"})), ["hunter2", "echo $(A)", "$(B)"]);
        assert_eq!(revealed(json!({})), ["$(A)", "echo $(A)", "$(B)"]);
    }
}
