//! The system calls that prepare the calling thread for restic or rsync. They affect that thread and its children alone.
//!
//! Sources: capabilities(7), seccomp(2) and netdevice(7).

#![expect(unsafe_code, reason = "nix has no safe interface to these calls")]

use nix::errno::Errno;
use nix::libc;
use std::os::fd::AsRawFd;

/// `CHOWN`, `DAC_OVERRIDE`, `DAC_READ_SEARCH`, `FOWNER`, `FSETID`, `SYS_ADMIN`, `MKNOD` and `SETFCAP`, which restic needs
/// to read and restore every file. `SYS_ADMIN` is for the extended attributes `trusted.*`. With `SYS_RESOURCE`, a restore
/// would exceed a project quota on ext4.
pub(crate) const FOR_FILES: [libc::c_ulong; 8] = [0, 1, 2, 3, 4, 21, 27, 31];
/// `DAC_READ_SEARCH`, `SETGID`, `SETUID`, `SYS_CHROOT` and `SYS_ADMIN`, for an rsync daemon that only reads.
pub(crate) const FOR_SERVING: [libc::c_ulong; 5] = [2, 6, 7, 18, 21];
const CAPABILITIES_MAX: libc::c_ulong = 64;

nix::ioctl_write_ptr_bad!(set_interface_flags, libc::SIOCSIFFLAGS, libc::ifreq);

/// A new network namespace has its loopback interface down.
pub(crate) fn enable_loopback() -> std::io::Result<()> {
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    // SAFETY: the structure consists of integers and of pointers that this call does not read.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name.iter_mut().zip(b"lo") {
        *place = *byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    // SAFETY: the socket is open, and the call reads a `struct ifreq`.
    unsafe { set_interface_flags(socket.as_raw_fd(), &raw const request) }?;
    Ok(())
}

/// restic sends SIGHUP to the process that a lock in the repository names, and a tenant can write that lock.
fn deny_signals() -> nix::Result<()> {
    let instruction = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let skip_if = |call: libc::c_long, n: u8| instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32, n);
    let result = |action: u32| instruction(libc::BPF_RET | libc::BPF_K, action, 0);
    let mut filter = [
        // The number of the call.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        skip_if(libc::SYS_kill, 2),
        skip_if(libc::SYS_pidfd_send_signal, 1),
        result(libc::SECCOMP_RET_ALLOW),
        result(libc::SECCOMP_RET_ERRNO | libc::ESRCH.cast_unsigned()),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: `program` describes `filter`, and the kernel copies both.
    Errno::result(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }).map(drop)
}

/// The programs that the thread starts get no other capability.
pub(crate) fn limit_to(kept: &[libc::c_ulong]) -> nix::Result<()> {
    for capability in (0..CAPABILITIES_MAX).filter(|number| !kept.contains(number)) {
        // SAFETY: the call takes one integer.
        match Errno::result(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability) }) {
            // The kernel has no such capability.
            Ok(_) | Err(Errno::EINVAL) => {}
            Err(error) => return Err(error),
        }
    }
    nix::sys::prctl::set_no_new_privs()
}

/// For restic.
pub(crate) fn restrict() -> nix::Result<()> {
    limit_to(&FOR_FILES)?;
    deny_signals()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_restricted_process_cannot_send_signals() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("a_restricted_process_cannot_send_signals", "needs root");
        }
        let can_signal =
            || std::process::Command::new("sh").args(["-c", "kill -0 $PPID"]).output().unwrap().status.success();
        assert!(!std::thread::spawn(move || super::restrict().map(|()| can_signal())).join().unwrap().unwrap());
        assert!(can_signal());
    }
}
