//! The Kubernetes object model: keys, records, the registry of kinds, quantities, selectors,
//! schemas, defaulting, validation, patches and `Status` errors.
//!
//! Pure vocabulary. The only crate that names `k8s-openapi`, from which it takes the schemas.
//! User objects never round-trip through its structs: they would lose unknown
//! fields. The record of truth is JSON.

pub mod budget;
pub mod compose;
mod conform;
mod derived;
pub mod destination;
mod event;
pub mod features;
pub mod fence;
pub mod field_error;
pub mod fields;
pub mod ignored;
pub mod images;
pub mod indexes;
pub mod json;
mod json_path;
pub mod key;
pub mod kinds;
pub mod maintenance;
pub mod meaning;
pub mod needs;
pub mod node_failure;
pub mod passes;
pub mod patch;
pub mod previews;
pub mod problem;
pub mod quantity;
pub mod record;
pub mod references;
pub mod registry;
pub mod resources;
pub mod rollout;
pub mod schedule;
pub mod schema;
pub mod selector;
mod settings;
pub mod settling;
pub mod shared_labels;
pub mod signal;
pub mod sizing;
pub mod status;
pub mod storage;
pub mod stored;
pub mod strategy;
pub mod sysctls;
pub mod time;
pub mod token;
pub mod validate;
pub mod views;
pub mod volumes;
pub mod workload_name;

pub use event::{Event, EventType};
pub use field_error::{FieldError, FieldErrors};
pub use json::ValueExt;
pub use key::{Key, KindId, Revision};
pub use quantity::Quantity;
pub use record::{Header, OwnerRef, Record};
pub use registry::{Kind, Served, kind, kinds, served};
pub use settings::edge;
pub use settings::encryption;
pub use settings::monitoring;
pub use settings::network;
pub use settings::scheduling;
pub(crate) use settings::tunnel_port;
pub use status::Status;
pub use time::Timestamp;

pub use serde_json::{Map, Value, json};
