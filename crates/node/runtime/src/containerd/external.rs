//! A containerd that the host manages (`runtimeSocket`). The worker reads its configuration and adapts to it.

use super::cri::StatusRequest;
use super::cri::runtime_service_client::RuntimeServiceClient;
use super::{QUICK, channel, within};
use crate::Error;
use objects::{Value, ValueExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// At boot, containerd may start after the worker: 60 attempts are 30 s.
const ATTEMPTS: u32 = 60;
const PAUSE: Duration = Duration::from_millis(500);
/// The worker's CNI configuration. containerd uses the first file of the directory.
const CNI_FILE: &str = "10-balsa.conflist";

#[derive(Debug, PartialEq)]
pub struct External {
    /// The directory in which containerd looks for the CNI configuration.
    pub cni_conf: PathBuf,
    cni_bins: Vec<PathBuf>,
    uses_systemd: bool,
    /// The directories with the settings of registries. containerd 2 does not report them.
    pub registries: Option<Vec<PathBuf>>,
}

/// Fails if another network's configuration precedes the worker's. containerd follows the directory while it runs.
pub(super) fn check_cni_order(directory: &Path) -> Result<(), String> {
    let entries = match std::fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| format!("cannot read {}: {error}", directory.display()))?,
    };
    let names = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let is_config = |name: &str| [".conf", ".conflist", ".json"].iter().any(|suffix| name.ends_with(suffix));
    match names.filter(|name| is_config(name) && name.as_str() < CNI_FILE).min() {
        Some(name) => Err(format!(
            "containerd would use {} instead of {CNI_FILE}; remove or rename that file",
            directory.join(name).display()
        )),
        None => Ok(()),
    }
}

impl External {
    /// Reads the configuration of the containerd at `socket`, and verifies that it can run this worker's pods.
    pub async fn inspect(socket: &Path) -> Result<External, Error> {
        let mut client = RuntimeServiceClient::new(channel(socket));
        let mut attempt = 0;
        let info = loop {
            attempt += 1;
            match within(QUICK, client.status(StatusRequest { verbose: true })).await {
                Ok(response) => break response.info,
                Err(status) if status.code() == tonic::Code::Unimplemented || attempt == ATTEMPTS => {
                    return Err(Error::Failed(format!(
                        "runtimeSocket: no CRI service responds at {} ({}); start containerd, and remove \"cri\" from \
                         disabled_plugins in its configuration",
                        socket.display(),
                        status.message()
                    )));
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        let external = External::of(&info.get("config").and_then(|json| json.parse().ok()).unwrap_or_default());
        external.verify().map_err(|why| Error::Failed(format!("runtimeSocket: {why}")))?;
        Ok(external)
    }

    /// `config` is the configuration of the CRI plugin, as its verbose status reports it.
    fn of(config: &Value) -> External {
        let path = |value: &Value| value.as_str().filter(|path| !path.is_empty()).map(PathBuf::from);
        let mut cni_bins: Vec<PathBuf> =
            config.items("cni.binDirs").iter().chain([config.at("cni.binDir")]).filter_map(path).collect();
        if cni_bins.is_empty() {
            cni_bins.push("/opt/cni/bin".into());
        }
        let runtime = &config.at("containerd.runtimes")[config.text("containerd.defaultRuntimeName")];
        External {
            cni_conf: path(config.at("cni.confDir")).unwrap_or_else(|| "/etc/cni/net.d".into()),
            cni_bins,
            registries: config.at("registry.configPath").as_str().map(|list| std::env::split_paths(list).collect()),
            uses_systemd: runtime.at("options.SystemdCgroup") == true || config.at("systemdCgroup") == true,
        }
    }

    fn verify(&self) -> Result<(), String> {
        let has = |plugin: &str| self.cni_bins.iter().any(|directory| directory.join(plugin).is_file());
        if let Some(plugin) = ["bridge", "host-local", "loopback"].into_iter().find(|plugin| !has(plugin)) {
            let directory = self.cni_bins[0].display();
            return Err(format!(
                "the CNI plugin {plugin} is not in {directory}; install it there, or change containerd's bin_dir"
            ));
        }
        check_cni_order(&self.cni_conf)
    }

    /// The parent of the pods' cgroups in the form that the cgroup driver expects, given its path such as `/balsa/1a2b`.
    pub fn cgroup_parent(&self, path: &str) -> String {
        if !self.uses_systemd {
            return path.into();
        }
        // In the name of a slice, a dash separates the levels.
        let levels: Vec<String> =
            path.split('/').filter(|level| !level.is_empty()).map(|level| level.replace('-', "_")).collect();
        (1..=levels.len()).map(|depth| format!("/{}.slice", levels[..depth].join("-"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn the_cgroup_parent_follows_the_driver_of_the_default_runtime() {
        let parent = |systemd: bool| {
            let runtimes = json!({"runc": {"options": {"SystemdCgroup": systemd}}});
            External::of(&json!({"containerd": {"defaultRuntimeName": "runc", "runtimes": runtimes}}))
                .cgroup_parent("/balsa/a-1")
        };
        assert_eq!([parent(false), parent(true)], ["/balsa/a-1", "/balsa.slice/balsa-a_1.slice"]);
    }

    #[test]
    fn missing_plugins_and_an_earlier_network_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let external = External::of(&json!({"cni": {"confDir": dir.path(), "binDir": dir.path()}}));
        assert!(external.verify().unwrap_err().contains("the CNI plugin bridge is not in"));
        for name in ["bridge", "host-local", "loopback", "99-later.conf"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(external.verify(), Ok(()));
        std::fs::write(dir.path().join("05-cilium.conflist"), "").unwrap();
        assert!(external.verify().unwrap_err().contains("05-cilium.conflist instead of"));
    }
}
