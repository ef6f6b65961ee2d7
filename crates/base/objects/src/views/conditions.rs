//! Reads and writes the conditions of any kind.

use super::{Condition, ConditionStatus, Edit, List};
use crate::{Timestamp, Value, json};

pub type Conditions<'a> = List<'a, Condition<'a>>;

/// A condition to write. An empty reason or message is omitted.
#[derive(Clone, Copy, Debug)]
pub struct NewCondition<'a> {
    pub ty: &'a str,
    pub status: ConditionStatus<'a>,
    pub reason: &'a str,
    pub message: &'a str,
}

impl From<bool> for ConditionStatus<'_> {
    fn from(holds: bool) -> Self {
        if holds { ConditionStatus::True } else { ConditionStatus::False }
    }
}

impl<'a> Conditions<'a> {
    /// The condition of a type. If there is none, its status is `Unset`.
    pub fn find(self, ty: &str) -> Condition<'a> {
        self.iter().find(|condition| condition.type_() == ty).unwrap_or_default()
    }

    pub fn is_true(self, ty: &str) -> bool {
        self.find(ty).status() == ConditionStatus::True
    }

    pub fn is_false(self, ty: &str) -> bool {
        self.find(ty).status() == ConditionStatus::False
    }
}

impl<'a> NewCondition<'a> {
    pub fn new(ty: &'a str, holds: bool, reason: &'a str, message: &'a str) -> NewCondition<'a> {
        NewCondition { ty, status: holds.into(), reason, message }
    }

    /// The condition with this transition time.
    pub fn since(self, time: Timestamp) -> Value {
        let mut condition = json!({"type": self.ty, "status": self.status.as_str()});
        Condition::edit(&mut condition).last_transition_time().set(time);
        if !self.reason.is_empty() {
            Condition::edit(&mut condition).reason().set(self.reason);
        }
        if !self.message.is_empty() {
            Condition::edit(&mut condition).message().set(self.message);
        }
        condition
    }
}

impl Edit<'_, Conditions<'_>> {
    /// Writes a condition. Its transition time changes only with its status.
    pub fn update(mut self, new: NewCondition, now: Timestamp) {
        let old = self.by_ref().get_mut().map(|all| Conditions::of(all).find(new.ty)).unwrap_or_default();
        let since = if old.status() == new.status { old.last_transition_time() } else { None };
        self.replace(new.since(since.unwrap_or(now)));
    }

    /// Replaces the condition of the same type, or adds it.
    pub fn replace(mut self, new: Value) {
        let old = self.by_ref().iter_mut().find(|old| Condition::of(old).type_() == Condition::of(&new).type_());
        match old {
            Some(old) => *old = new,
            None => self.push(new),
        }
    }

    /// Removes the conditions of these types, and the list if it is then empty.
    pub fn remove_types(mut self, types: &[&str]) {
        let Some(Value::Array(all)) = self.by_ref().get_mut() else { return };
        all.retain(|condition| !types.contains(&Condition::of(condition).type_()));
        if all.is_empty() {
            self.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::Object;

    #[test]
    fn the_transition_time_follows_the_status() {
        let mut object = json!({});
        for (now, holds, since) in [(1_000, false, 1_000), (2_000, false, 1_000), (3_000, true, 3_000)] {
            let message = now.to_string();
            Object::edit(&mut object)
                .status()
                .conditions()
                .update(NewCondition::new("A", holds, "", &message), Timestamp(now));
            let all = Object::of(&object).status().conditions();
            assert_eq!((all.len(), all.is_true("A"), all.is_false("B")), (1, holds, false));
            assert_eq!(
                (all.find("A").last_transition_time(), all.find("A").message()),
                (Some(Timestamp(since)), &*message)
            );
        }
        Object::edit(&mut object).status().conditions().remove_types(&["A"]);
        assert_eq!(object, json!({"status": {}}));
    }
}
