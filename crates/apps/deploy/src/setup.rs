//! The environment and the files that a release was deployed with, and the guards that keep others from reaching it. Pure.

use crate::args::Allowed;
use crate::kind::Kind;
use crate::object::{self, FILE, LiveState, is_workload, kind, name};
use crate::plan::Plan;
use crate::release::{History, Release, ReleaseSpec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Only a deploy changes it. Every other release inherits it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Setup {
    pub(crate) environment: Option<String>,
    pub(crate) is_protected: bool,
    /// The stored variables that the environment sets, as `[SERVICE:]NAME`.
    pub(crate) variables: BTreeSet<String>,
    /// The names of the files that `--file` has added to the first one. `None` in a release of Balsa 0.6.
    pub(crate) overlays: Option<BTreeSet<String>>,
}

impl Setup {
    pub(crate) fn of(history: &History) -> Setup {
        history.intended().map(|release| release.setup.clone()).unwrap_or_default()
    }

    /// A rollback can bring back variables that have left the environment. The next deploy must remove them again.
    pub(crate) fn adopt_variables(&mut self, target: &Release, restored: &ReleaseSpec) {
        let recorded = BTreeSet::from_iter(target.contents.variables.all());
        let returned =
            restored.variables.all().filter(|pair| recorded.contains(pair)).map(|(name, _)| name.to_string());
        self.variables.extend(returned.filter(|name| target.setup.variables.contains(name)));
    }

    /// A release of Balsa 0.6 is not repeated only to record that it has no overlays.
    pub(crate) fn differs_from(&self, other: &Setup) -> bool {
        let complete =
            |setup: &Setup| Setup { overlays: Some(setup.overlays.clone().unwrap_or_default()), ..setup.clone() };
        complete(self) != complete(other)
    }

    /// Why a command for the environment `asked` must not use this project.
    pub(crate) fn other_environment(&self, asked: Option<&str>, namespace: &str) -> Option<String> {
        let own = self.environment.as_deref().filter(|own| Some(*own) != asked)?;
        Some(match asked {
            Some(asked) => format!("the namespace {namespace} has the environment {own}, and not {asked}"),
            None => format!("the namespace {namespace} has the environment {own}, and these files name no environment"),
        })
    }
}

/// Other files without another namespace are most likely those of another environment.
pub(crate) fn other_overlays(setup: &Setup, history: &History, live: LiveState) -> Option<String> {
    let now = setup.overlays.as_ref()?;
    let last = history.succeeded().next()?;
    let differing = match &last.setup.overlays {
        Some(earlier) => Vec::from_iter(earlier.symmetric_difference(now)),
        None => {
            let read =
                live.own(&object::WORKLOADS).filter_map(|workload| objects::ValueExt::annotation(workload, FILE));
            let read = BTreeSet::from_iter(read.flat_map(|files| files.split('/')));
            Vec::from_iter(now.iter().filter(|file| !read.is_empty() && !read.contains(file.as_str())))
        }
    };
    let file = differing.first()?;
    Some(format!(
        "release {} was deployed {} {file}, so these may be another environment's settings; pass -n {} to apply them to this \
         project, or another namespace for a second one",
        last.number,
        if now.contains(*file) { "without" } else { "with" },
        live.namespace
    ))
}

/// What a deploy would destroy, as the end of a sentence.
pub(crate) fn destruction(plan: &Plan, spec: &ReleaseSpec, new: &Setup, allowed: Allowed) -> Option<String> {
    let is_lost =
        |old: &&objects::Value| kind(old) == Kind::Ingress || (is_workload(old) && spec.workload(name(old)).is_none());
    let removed = Vec::from_iter(plan.deletions().filter(is_lost).map(name));
    let effects = [
        (!removed.is_empty(), format!("removes {}", removed.join(", "))),
        (allowed.erase_data, "may erase data".into()),
        (allowed.take_over, "may replace the project".into()),
        (allowed.isolate, "may cut off clients".into()),
        (!new.is_protected, "ends its protection".into()),
    ];
    effects.into_iter().find(|(applies, _)| *applies).map(|(_, effect)| effect)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::{Release, ReleaseState};
    use objects::json;

    fn with_overlays(names: &[&str]) -> Setup {
        Setup { overlays: Some(names.iter().map(ToString::to_string).collect()), ..Setup::default() }
    }

    #[test]
    fn a_file_that_is_added_or_left_out_needs_the_namespace() {
        let annotations = json!({object::PROJECT: "p", FILE: "compose.yaml/production.yaml"});
        let cluster = inventory::Inventory::from_iter([
            json!({"kind": "Deployment", "metadata": {"namespace": "n", "annotations": annotations}}),
        ]);
        let is_rejected = |earlier: Setup, now: &[&str]| {
            let history =
                History(vec![Release { state: ReleaseState::Succeeded, setup: earlier, ..Release::default() }]);
            other_overlays(&with_overlays(now), &history, LiveState { project: "p", namespace: "n", cluster: &cluster })
                .is_some()
        };
        assert!(
            is_rejected(with_overlays(&[]), &["staging.yaml"]) && is_rejected(with_overlays(&["production.yaml"]), &[])
        );
        assert!(
            is_rejected(Setup::default(), &["staging.yaml"]) && !is_rejected(Setup::default(), &["production.yaml"])
        );
        assert!(!is_rejected(with_overlays(&["a.yaml"]), &["a.yaml"]));
    }

    #[test]
    fn a_namespace_stays_with_its_environment() {
        let production = Setup { environment: Some("production".into()), ..Setup::default() };
        let is_rejected = |setup: &Setup, asked| setup.other_environment(asked, "n").is_some();
        assert!(is_rejected(&production, Some("staging")) && is_rejected(&production, None));
        assert!(!is_rejected(&production, Some("production")) && !is_rejected(&Setup::default(), Some("production")));
    }
}
