//! Seeded generators of odd input, and tests that run it through the logic crates.
//!
//! A test run covers a fixed number of seeds. `cargo xtask fuzz` continues with new seeds until its time is over.
//! `BALSA_FUZZ_SEED` repeats one seed.

#[cfg(test)]
mod allocator;
#[cfg(test)]
mod consumers;
#[cfg(test)]
mod expressions;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod growth;
#[cfg(test)]
mod mutate;
pub mod values;
#[cfg(test)]
mod world;
#[cfg(test)]
mod write_path;
