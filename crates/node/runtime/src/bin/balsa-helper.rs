//! The programs that containerd starts for each pod. The name of the file selects one.
//!
//! - `balsa` is a CNI plugin that passes each request to the worker.
//! - `balsa-hold` keeps the socket on its standard input open, until the peer closes it or so many milliseconds pass.
//! - `loopback` is a CNI plugin that does nothing, because the worker also sets up `lo`.
//! - `crun` runs crun where that is needed, and without the cgroup v2 mount, which crun rejects beside cgroup v1.
//!   A pod keeps its handler, so if crun no longer works, this runs runc for the pod's new containers.
//!
//! `build.rs` compiles this file on its own and the library embeds the result, so it cannot use other crates.
#![allow(unsafe_code)]

use std::ffi::{OsString, c_char, c_int, c_short, c_ulong, c_void};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::ptr::null;

const CLONE_NEWNS: c_int = 0x2_0000;
const MS_REC: c_ulong = 0x4000;
const MS_SLAVE: c_ulong = 0x8_0000;
const MNT_DETACH: c_int = 2;
const MISSING: &str = "container does not exist";
const VERSIONS: &str = r#"{"cniVersion":"0.4.0","supportedVersions":["0.3.1","0.4.0"]}"#;

/// C's `struct pollfd`.
#[repr(C)]
struct Watched {
    descriptor: c_int,
    wanted: c_short,
    returned: c_short,
}

