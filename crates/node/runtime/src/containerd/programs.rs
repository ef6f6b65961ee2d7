//! The programs that a private containerd runs: its CNI plugins and its runtime handlers.

use crate::Error;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

const HELPER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/balsa-helper"));
/// containerd's shim for runc serves all containers that have the same value in this annotation.
pub(super) const SHIM_GROUP: &str = "io.containerd.runc.v2.group";
/// The runtime handlers that are configured if the host has their program.
const HANDLERS: [(&str, Engine); 5] = [
    ("crun", Engine::Oci("crun")),
    ("youki", Engine::Oci("youki")),
    ("nvidia", Engine::Oci("nvidia-container-runtime")),
    ("runsc", Engine::Shim("runsc", "v1")),
    ("kata", Engine::Shim("kata", "v2")),
];

#[derive(Clone, Copy)]
enum Engine {
    /// A program that takes runc's command line.
    Oci(&'static str),
    /// A shim of its own, by name and version.
    Shim(&'static str, &'static str),
}

pub(super) fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/local/bin"].map(PathBuf::from));
    folders.map(|folder| folder.join(name)).find(|program| program.is_file())
}

pub(super) fn quoted(path: &Path) -> String {
    serde_json::Value::from(path.display().to_string()).to_string()
}

/// The directory of `balsa-helper` under its several names.
pub(super) struct Helpers(pub(super) PathBuf);

/// Prepares `ContainerdOptions::helpers`.
pub fn install_helper(dir: &Path) -> Result<(), Error> {
    Helpers(dir.into()).install_program()
}

impl Helpers {
    /// Replaces a file, which a running containerd may be executing.
    fn replace(&self, name: &str, write: impl FnOnce(&Path) -> std::io::Result<()>) -> Result<(), Error> {
        let (path, new) = (self.0.join(name), self.0.join(".new"));
        drop(std::fs::remove_file(&new));
        write(&new).and_then(|()| std::fs::rename(&new, &path)).map_err(Error::io("writing", &path))
    }

    pub(super) fn holder(&self) -> PathBuf {
        self.0.join("balsa-hold")
    }

    fn install_program(&self) -> Result<(), Error> {
        std::fs::create_dir_all(&self.0).map_err(Error::io("creating", &self.0))?;
        // What is current is not written again, so that a worker can start on a full disk.
        if std::fs::read(self.0.join("balsa")).ok().as_deref() != Some(HELPER) {
            self.replace("balsa", |path| {
                std::fs::write(path, HELPER)?;
                std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
            })?;
        }
        self.link("balsa-hold", Path::new("balsa"))
    }

    pub(super) fn install(&self, cni_socket: &Path) -> Result<(), Error> {
        self.install_program()?;
        for name in ["loopback", "crun"] {
            self.link(name, Path::new("balsa"))?;
        }
        self.link("balsa.target", cni_socket)
    }

    /// Makes the helper run `crun`, of which it keeps a copy. With `None`, it runs the last copy.
    pub(super) fn use_crun(&self, crun: Option<&Path>) -> Result<(), Error> {
        let saved = self.0.join("crun.saved");
        let Some(crun) = crun else { return self.link("crun.target", &saved) };
        let program = std::fs::read(crun).map_err(Error::io("reading", crun))?;
        if std::fs::read(&saved).ok().as_ref() != Some(&program)
            && let Err(error) = self.replace("crun.saved", |path| std::fs::copy(crun, path).map(drop))
        {
            // A worker must start on a full disk.
            tracing::warn!(%error, "cannot keep a copy of crun");
        }
        self.link("crun.target", crun)
    }

    /// Makes the helper create containers with `runc`, or with `None`, with crun.
    pub(super) fn substitute_for_crun(&self, runc: Option<&Path>) -> Result<(), Error> {
        const NAME: &str = "crun.substitute";
        match runc {
            Some(runc) => self.link(NAME, runc),
            None if self.0.join(NAME).is_symlink() => {
                std::fs::remove_file(self.0.join(NAME)).map_err(Error::io("writing to", &self.0))
            }
            None => Ok(()),
        }
    }

    fn link(&self, name: &str, target: &Path) -> Result<(), Error> {
        if std::fs::read_link(self.0.join(name)).is_ok_and(|current| current == target) {
            return Ok(());
        }
        self.replace(name, |path| symlink(target, path))
    }

