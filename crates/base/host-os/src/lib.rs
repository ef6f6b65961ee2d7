//! What several groups of crates need of the operating system: replacing a file, and starting a helper process.

pub mod files;
pub mod helpers;
