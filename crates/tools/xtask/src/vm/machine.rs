//! QEMU with software emulation. The guest can reach only the ports that are forwarded to it.

use anyhow::{Context, Result, bail};
use std::cell::{Cell, RefCell};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The address of the master as the guest sees it.
pub(super) const MASTER: &str = "10.0.2.100";
/// The address of the S3 server as the guest sees it.
pub(super) const S3: &str = "10.0.2.101:9000";
const COMMAND_MAX: Duration = Duration::from_secs(180);

#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) n_cpus: u32,
    pub(super) memory_mib: u32,
}

/// The machine runs until this is dropped.
pub(super) struct Machine {
    qemu: Child,
    console: RefCell<Option<BufReader<UnixStream>>>,
    n_commands: Cell<u32>,
}

impl Machine {
    /// Boots a worker, which reaches an S3 server and a master. `master` is (host, port).
    pub(super) fn boot_worker(dir: &Path, master: (&str, &str), s3_port: u16) -> Result<Machine> {
        let forward = format!("guestfwd=tcp:{MASTER}:6443-cmd:busybox nc {} {}", master.0, master.1);
        Machine::boot(
            dir,
            Size { n_cpus: 1, memory_mib: 1536 },
            &format!("{forward},guestfwd=tcp:{S3}-cmd:busybox nc 127.0.0.1 {s3_port}"),
        )
    }

    /// `forwards` has options of QEMU's user network. The kernel's log goes to `boot.log` in `dir`.
    pub(super) fn boot(dir: &Path, Size { n_cpus, memory_mib }: Size, forwards: &str) -> Result<Machine> {
        let mut command = Command::new("qemu-system-x86_64");
        command.args([
            "-accel",
            "tcg",
            "-cpu",
            "max",
            "-m",
            &memory_mib.to_string(),
            "-display",
            "none",
            "-nodefaults",
        ]);
        command.args(["-smp", &n_cpus.to_string()]);
        command.args(["-kernel", "vmlinuz", "-initrd", "initrd.img"]);
        // At random addresses, QEMU would translate a program's code again for each process.
        let options = "root=/dev/nvme0n1 rootfstype=ext4 rw console=ttyS0 net.ifnames=0 mitigations=off norandmaps";
        command.args(["-append", options]);
        command.args([
            "-drive",
            "file=disk.img,format=raw,if=none,id=d,cache=unsafe",
            "-device",
            "nvme,drive=d,serial=1",
        ]);
        command.args(["-nic", &format!("user,model=virtio-net-pci,restrict=on,{forwards}")]);
        command.args(["-serial", "file:boot.log", "-serial", "unix:console.sock,server=on,wait=off"]);
        let qemu = command.current_dir(dir).stdin(Stdio::null()).spawn().context("starting QEMU")?;
        let machine = Machine { qemu, console: RefCell::new(None), n_commands: Cell::new(0) };
        let console = super::wait("the serial port", || Ok(Some(UnixStream::connect(dir.join("console.sock"))?)))?;
        machine.console.replace(Some(BufReader::new(console)));
        machine.wait_for_boot("")?;
        Ok(machine)
    }

    /// Waits until the guest is up with another boot ID than `earlier`, and returns that ID.
    pub(super) fn wait_for_boot(&self, earlier: &str) -> Result<String> {
        super::wait("the guest to boot", || {
            let id = self.run_within("cat /proc/sys/kernel/random/boot_id", Duration::from_secs(5))?;
            Ok((id != earlier).then_some(id))
        })
    }

    /// Runs a one-line shell command as root, and returns its output.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        self.run_within(line, COMMAND_MAX)
    }

    pub(super) fn run_within(&self, line: &str, limit: Duration) -> Result<String> {
        let mut console = self.console.borrow_mut();
        let console = console.as_mut().context("the serial port is not connected")?;
        let id = self.n_commands.replace(self.n_commands.get() + 1);
        console.get_ref().set_read_timeout(Some(limit))?;
        writeln!(console.get_ref(), "{id} {line}")?;
        let mut printed = String::new();
        for text in console.lines() {
            let text = text.with_context(|| format!("waiting for `{line}`"))?;
            match text.split(' ').collect::<Vec<_>>()[..] {
                ["END", own, "0"] if own == id.to_string() => return Ok(printed.trim().into()),
                ["END", own, status] if own == id.to_string() => bail!("`{line}` exited with {status}: {printed}"),
                // The end of a command that timed out.
                ["END", _, _] => printed.clear(),
                _ => printed += &format!("{text}\n"),
            }
        }
        bail!("QEMU has exited")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.qemu.kill());
        drop(self.qemu.wait());
    }
}