    /// What containerd should run for a program of the host.
    pub(super) fn usable(&self, name: &str) -> Option<PathBuf> {
        let program = find(name)?;
        Some(if name == "crun" { self.0.join(name) } else { program })
    }
}

/// The handler of pods without a RuntimeClass. crun starts a container in a fraction of the time that runc takes.
pub(super) fn default_handler<'a>(
    wanted: Option<&'a str>,
    find: impl Fn(&str) -> Option<PathBuf>,
    crun_failure: Option<&str>,
) -> Result<&'a str, Error> {
    match wanted {
        None => Ok(if find("crun").is_some() && crun_failure.is_none() { "crun" } else { "runc" }),
        Some("crun") if let Some(why) = crun_failure => {
            Err(Error::Failed(format!("ociRuntime: crun cannot start a pod ({why}); upgrade crun, or specify runc")))
        }
        Some(name @ ("runc" | "crun")) if find(name).is_some() => Ok(name),
        Some(name @ "nvidia") if find("nvidia-container-runtime").is_some() => Ok(name),
        Some(name) => {
            Err(Error::Failed(format!("ociRuntime: {name:?} must be runc, crun or nvidia, and be installed")))
        }
    }
}

/// The configuration of the handlers whose programs `find` returns.
pub(super) fn handlers(state: &Path, find: impl Fn(&str) -> Option<PathBuf>) -> String {
    let section = |(name, engine): (&str, Engine)| {
        let table = format!("plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.{name}");
        Some(match engine {
            Engine::Oci(program) => format!(
                "[{table}]\nruntime_type = \"io.containerd.runc.v2\"\npod_annotations = [\"{SHIM_GROUP}\"]\n\
                 [{table}.options]\nBinaryName = {}\nRoot = {}\n",
                quoted(&find(program)?),
                quoted(&state.join(name))
            ),
            Engine::Shim(shim, version) => {
                find(&format!("containerd-shim-{shim}-{version}"))?;
                // These runtimes have a kernel of their own. Given the host's disks, a privileged pod could escape it.
                format!(
                    "[{table}]\nruntime_type = \"io.containerd.{shim}.{version}\"\nprivileged_without_host_devices = true\n"
                )
            }
        })
    };
    HANDLERS.into_iter().filter_map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    fn among(installed: &[&str]) -> impl Fn(&str) -> Option<PathBuf> {
        move |name| installed.contains(&name).then(|| Path::new("/bin").join(name))
    }

    #[test]
    fn only_installed_handlers_are_configured() {
        let text = handlers(Path::new("/s"), among(&["crun", "containerd-shim-runsc-v1"]));
        assert!(text.contains("BinaryName = \"/bin/crun\"\nRoot = \"/s/crun\""), "{text}");
        assert!(text.contains("\"io.containerd.runsc.v1\"") && !text.contains("nvidia"), "{text}");
        let kata = handlers(Path::new("/s"), among(&["containerd-shim-kata-v2"]));
        assert!(kata.contains("privileged_without_host_devices = true"), "{kata}");
    }

    #[test]
    fn crun_is_the_default_if_it_is_installed() {
        assert_eq!(default_handler(None, among(&["runc", "crun"]), None).unwrap(), "crun");
        assert_eq!(default_handler(None, among(&["runc"]), None).unwrap(), "runc");
        assert_eq!(default_handler(Some("runc"), among(&["runc", "crun"]), None).unwrap(), "runc");
        assert_eq!(default_handler(Some("nvidia"), among(&["nvidia-container-runtime"]), None).unwrap(), "nvidia");
        assert!(default_handler(Some("crun"), among(&["runc"]), None).unwrap_err().to_string().contains("ociRuntime"));
    }

    #[test]
    fn the_plugin_passes_a_request_and_its_failure_on() {
        let dir = tempfile::tempdir().unwrap();
        let (helpers, socket) = (Helpers(dir.path().join("bin")), dir.path().join("cni.sock"));
        helpers.install(&socket).unwrap();
        helpers.install(&socket).unwrap();
        let worker = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let mut plugin = Command::new(helpers.0.join("balsa"));
        plugin.envs([("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", "c1"), ("CNI_NETNS", "/ns")]);
        let mut plugin = plugin.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        plugin.stdin.take().unwrap().write_all(b"{}").unwrap();
        let (mut stream, mut request) = (worker.accept().unwrap().0, String::new());
        stream.read_to_string(&mut request).unwrap();
        stream.write_all(b"\x01full").unwrap();
        drop(stream);
        let output = plugin.wait_with_output().unwrap();
        assert_eq!(
            (request.as_str(), output.status.code(), &output.stdout[..]),
            ("ADD\nc1\n/ns\n{}", Some(1), &b"full"[..])
        );
    }

    /// Runs the helper as crun, with a script in place of the real program.
    fn crun(dir: &Path, arguments: &[&str]) -> std::process::Output {
        let helpers = Helpers(dir.join("bin"));
        helpers.install(Path::new("none")).unwrap();
        helpers.link("crun.target", Path::new("/bin/sh")).unwrap();
        Command::new(helpers.0.join("crun")).args(arguments).stdin(Stdio::null()).output().unwrap()
    }

    #[test]
    fn crun_never_gets_the_null_device_as_the_input_of_an_exec() {
        let dir = tempfile::tempdir().unwrap();
        let output = crun(dir.path(), &["-c", "test -p /proc/self/fd/0 && cat", "exec"]);
        assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    }

    #[test]
    fn runc_creates_new_containers_in_place_of_crun_and_keeps_them() {
        let dir = tempfile::tempdir().unwrap();
        let (helpers, root) = (Helpers(dir.path().join("bin")), dir.path().join("root").display().to_string());
        helpers.install(Path::new("none")).unwrap();
        helpers.use_crun(Some(Path::new("/bin/false"))).unwrap();
        helpers.substitute_for_crun(Some(Path::new("/bin/echo"))).unwrap();
        std::fs::create_dir_all(format!("{root}.runc/new")).unwrap();
        let printed = |verb: &str, id: &str| {
            let output = Command::new(helpers.0.join("crun")).args(["--root", &root, verb, id]).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(printed("create", "next"), format!("--root {root}.runc create next\n"));
        assert_eq!(
            [printed("ps", "new"), printed("ps", "old")],
            [format!("--root {root}.runc ps new\n"), String::new()]
        );
    }

    #[test]
    fn a_removed_crun_still_manages_its_containers() {
        let dir = tempfile::tempdir().unwrap();
        let (helpers, installed) = (Helpers(dir.path().join("bin")), dir.path().join("crun"));
        symlink("/bin/echo", &installed).unwrap();
        helpers.install(Path::new("none")).unwrap();
        helpers.use_crun(Some(&installed)).unwrap();
        std::fs::remove_file(installed).unwrap();
        assert_eq!(std::fs::read(helpers.0.join("crun.saved")).unwrap(), std::fs::read("/bin/echo").unwrap());
        // A child of another test can still hold the new copy open for writing, which would keep it from running.
        helpers.link("crun.saved", Path::new("/bin/echo")).unwrap();
        assert_eq!(Command::new(helpers.0.join("crun")).arg("ps").output().unwrap().stdout, b"ps\n");
    }

    #[test]
    fn a_half_deleted_container_does_not_exist() {
        let dir = tempfile::tempdir().unwrap();
        let (root, log) = (dir.path().to_str().unwrap(), dir.path().join("log"));
        std::fs::create_dir(dir.path().join("c1")).unwrap();
        let common = ["--root", root, "--log", log.to_str().unwrap(), "--log-format", "json"];
        let output = crun(dir.path(), &[&common[..], &["kill", "--all", "c1", "9"]].concat());
        assert_eq!((output.status.code(), &output.stderr[..]), (Some(1), &b"container does not exist\n"[..]));
    }

    #[test]
    fn a_crun_that_failed_its_trial_is_not_used() {
        assert_eq!(default_handler(None, among(&["runc", "crun"]), Some("old")).unwrap(), "runc");
        assert!(default_handler(Some("crun"), among(&["runc", "crun"]), Some("old")).is_err());
    }

    #[test]
    fn nor_as_the_input_of_a_container_with_a_user_namespace() {
        let dir = tempfile::tempdir().unwrap();
        let gets_pipe = |config: &str| {
            std::fs::write(dir.path().join("config.json"), config).unwrap();
            let arguments = ["-c", "test -p /proc/self/fd/0", "create", "--bundle", dir.path().to_str().unwrap()];
            crun(dir.path(), &arguments).status.success()
        };
        assert_eq!([r#"{"linux": {"uidMappings": []}}"#, "{}"].map(gets_pipe), [true, false]);
    }
}
