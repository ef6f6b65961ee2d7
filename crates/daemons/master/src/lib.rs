//! A master: start-up, listeners, the cluster service, the virtual IP, backups and repairs.

// `println!` and `eprintln!` that do not panic when the reader closes the pipe.
#[macro_use]
extern crate cli_support;

mod authority_service;
pub mod backup;
mod cluster_service;
mod credentials;
mod faces;
mod fitness;
mod floor;
pub mod images;
mod joining_id;
mod level_hold;
mod manifests;
mod metrics;
mod monitoring;
mod overview;
mod peer_masters;
pub mod recover;
pub mod rejoin;
mod relay;
mod reporting;
mod scrub;
mod serve;
mod services;
mod storage;
mod threads;
mod upkeep;
mod vip;

pub use serve::{Controllers, run};
