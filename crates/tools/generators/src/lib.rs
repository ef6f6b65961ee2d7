//! Seeded generators of cases that run both on a model and on real clusters.

pub mod edits;
pub mod layouts;
pub mod maintenance;