unsafe extern "C" {
    fn poll(watched: *mut Watched, count: c_ulong, timeout_ms: c_int) -> c_int;
    safe fn unshare(flags: c_int) -> c_int;
    fn mount(from: *const c_char, to: *const c_char, kind: *const c_char, flags: c_ulong, data: *const c_void)
    -> c_int;
    fn umount2(target: *const c_char, flags: c_int) -> c_int;
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Beside a program, the link `NAME.target` names what it passes its work to.
fn target(program: &Path) -> io::Result<PathBuf> {
    std::fs::read_link(program.with_extension("target"))
}

/// The request is three lines and the network's configuration. The response is the exit code as one byte, and the output.
fn ask_worker(program: &Path) -> io::Result<ExitCode> {
    let mut request =
        ["CNI_COMMAND", "CNI_CONTAINERID", "CNI_NETNS"].map(|name| variable(name) + "\n").concat().into_bytes();
    io::stdin().read_to_end(&mut request)?;
    let mut worker = UnixStream::connect(target(program)?)?;
    worker.write_all(&request)?;
    worker.shutdown(std::net::Shutdown::Write)?;
    let mut code = [0];
    worker.read_exact(&mut code)?;
    io::copy(&mut worker, &mut io::stdout())?;
    Ok(code[0].into())
}

/// Other mounts stay shared with the host, so that mount propagation keeps working.
fn hide_cgroup_v2() -> io::Result<()> {
    let controllers = std::fs::read_to_string("/sys/fs/cgroup/unified/cgroup.controllers").unwrap_or_default();
    // SAFETY: each pointer is null or a C string literal.
    let is_usable = controllers.trim().is_empty()
        || unsafe {
            unshare(CLONE_NEWNS) == 0
                && mount(null(), c"/sys/fs/cgroup".as_ptr(), null(), MS_REC | MS_SLAVE, null()) == 0
                && umount2(c"/sys/fs/cgroup/unified".as_ptr(), MNT_DETACH) == 0
        };
    if is_usable { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// AppArmor 4 labels /usr/bin/crun with a profile that restricts nothing. crun takes that for confinement, and stacks
/// it on the profile of a container that must not gain privileges, whose processes then cannot signal each other.
/// A profile that does restrict crun or this process stays in effect.
fn avoid_apparmor_label() -> io::Result<()> {
    // Without AppArmor, these files do not exist.
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    if read("/proc/self/attr/apparmor/current").trim() != "unconfined"
        || !read("/sys/kernel/security/apparmor/profiles").lines().any(|line| line == "crun (unconfined)")
    {
        return Ok(());
    }
    std::fs::write("/proc/self/attr/apparmor/exec", "exec unconfined")
}

/// Whether a standard stream is a device. For an unused one, containerd passes the host's `/dev/null`.
fn is_device(number: u8) -> io::Result<bool> {
    Ok(std::fs::metadata(format!("/proc/self/fd/{number}"))?.file_type().is_char_device())
}

/// crun gives its standard streams to the user of an `exec`, and to the root of a new user namespace.
fn replace_devices(words: &[&str], command: &mut Command) -> io::Result<()> {
    let has_user_namespace = match words.iter().skip_while(|word| **word != "--bundle").nth(1) {
        Some(bundle) => std::fs::read_to_string(Path::new(bundle).join("config.json"))?.contains(r#""uidMappings""#),
        None => false,
    };
    if (has_user_namespace || words.contains(&"exec")) && is_device(0)? {
        command.stdin(io::pipe()?.0);
    }
    // Only a sandbox and a container with a terminal have no output, and neither writes to these.
    if has_user_namespace && is_device(1)? {
        command.stdout(io::pipe()?.1);
    }
    if has_user_namespace && is_device(2)? {
        command.stderr(io::pipe()?.1);
    }
    Ok(())
}

/// runc with its own `--root`, for a container that it has created, and for a new one while `crun.substitute` exists.
fn substitute(program: &Path, words: &[&str]) -> Option<Command> {
    let ["--root", root, rest @ ..] = words else { return None };
    let (root, link) = (PathBuf::from(format!("{root}.runc")), program.with_extension("substitute"));
    let is_id = |word: &&&str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let has_container = rest.iter().filter(is_id).any(|id| root.join(id).exists());
    let creates_container = rest.contains(&"create") && link.exists();
    if !has_container && !creates_container {
        return None;
    }
    let mut runc = Command::new(std::fs::read_link(link).unwrap_or_else(|_| "runc".into()));
    runc.arg("--root").arg(root);
    Some(runc)
}

fn run_crun(program: &Path, arguments: Vec<OsString>) -> io::Result<ExitCode> {
    let words: Vec<&str> = arguments.iter().map(|word| word.to_str().unwrap_or("")).collect();
    if let Some(mut runc) = substitute(program, &words) {
        return Err(runc.args(&arguments[2..]).exec());
    }
    // The containers of a crun that was removed must still be stopped.
    let crun = target(program).ok().filter(|crun| crun.exists()).unwrap_or_else(|| program.with_extension("saved"));
    let mut command = Command::new(crun);
    if let ["--root", root, "--log", log, "--log-format", _, verb @ ("kill" | "delete" | "state"), ref options @ ..] =
        words[..]
        && let Some(id) = options.iter().find(|word| !word.starts_with('-'))
    {
        let state = Path::new(root).join(id);
        // containerd repeats each deletion.
        if verb == "delete" && !state.try_exists()? {
            return Ok(ExitCode::SUCCESS);
        }
        // An interrupted deletion leaves this state. containerd continues only after runc's words for it.
        if verb != "delete" && !state.join("status").try_exists()? {
            let mut log = std::fs::OpenOptions::new().append(true).create(true).open(log)?;
            writeln!(log, r#"{{"level":"error","msg":"{MISSING}"}}"#)?;
            eprintln!("{MISSING}");
            return Ok(ExitCode::FAILURE);
        }
    }
    match words[..] {
        // These enter no cgroup, and a mount namespace costs more with every pod.
        ["--root", _, "--log", _, "--log-format", _, "start" | "kill" | "delete" | "state", ..] => {}
        _ => hide_cgroup_v2().and_then(|()| avoid_apparmor_label())?,
    }
    replace_devices(&words, &mut command)?;
    Err(command.args(&arguments).exec())
}

fn hold(milliseconds: Option<OsString>) -> io::Result<ExitCode> {
    let limit = milliseconds.and_then(|text| text.to_str()?.parse().ok()).ok_or(io::ErrorKind::InvalidInput)?;
    // SAFETY: the pointer is to one live structure. Without a wanted event, only a hang-up ends the wait.
    let result = unsafe { poll(&mut Watched { descriptor: 0, wanted: 0, returned: 0 }, 1, limit) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(ExitCode::SUCCESS) }
}

fn answer(text: &str) -> io::Result<ExitCode> {
    io::copy(&mut io::stdin(), &mut io::sink())?;
    io::stdout().write_all(text.as_bytes()).map(|()| ExitCode::SUCCESS)
}

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let program = PathBuf::from(arguments.next().unwrap_or_default());
    let result = match program.file_name().and_then(|name| name.to_str()) {
        Some("crun") => run_crun(&program, arguments.collect()),
        Some("balsa-hold") => hold(arguments.next()),
        _ if variable("CNI_COMMAND") == "VERSION" => answer(VERSIONS),
        Some("loopback") => answer(r#"{"cniVersion":"0.3.1"}"#),
        _ => ask_worker(&program),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{}: {error}", program.display());
        ExitCode::FAILURE
    })
}
