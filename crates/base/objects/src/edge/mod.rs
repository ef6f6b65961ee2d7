//! What users can ask of the ingress proxy: cluster settings, Ingress annotations and Gateway API routes.
//!
//! These types are part of the feed and are also encoded with postcard, so no field may be skipped conditionally.

pub mod acme;
pub mod blob;
pub mod nginx;
pub mod options;
mod pattern;
pub mod ports;
pub mod routes;
pub mod settings;
mod template;

pub use pattern::{Cached, Pattern};
pub use template::{Template, Variable};
