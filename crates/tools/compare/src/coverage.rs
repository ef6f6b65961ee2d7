//! The share of kinds, fields, verbs and pairs that a run reached.

use crate::case::Step;
use objects::Value;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Measure {
    Kinds,
    /// Each verb of each resource and subresource.
    Verbs,
    /// Fields whose value was varied.
    Fields,
    /// Fields for which Kubernetes also accepted a value.
    AcceptedFields,
    Pairs,
}

/// One thing that a generator is meant to reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Goal {
    pub(crate) measure: Measure,
    pub(crate) name: String,
}

impl Measure {
    pub(crate) fn of(self, name: &str) -> Goal {
        Goal { measure: self, name: name.into() }
    }
}

#[derive(Default)]
pub(crate) struct Coverage(BTreeSet<Goal>);

impl Coverage {
    /// Counts a step that was compared.
    pub(crate) fn add(&mut self, step: &Step, expected: &Value) {
        let Step::Request(request) = step else { return };
        let is_accepted = expected["code"].as_u64() < Some(300);
        let reached = request.goals.iter().filter(|goal| is_accepted || goal.measure != Measure::AcceptedFields);
        self.0.extend(reached.cloned());
    }

    /// One line for each measure, with some of what was missed.
    pub(crate) fn report(&self, goals: &BTreeSet<Goal>) -> Vec<String> {
        let line = |goals: &[&Goal]| {
            let missed = Vec::from_iter(goals.iter().filter(|goal| !self.0.contains(goal)).map(|goal| &goal.name));
            let (n_reached, n) = (goals.len() - missed.len(), goals.len());
            let line = format!("{:?}: {n_reached} of {n} ({} %)", goals[0].measure, 100 * n_reached / n);
            if missed.is_empty() { line } else { format!("{line}; not {:?}", &missed[..missed.len().min(5)]) }
        };
        Vec::from_iter(goals).chunk_by(|a, b| a.measure == b.measure).map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::case::Request;

    #[test]
    fn a_rejected_value_is_varied_but_not_accepted() {
        let goals = [Measure::Fields.of("a"), Measure::AcceptedFields.of("a")];
        let mut coverage = Coverage::default();
        coverage.add(&Request { goals: goals.to_vec(), ..Request::default() }.into(), &objects::json!({"code": 422}));
        assert_eq!(
            coverage.report(&goals.into()),
            ["Fields: 1 of 1 (100 %)", r#"AcceptedFields: 0 of 1 (0 %); not ["a"]"#]
        );
    }
}
