//! Generates cases for the controllers. The test plays the scheduler and the kubelet.

pub(crate) mod kubelet;
mod policies;
pub(crate) mod state;
mod storage;
mod workloads;

use crate::case::{Case, Part, Request, Step, merged};
use crate::random::Choose;
use kubelet::{Action, PodStep};
use objects::{Value, json};
use stdx::Rng;

pub(crate) const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
pub(crate) const PODS: &str = "/api/v1/namespaces/${ns}/pods";
const CLAIMS: &str = "/api/v1/namespaces/${ns}/persistentvolumeclaims";
/// Random steps after the objects of a case are created.
const N_CHANGES: usize = 7;

type Generate = fn(&mut Builder);

const GENERATORS: [(&str, Generate); 11] = [
    ("Deployment", workloads::deployment),
    ("StatefulSet", workloads::stateful_set),
    ("DaemonSet", workloads::daemon_set),
    ("Job", workloads::job),
    ("endpoints", policies::endpoints),
    ("budget", policies::budget),
    ("quota", policies::quota),
    ("claims", storage::claims),
    ("Deployment", workloads::deployment),
    ("StatefulSet", workloads::stateful_set),
    ("Job", workloads::job),
];

struct Builder {
    case: Case,
    rng: Rng,
}

pub(crate) fn case(seed: u64) -> Case {
    let (about, generate) = GENERATORS[seed as usize % GENERATORS.len()];
    let case = Case { part: Part::Controllers, seed, about: about.into(), ..Case::default() };
    let mut builder = Builder { case, rng: Rng::new(seed) };
    generate(&mut builder);
    builder.case
}

impl Builder {
    fn observe(&mut self, collections: &[&str]) {
        self.case.observe.extend(collections.iter().map(ToString::to_string));
    }

    fn push(&mut self, step: impl Into<Step>) {
        self.case.steps.push(step.into());
    }

    fn create(&mut self, collection: &str, name: &str, object: Value) {
        self.push(Request::new("POST", collection, merged(object, &json!({"metadata": {"name": name}}))));
    }

    fn patch(&mut self, collection: &str, name: &str, patch: Value) {
        let about = patch.to_string().replace('"', "");
        self.push(Request::merge(&format!("{collection}/{name}"), patch).about(&about));
    }

    fn delete(&mut self, collection: &str, name: &str) {
        // On Kubernetes, orphaning the slices of a Service races with the controller that replaces them.
        let last = if collection.ends_with("/services") { "Background" } else { "Orphan" };
        let policy = self.rng.one(&["Background", "Foreground", last]);
        let request = Request::new("DELETE", &format!("{collection}/{name}"), json!({"propagationPolicy": policy}));
        self.push(request.about("delete").about(policy));
    }

    /// Removes one of the optional fields of the spec of `x`, or gives it one of its values.
    fn change_option(&mut self, collection: &str, options: &Value) {
        let (field, values) = self.rng.one(&Vec::from_iter(options.as_object().into_iter().flatten()));
        let value = if self.rng.chance(1, 5) { Value::Null } else { self.rng.item(values.clone()) };
        let edit = crate::case::Edit::Set(format!("/spec/{field}"), value.clone());
        let request =
            Request::new("PATCH", &format!("{collection}/x"), edit.as_json_patch()).typed(crate::case::JSON_PATCH);
        self.push(request.about(&format!("{field}={value}")));
    }

    /// The kubelet catches up with every pod.
    fn run_all(&mut self) {
        self.push(Step::Pod(PodStep { action: Action::Run, nth: None }));
    }

    fn disturb_pod(&mut self, actions: &[Action]) {
        let step = PodStep { action: self.rng.one(actions), nth: Some(self.rng.below(6) as usize) };
        self.push(Step::Pod(step));
    }
}

/// A pod template that no scheduler takes.
fn template(image: &str) -> Value {
    let spec = json!({"schedulerName": "none", "automountServiceAccountToken": false, "containers": [{"name": "c", "image": image}]});
    json!({"metadata": {"labels": {"app": "x"}}, "spec": spec})
}
