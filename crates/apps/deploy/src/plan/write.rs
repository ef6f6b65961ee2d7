//! The step that creates or updates one object.

use crate::diff::Diff;
use crate::merge;
use objects::Value;

#[derive(Clone, Debug)]
pub(crate) enum Effect {
    /// With a merge patch for what only the creation sets. It is not recorded as applied, so later writes keep it.
    Create(Value),
    Update(Diff),
}

#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) object: Value,
    pub(crate) effect: Effect,
    /// A later step writes or deletes the object.
    pub(crate) is_transitional: bool,
}

impl Write {
    /// For a write outside a plan.
    pub(crate) fn update(object: Value) -> Write {
        Write { object, effect: Effect::Update(Diff::default()), is_transitional: false }
    }

    pub(crate) fn is_new(&self) -> bool {
        matches!(self.effect, Effect::Create(_))
    }

    fn is_new_or(&self, is_changed: impl Fn(&Diff) -> bool) -> bool {
        match &self.effect {
            Effect::Create(_) => true,
            Effect::Update(diff) => is_changed(diff),
        }
    }

    pub(crate) fn starts_pods(&self) -> bool {
        self.is_new_or(|diff| diff.touches(&["spec", "template"]))
    }

    pub(crate) fn changes_resources(&self) -> bool {
        self.is_new_or(Diff::changes_resources)
    }

    /// Of an Ingress.
    pub(crate) fn changes_routes(&self) -> bool {
        self.is_new_or(|diff| diff.touches(&["spec", "rules"]))
    }

    /// `live` is the object as it is now.
    pub(crate) fn body(&self, live: Option<&Value>) -> Value {
        let mut body = merge::body(&self.object, live);
        if let (None, Effect::Create(initial @ Value::Object(_))) = (live, &self.effect) {
            // The patch is our own, and far below the limit of its depth.
            _ = objects::patch::merge_patch(&mut body, initial);
        }
        body
    }
}
