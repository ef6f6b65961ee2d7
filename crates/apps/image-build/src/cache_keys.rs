//! Keeps podman and buildah from using a stale step. Their cache ignores what a step mounts, and its here-documents.
//!
//! A copy of the Dockerfile gets an `ARG` with a digest of those inputs before each such step. `--no-cache` is no remedy,
//! because the next build with the cache would return the oldest entry again.

use crate::dockerfile::{Instruction, Mounted};
use crate::{Recipe, files};
use anyhow::Result;
use oci::Digest;
use std::path::{Component, Path};

/// What the builder knows about the sources of mounts.
pub(crate) trait Sources {
    /// Builds a stage with the keys that are known so far, and returns its ID.
    fn stage_id(&self, name: &str, keys: &[(usize, String)]) -> Result<String>;
    /// `None` if the builder does not have the image yet.
    fn image_id(&self, name: &str) -> Option<String>;
}

/// A key that no earlier build has had.
fn unique() -> String {
    cli_support::seed().to_string()
}

/// A path with a variable stands for all of its context. A context that cannot be read, such as a URL, is never cached.
fn of_path(context: &str, path: &str) -> String {
    let inside = Path::new(path.trim_start_matches('/'));
    let is_plain = !path.contains('$') && inside.components().all(|part| part != Component::ParentDir);
    let root =
        if is_plain && !inside.as_os_str().is_empty() { Path::new(context).join(inside) } else { context.into() };
    files::digest(&root).map_or_else(|_| unique(), |digest| digest.to_string())
}

/// The line and the key of each step that needs one.
pub(crate) fn of(instructions: &[Instruction], recipe: &Recipe, sources: &dyn Sources) -> Result<Vec<(usize, String)>> {
    let (mut keys, mut stages) = (Vec::new(), Vec::new());
    for instruction in instructions {
        if instruction.keyword == "FROM" {
            stages.push(instruction.stage());
        }
        let mut inputs = Vec::from_iter(instruction.documents.clone());
        for mount in instruction.mounts() {
            inputs.push(match mount {
                Mounted::Context(path) => of_path(&recipe.context, &path),
                Mounted::From(name) if let Some(context) = recipe.named_context(&name) => of_path(context, ""),
                Mounted::From(name) if stages.contains(&Some(name.to_lowercase())) => sources.stage_id(&name, &keys)?,
                Mounted::From(name) => sources.image_id(&name).unwrap_or_else(unique),
            });
        }
        if !inputs.is_empty() {
            keys.push((instruction.line, format!("{:.32}", Digest::of(inputs.join("\n").as_bytes()).hex())));
        }
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Known(&'static str);

    impl Sources for Known {
        fn stage_id(&self, _: &str, _: &[(usize, String)]) -> Result<String> {
            Ok(self.0.into())
        }

        fn image_id(&self, _: &str) -> Option<String> {
            Some("image".into())
        }
    }

    #[test]
    fn only_the_steps_whose_inputs_changed_get_new_keys() {
        let dir = tempfile::tempdir().unwrap();
        let text = "FROM a AS s\nFROM b\nRUN --mount=source=x,target=/x x\nRUN --mount=target=/all x\nRUN --mount=from=s,target=/s x\nRUN x";
        let recipe = Recipe { context: dir.path().display().to_string(), ..Recipe::default() };
        let keys = |x: &str, y: &str, stage: &'static str| {
            std::fs::write(dir.path().join("x"), x).unwrap();
            std::fs::write(dir.path().join("y"), y).unwrap();
            of(&crate::dockerfile::parse(text), &recipe, &Known(stage)).unwrap()
        };
        let first = keys("1", "1", "1");
        let changed = |other: Vec<(usize, String)>| {
            Vec::from_iter(other.into_iter().filter(|key| !first.contains(key)).map(|key| key.0))
        };
        assert_eq!(
            [keys("1", "1", "1"), keys("2", "1", "1"), keys("1", "2", "2")].map(changed),
            [vec![], vec![2, 3], vec![3, 4]]
        );
    }
}
