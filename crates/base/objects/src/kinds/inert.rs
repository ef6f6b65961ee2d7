//! Stable kinds that are stored and served, and on which nothing acts. Each write returns a warning.

use super::require;
use crate::registry::{BASE, Kind};
use crate::schema::define;
use crate::strategy::Strategy;
use crate::views::Object;
use crate::{KindId, ValueExt};
use k8s_openapi::api as k;

const FLOWS: &str = "each user gets the same share of a master; see `limits` in the master's configuration";
const DEVICES: &str = "dynamic resource allocation is not supported";

const INERT: Kind = Kind { namespaced: false, ..BASE };

fn warning(object: Object, why: &str) -> Vec<String> {
    vec![format!("{} is stored, but has no effect: {why}", object.kind())]
}

pub const FLOW_SCHEMA: Kind = Kind {
    id: KindId(52),
    group: "flowcontrol.apiserver.k8s.io",
    kind: "FlowSchema",
    plural: "flowschemas",
    singular: "flowschema",
    has_status: true,
    schema: "io.k8s.api.flowcontrol.v1.FlowSchema",
    define: define::<k::flowcontrol::v1::FlowSchema>,
    default: |object| object.default_to("spec.matchingPrecedence", 1_000),
    validate: |object, errors| {
        require(object, "", &["spec.priorityLevelConfiguration.name"], errors);
        crate::validate::in_range(object, "", "spec.matchingPrecedence", (1, 10_000), errors);
    },
    warn: |object| warning(Object::of(object), FLOWS),
    ..INERT
};

pub const PRIORITY_LEVEL: Kind = Kind {
    id: KindId(53),
    group: "flowcontrol.apiserver.k8s.io",
    kind: "PriorityLevelConfiguration",
    plural: "prioritylevelconfigurations",
    singular: "prioritylevelconfiguration",
    has_status: true,
    schema: "io.k8s.api.flowcontrol.v1.PriorityLevelConfiguration",
    define: define::<k::flowcontrol::v1::PriorityLevelConfiguration>,
    validate: |object, errors| {
        require(object, "", &["spec.type"], errors);
        crate::validate::one_of(object, "", "spec.type", &["Exempt", "Limited"], errors);
    },
    warn: |object| warning(Object::of(object), FLOWS),
    ..INERT
};

pub const DEVICE_CLASS: Kind = Kind {
    id: KindId(55),
    group: "resource.k8s.io",
    kind: "DeviceClass",
    plural: "deviceclasses",
    singular: "deviceclass",
    schema: "io.k8s.api.resource.v1.DeviceClass",
    define: define::<k::resource::v1::DeviceClass>,
    validate: |object, errors| require(object, "", &["spec"], errors),
    warn: |object| warning(Object::of(object), DEVICES),
    strategy: Strategy::RETURNS_DELETED,
    ..INERT
};

pub const RESOURCE_CLAIM: Kind = Kind {
    id: KindId(56),
    group: "resource.k8s.io",
    kind: "ResourceClaim",
    plural: "resourceclaims",
    singular: "resourceclaim",
    namespaced: true,
    has_status: true,
    schema: "io.k8s.api.resource.v1.ResourceClaim",
    define: define::<k::resource::v1::ResourceClaim>,
    validate: |object, errors| require(object, "", &["spec"], errors),
    warn: |object| warning(Object::of(object), DEVICES),
    strategy: Strategy::RETURNS_DELETED,
    ..INERT
};

pub const RESOURCE_CLAIM_TEMPLATE: Kind = Kind {
    id: KindId(57),
    group: "resource.k8s.io",
    kind: "ResourceClaimTemplate",
    plural: "resourceclaimtemplates",
    singular: "resourceclaimtemplate",
    namespaced: true,
    schema: "io.k8s.api.resource.v1.ResourceClaimTemplate",
    define: define::<k::resource::v1::ResourceClaimTemplate>,
    validate: |object, errors| require(object, "", &["spec.spec"], errors),
    warn: |object| warning(Object::of(object), DEVICES),
    strategy: Strategy::RETURNS_DELETED,
    ..INERT
};

pub const RESOURCE_SLICE: Kind = Kind {
    id: KindId(58),
    group: "resource.k8s.io",
    kind: "ResourceSlice",
    plural: "resourceslices",
    singular: "resourceslice",
    schema: "io.k8s.api.resource.v1.ResourceSlice",
    define: define::<k::resource::v1::ResourceSlice>,
    validate: |object, errors| require(object, "", &["spec.driver", "spec.pool.name"], errors),
    warn: |object| warning(Object::of(object), DEVICES),
    strategy: Strategy::RETURNS_DELETED,
    ..INERT
};

pub const COMPONENT_STATUS: Kind = Kind {
    id: KindId(61),
    kind: "ComponentStatus",
    plural: "componentstatuses",
    singular: "componentstatus",
    short_names: &["cs"],
    schema: "io.k8s.api.core.v1.ComponentStatus",
    define: define::<k::core::v1::ComponentStatus>,
    read_only: Some("ComponentStatus is deprecated, and the list is always empty; run `balsa status`"),
    ..INERT
};
