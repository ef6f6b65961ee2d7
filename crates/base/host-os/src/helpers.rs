//! Helper processes, which are hidden subcommands of the running binary.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// This path works even after the binary was replaced on disk.
pub const OWN_BINARY: &str = "/proc/self/exe";

/// `balsa SUBCOMMAND`.
pub fn command(subcommand: &str) -> Command {
    let mut command = Command::new(OWN_BINARY);
    command.arg0("balsa").arg(subcommand);
    command
}

/// Starts a process that outlives this one, in its own process group. A thread collects its exit status.
pub fn spawn_detached(command: &mut Command) -> io::Result<()> {
    let mut child = command.process_group(0).spawn()?;
    std::thread::Builder::new().spawn(move || child.wait()).map(drop)
}
