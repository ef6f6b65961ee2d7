//! Fields, annotations, labels and Secret types to which Kubernetes gives a meaning and Balsa does not. A write that
//! sets one is accepted with a warning. `kinds::pod_warnings` has those of pods.

use crate::registry::{ENDPOINT_SLICE, ENDPOINTS, LEASE, NAMESPACE, NODE, SECRET, SERVICE};
use crate::views::Object;
use crate::{KindId, Value, ValueExt};

enum Setting {
    /// Any annotation whose key starts with this text.
    Annotation(&'static str),
    Label(&'static str),
    /// A field with any value.
    Field(&'static str),
    /// A field with this value, as JSON.
    Equal(&'static str, &'static str),
    /// A field in any item of a list.
    InItem(&'static str, &'static str),
}
use Setting::{Annotation, Equal, Field, InItem, Label};

const NO_PROVIDER: &str = "it is for another load balancer implementation";
const NO_PLUGIN: &str = "the admission plugin that reads it is not supported";

const IGNORED: &[(KindId, Setting, &str)] = &[
    (SECRET, Equal("type", "\"bootstrap.kubernetes.io/token\""), "use `balsa token` to join machines"),
    (NAMESPACE, Annotation("scheduler.alpha.kubernetes.io/"), NO_PLUGIN),
    (NODE, Annotation("alpha.kubernetes.io/provided-node-ip"), "set `address` in the worker's configuration"),
    (NODE, Label("node.kubernetes.io/exclude-disruption"), "every node counts towards the limit of unreachable nodes"),
    (SERVICE, Label("service.kubernetes.io/service-proxy-name"), "the workers implement every Service"),
    (SERVICE, Annotation("service.beta.kubernetes.io/aws-"), NO_PROVIDER),
    (SERVICE, Annotation("service.beta.kubernetes.io/azure-"), NO_PROVIDER),
    (SERVICE, Annotation("metallb."), NO_PROVIDER),
    (ENDPOINTS, Annotation("control-plane.alpha.kubernetes.io/leader"), "use a Lease for leader election"),
    (ENDPOINT_SLICE, InItem("endpoints", "hints"), "set `spec.trafficDistribution` on the Service"),
    (LEASE, Field("spec.strategy"), "coordinated leader election is not supported"),
];

/// The warnings about the settings of an object that have no effect.
pub fn warnings(kind: KindId, object: &Value) -> Vec<String> {
    let warning = |(_, setting, why): &(KindId, Setting, &str)| {
        let found = match *setting {
            Annotation(prefix) => {
                let mut keys = Object::of(object).metadata().annotations().keys();
                keys.find(|key| key.starts_with(prefix)).map(|key| format!("metadata.annotations[{key}]"))
            }
            Label(key) => object.label(key).map(|_| format!("metadata.labels[{key}]")),
            Field(path) => (!object.at(path).is_null()).then(|| path.into()),
            Equal(path, json) => {
                let value: Value = json.parse().ok()?;
                (*object.at(path) == value).then(|| format!("{path}: {json}"))
            }
            InItem(list, field) => {
                let position = object.items(list).iter().position(|item| !item.at(field).is_null());
                position.map(|i| format!("{list}[{i}].{field}"))
            }
        };
        found.map(|setting| format!("{setting} has no effect: {why}"))
    };
    IGNORED.iter().filter(|(of, ..)| *of == kind).filter_map(warning).collect()
}
