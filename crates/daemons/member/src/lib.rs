//! What masters and workers share: configuration, the data directory, joining and certificate renewal.

// `println!` and `eprintln!` that do not panic when the reader closes the pipe.
#[macro_use]
extern crate cli_support;

pub mod admin_kubeconfig;
mod api_config;
pub mod authority;
pub mod config;
pub mod encryption;
pub mod exit;
pub mod files;
mod host;
pub mod image_source;
pub mod join;
mod own_access;
mod public_address;
#[cfg(test)]
mod reference;
pub mod renewal;
mod reserve;
pub mod startup;
pub mod tunnel_process;
pub mod worker;

pub use agent::disk_space;
mod worker_certificate;

pub use agent::fitness;
pub use host::{auto_runtime, feature_level};
pub use own_access::own_access;
