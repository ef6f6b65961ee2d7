//! Deploys projects to a model of a cluster, which performs the plans without any I/O.

mod cluster;
mod generated;
mod isolation;
mod old_values;
mod placement;
mod scenarios;
mod world;
