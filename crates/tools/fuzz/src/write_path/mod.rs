//! Pins the results and the costs of the write path.
//!
//! The tests run on one thread, with a fixed time and seed. `UPDATE_EXPECT=1` rewrites their files.

mod cluster;
mod costs;
mod golden;
mod meter;
mod one_pass;
mod patches;
mod quotas;
mod samples;
