//! A private host on which the binary under test runs the recorded members, at their recorded addresses and paths.
//!
//! The recorded certificates have expired or will. A master renews its own from the stored CA when it starts, and
//! `log_in` gets a new one for the administrator. Balsa does not check the dates of the CA itself.

use super::expected::fixture;
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use testkit::eventually;

/// `tests/frozen/record.sh` uses the same values.
const DATA: &str = "/run/frozen";
const NETWORK: &str = "198.51.100";
const IMAGE: &str = "registry.local/busybox:1";

const SETUP: &str = r#"
    mount --make-rprivate /
    mount -t tmpfs -o size=16G,mode=755 none /run
    mkdir -p "$DATA/frozen-logs" "$DATA/images"
    echo "nameserver $NETWORK.53" > "$DATA/resolv.conf"
    ip link set lo up
    ip link add lan up type bridge
    for host in 1 2 3 11 12; do ip address add "$NETWORK.$host/24" dev lan; done
"#;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Controllers {
    Run,
    /// The master changes no object.
    Paused,
}

pub(crate) struct Host {
    level: u32,
    members: BTreeMap<String, Child>,
    /// A worker's cgroup is named after its data directory, so a machine can have only one such host at a time.
    _lock: File,
}

impl Host {
    /// Moves this thread, and the processes that it starts, into new mount and network namespaces. Returns `None` if
    /// the test cannot run.
    pub(crate) fn new(test: &str, level: u32) -> Option<Host> {
        if !testkit::wanted(test) {
            return None;
        }
        if unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).is_err() {
            testkit::skip(test, "needs root");
            return None;
        }
        eprintln!("opening the data of level {level}");
        let lock = File::open("/sys/fs/cgroup").unwrap();
        eventually("other frozen hosts to stop", || lock.try_lock());
        let mut setup = Command::new("sh");
        setup.args(["-ec", SETUP]).env("DATA", DATA).env("NETWORK", NETWORK);
        testkit::output(&mut setup, "").unwrap();
        Some(Host { level, members: BTreeMap::new(), _lock: lock })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        Path::new(DATA).join(name)
    }

    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.path("admin.kubeconfig")
    }

    /// Extracts the data directories in one of the level's archives.
    pub(crate) fn unpack(&self, archive: &str) {
        let mut tar = Command::new("tar");
        tar.args(["-C", DATA, "-xf"]).arg(fixture(self.level, archive));
        testkit::output(&mut tar, "").unwrap();
    }

    /// Restores the level's backup as `master-1`.
    pub(crate) fn restore_backup(&self) {
        std::fs::copy(fixture(self.level, "cluster.backup.xz"), self.path("cluster.backup.xz")).unwrap();
        testkit::output(Command::new("xz").arg("-d").arg(self.path("cluster.backup.xz")), "").unwrap();
        self.write_master_config(1);
        self.balsa(&["backup", "restore", "cluster.backup", "--config", "master-1.yaml"]).unwrap();
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(std::path::absolute(testkit::binary()).unwrap());
        command.args(arguments).current_dir(DATA).env("KUBECONFIG", self.kubeconfig());
        command
    }

    /// Returns the standard output. The error of a failed command has all its output.
    pub(crate) fn balsa(&self, arguments: &[&str]) -> io::Result<String> {
        testkit::output(&mut self.command(arguments), "")
    }

    pub(crate) fn balsa_json(&self, arguments: &[&str]) -> io::Result<Value> {
        let output = testkit::output(self.command(arguments).args(["-o", "json"]), "")?;
        Ok(serde_json::from_str(&output)?)
    }

    pub(crate) fn start_master(&mut self, number: u8, controllers: Controllers) {
        self.write_master_config(number);
        let arguments: &[&str] = match controllers {
            Controllers::Run => &["master"],
            Controllers::Paused => &["master", "--pause-controllers"],
        };
        self.start(&format!("master-{number}"), arguments);
    }

    /// Writes the kubeconfig, once `master-1` can issue it.
    pub(crate) fn log_in(&self) {
        eventually("a kubeconfig", || {
            self.balsa(&["kubeconfig", "--config", "master-1.yaml", "--out", "admin.kubeconfig"])
        });
    }

    /// The worker has no containers, as after a reboot, and imports the pods' image.
    pub(crate) fn start_worker(&mut self, number: u8, token: Option<&str>) {
        if !self.path("images/busybox.tar").exists() {
            self.balsa(&["dev", "image", IMAGE, "/bin/busybox", "--out", "images/busybox.tar"]).unwrap();
        }
        let name = format!("worker-{number}");
        let config = json!({
            "name": name,
            "dataDir": self.path(&name),
            "address": format!("{NETWORK}.{}", 10 + number),
            "masters": [format!("{NETWORK}.1:6443")],
            "token": token,
            "runtime": "containerd",
            "bootWaitSeconds": 0,
            "imageArchives": self.path("images"),
            "kubeletDir": self.path("kubelet"),
            "resolvConf": self.path("resolv.conf"),
            "logs": {"hostDir": ""},
        });
        self.write_config(&name, &config);
        self.start(&name, &["worker"]);
    }

    /// Everything that a member has logged.
    pub(crate) fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.log_path(name)).unwrap()
    }

    pub(crate) fn kill(&mut self, name: &str) {
        let mut member = self.members.remove(name).unwrap();
        member.kill().unwrap();
        member.wait().unwrap();
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("frozen-logs/{name}.log"))
    }

    fn write_config(&self, name: &str, config: &Value) {
        std::fs::write(self.path(&format!("{name}.yaml")), config.to_string()).unwrap();
    }

    /// Without the key `encryption`, a data directory stays as it is.
    fn write_master_config(&self, number: u8) {
        let name = format!("master-{number}");
        let config = json!({"name": name, "dataDir": self.path(&name), "address": format!("{NETWORK}.{number}")});
        self.write_config(&name, &config);
    }

    fn start(&mut self, name: &str, arguments: &[&str]) {
        let log = File::options().create(true).append(true).open(self.log_path(name)).unwrap();
        let mut command = self.command(arguments);
        command.arg("--config").arg(self.path(&format!("{name}.yaml")));
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.members.insert(name.into(), command.spawn().unwrap());
    }
}

/// The files, mounts and network rules vanish with the namespaces.
impl Drop for Host {
    fn drop(&mut self) {
        for member in self.members.values_mut() {
            drop(member.kill());
            drop(member.wait());
        }
        // This host's `/run` is private, so these are the run directories of its own workers.
        for run_dir in std::fs::read_dir("/run/balsa").into_iter().flatten().flatten() {
            let cgroup = format!("/balsa/{}", run_dir.file_name().to_string_lossy());
            runtime::containerd::clean_up(&run_dir.path(), &cgroup);
        }
        testkit::keep_logs_on_failure(&self.path("frozen-logs"));
    }
}
