//! What users can ask of the ingress proxy: Ingress annotations, Gateway API routes and automatic HTTPS.
//!
//! Pure. These types are part of the feed and are also encoded with postcard, so no field may be skipped conditionally.

pub mod acme;
pub mod blob;
mod foreign;
pub mod nginx;
pub mod options;
mod pattern;
pub mod ports;
pub mod routes;
mod steps;
mod template;

pub use pattern::Pattern;
pub use steps::{Incomplete, Steps};
pub use template::{Template, Variable};
