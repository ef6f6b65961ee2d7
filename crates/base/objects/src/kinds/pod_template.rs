//! PodTemplate: a stored template, which other programs create pods from.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-template-v1.

use super::{or_none, pod_warnings, workload};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::{Strategy, Tier};
use crate::views::PodTemplate;
use crate::{Timestamp, Value, json, schema};

pub const KIND: Kind = Kind {
    id: registry::POD_TEMPLATE,
    kind: "PodTemplate",
    plural: "podtemplates",
    singular: "podtemplate",
    schema: "io.k8s.api.core.v1.PodTemplate",
    define: schema::define::<k8s_openapi::api::core::v1::PodTemplate>,
    columns: &[column("Containers", TEXT), column("Images", TEXT), column("Pod Labels", TEXT)],
    row,
    default: |object| workload::default_template_at(object, "template"),
    validate: |object, errors| {
        workload::validate_template(object, "template", &["Always", "OnFailure", "Never"], errors)
    },
    warn: |object| pod_warnings::of_template(&PodTemplate::of(object).template().tree(), "template."),
    generation_of: &["template"],
    template: "template",
    tier: Tier::Application,
    strategy: Strategy { returns_deleted: true, ..Strategy::DEFAULT },
    ..BASE
};

fn row(object: &Value, _: Timestamp) -> Vec<Value> {
    let [containers, images, _] = workload::wide_cells(&json!({"spec": object}));
    let labels =
        workload::selector_text(&json!({"matchLabels": PodTemplate::of(object).template().metadata().labels()}));
    vec![containers, images, or_none(&labels)]
}
