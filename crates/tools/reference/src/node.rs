//! containerd and a kubelet. They write to fixed paths and to kernel settings, so the calling program runs itself again in
//! private network, mount and PID namespaces.

use crate::control_plane::ControlPlane;
use crate::process::{Server, output};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const NAME: &str = "worker-1";
pub const IMAGE: &str = "registry.local/busybox:1";
const PAUSE_IMAGE: &str = "registry.local/pause:1";
/// Of TEST-NET-1. The kubelet rejects a loopback address.
const ADDRESS: &str = "192.0.2.1";
/// Runs as the first process of the namespaces, with the directory as `$0`. The others end with it.
const ISOLATE: &str = r#"
    ip link set lo up
    ip address add "$ADDRESS" dev lo
    mount --make-rshared /
    for path in /var/lib/kubelet /var/lib/cni /var/log /run/containerd /run/netns; do
        mkdir -p $path
        mount -t tmpfs tmpfs $path
    done
    for name in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \
        kernel/keys/root_maxbytes; do
        if [ -e /proc/sys/$name ]; then
            copy=$(mktemp -p "$0")
            cat /proc/sys/$name > "$copy"
            mount --bind "$copy" /proc/sys/$name
        fi
    done
    "$@" --inside "$0" &
    wait $!
"#;
/// Both take the name of the cgroup as `$0`.
const CREATE_CGROUP: &str = r#"
    for root in $(findmnt -rn -t cgroup,cgroup2 -o TARGET); do
        mkdir "$root/$0"
        for file in cpuset.cpus cpuset.mems; do
            if [ -e $root/$file ]; then cat $root/$file > "$root/$0/$file"; fi
        done
    done
"#;
const REMOVE_CGROUP: &str = r#"
    for root in $(findmnt -rn -t cgroup,cgroup2 -o TARGET); do
        if [ -d "$root/$0" ]; then find "$root/$0" -depth -type d -delete; fi
    done
"#;

fn cgroup(dir: &Path) -> String {
    dir.file_name().unwrap_or_default().to_string_lossy().into()
}

/// Passes `run` a command that repeats this program in the namespaces, with the further arguments `--inside DIR`.
pub fn isolated<T>(dir: &Path, run: impl FnOnce(&mut Command) -> Result<T>) -> Result<T> {
    let script = |text: &str| output(Command::new("sh").args(["-ec", text, &cgroup(dir)]));
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", ISOLATE]).arg(dir);
    command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env("ADDRESS", ADDRESS);
    let result = script(CREATE_CGROUP).and_then(|_| run(&mut command));
    let removed = script(REMOVE_CGROUP);
    let value = result?;
    removed.map(|_| value)
}

/// Adds the node to a control plane. The process must be `isolated` with `dir`. `settings` are further fields of the
/// kubelet's configuration.
pub async fn start(plane: &mut ControlPlane, balsa: &Path, dir: &Path, settings: &[(&str, Value)]) -> Result<()> {
    plane.servers.insert(0, start_containerd(balsa, dir).await?);
    let mut config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "cgroupRoot": format!("/{}", cgroup(dir)), "maxPods": 1_000, "kubeAPIQPS": 5_000, "kubeAPIBurst": 5_000,
        "oomScoreAdj": 0, "failSwapOn": false, "failCgroupV1": false, "resolvConf": "", "makeIPTablesUtilChains": false,
        "imageGCHighThresholdPercent": 100, "evictionHard": {"nodefs.available": "0%"},
    });
    for (name, value) in settings {
        config[name] = value.clone();
    }
    std::fs::write(dir.join("kubelet.json"), config.to_string())?;
    let mut command = Command::new(plane.binaries.join("kubelet"));
    command.arg("--config").arg(dir.join("kubelet.json")).arg("--kubeconfig").arg(plane.kubeconfig());
    command.args(["--hostname-override", NAME, "--node-ip", ADDRESS]);
    plane.servers.insert(0, Server::start(&mut command, &dir.join("kubelet.log"))?);
    plane.wait_for(&format!("/api/v1/nodes/{NAME}")).await
}

/// Gives the node an image of BusyBox. `flags` are passed to `balsa dev image`.
pub fn import_image(balsa: &Path, dir: &Path, name: &str, flags: &[&str]) -> Result<()> {
    let archive = dir.join("image.tar");
    output(Command::new(balsa).args(["dev", "image", name, "/bin/busybox"]).args(flags).arg("--out").arg(&archive))?;
    output(Command::new("ctr").args(["--namespace", "k8s.io", "images", "import"]).arg(&archive)).map(drop)
}

async fn start_containerd(balsa: &Path, dir: &Path) -> Result<Server> {
    let mut plugins = ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"].into_iter();
    let plugins =
        plugins.find(|dir| Path::new(dir).join("bridge").exists()).context("the CNI plugins are not installed")?;
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.85.0.0/16"}});
    std::fs::create_dir(dir.join("cni"))?;
    std::fs::write(
        dir.join("cni/10.conflist"),
        json!({"cniVersion": "1.0.0", "name": "peer", "plugins": [bridge]}).to_string(),
    )?;
    let cri = "plugins.'io.containerd.grpc.v1.cri'";
    let config = format!(
        "version = 2\nroot = {:?}\n[{cri}]\nsandbox_image = '{PAUSE_IMAGE}'\nrestrict_oom_score_adj = true\n\
         [{cri}.cni]\nbin_dir = '{plugins}'\nconf_dir = {:?}\n",
        dir.join("containerd"),
        dir.join("cni")
    );
    std::fs::write(dir.join("containerd.toml"), config)?;
    let server = Server::start(
        Command::new("containerd").arg("--config").arg(dir.join("containerd.toml")),
        &dir.join("containerd.log"),
    )?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    import_image(balsa, dir, IMAGE, &[])?;
    import_image(balsa, dir, PAUSE_IMAGE, &["--entrypoint=/bin/sleep", "--entrypoint=2147483647"])?;
    Ok(server)
}
