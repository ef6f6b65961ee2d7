//! What all subcommands share: output, kubeconfigs, connections to a cluster, and the process's clock.

#[macro_use]
pub mod output;

pub mod bucket;
pub mod connection;
pub mod credentials;
mod default_kubeconfig;
pub mod discovery;
pub mod exec;
pub mod history;
pub mod kubeconfig;
pub mod logs;
pub mod manifests;
pub mod out_file;
pub mod problems;
mod process;
pub mod progress;
pub mod rest;
pub mod service;
pub mod starting;
pub mod text;

pub use process::{CLOCK_SKEW, allow_open_files, multi_thread, now, seed, stop_signal};
