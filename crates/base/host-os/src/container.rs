//! The files through which `balsa run` gives a worker in a container what the kernel and systemd give it on a host.

/// It is in memory, so each start of the container finds it empty.
pub const RUN_DIR: &str = "/run/balsa";
/// Replaces the kernel's boot ID, because every pod has exited when a container starts again.
pub const BOOT_ID: &str = "/run/balsa/boot-id";
/// Exists once the container is stopping.
pub const STOPPING: &str = "/run/balsa/stopping";
/// Exists once the ready line has been printed.
pub const READY: &str = "/run/balsa/ready";
