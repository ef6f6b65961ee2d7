//! Seeded generators of odd input, and tests that run it through the logic crates.
//!
//! A test run covers a fixed number of seeds. `cargo xtask fuzz` continues with new seeds until its time is over.
//! `BALSA_FUZZ_SEED` repeats one seed.

#![cfg(test)]

mod allocator;
mod consumers;
mod expressions;
mod fuzz;
mod growth;
mod mutate;
mod values;
mod world;
mod write_path;
