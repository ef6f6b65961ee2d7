//! Acknowledges each generation of a ValidatingAdmissionPolicy. Tools wait for this before they rely on a policy.

use crate::{Context, Definition, Plan};
use objects::views::Object;
use objects::{Key, registry};

pub(crate) const CONTROLLER: Definition =
    Definition { name: "admission-policy", primary: Some(registry::ADMISSION_POLICY), reconcile, ..Definition::BASE };

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    if let Some(record) = context.view.get(key) {
        let mut policy = record.value();
        Object::edit(&mut policy).status().observed_generation().set(record.header.generation);
        plan.put(key.kind, Some(record), policy);
    }
    plan
}
