//! Black-box tests: the real binary, real processes, real kills. Those that start clusters run when
//! RUN_SLOW_TESTS is set; `cargo xtask test` sets it.

mod access;
mod accidents;
mod chaos;
mod client;
mod cluster;
mod containment;
mod dev;
mod ecosystem;
mod encryption;
mod failover;
mod faults;
mod group;
mod grpc;
mod hosts;
mod house;
mod images;
mod kills;
mod kubectl;
mod lifecycle;
mod links;
mod manual;
mod monitoring;
mod network;
mod ops;
mod placing;
mod pods;
mod refusals;
mod rounds;
mod scheduling;
mod storage;
mod upgrade;
mod vip6;
mod wire;
mod workers;
mod workloads;
