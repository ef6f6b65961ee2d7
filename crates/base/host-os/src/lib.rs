//! What several groups of crates need of the operating system: replacing a file, starting a helper process, naming a
//! package, and listing processes and sockets.

pub mod container;
pub mod files;
pub mod helpers;
pub mod packages;
pub mod processes;
pub mod sockets;
