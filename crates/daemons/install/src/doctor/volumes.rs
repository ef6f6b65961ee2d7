//! Lists the volumes on a worker's disk that the cluster no longer has there, and checks that volumes can move.

use super::{Finding, Level};
use member::config::WorkerConfig;
use member::files::DataDir;

const CHECK: &str = "volumes";

pub(super) fn check(worker: &WorkerConfig) -> Vec<Finding> {
    let mut findings = Vec::new();
    let warning = |message: String, remedy: &str| Finding::new(Level::Warning, CHECK, message, remedy);
    if worker.runtime != "process" && !super::checks::has_program("rsync") {
        findings.push(warning("rsync is missing, so no volume can move to or from this host".into(), "Install rsync."));
    }
    // Without root, the other checks already report the directory.
    let Ok((paths, is_retired)) = member::worker::unlisted_volumes(&DataDir(worker.data_dir.clone())) else {
        return findings;
    };
    if is_retired {
        let remedy = "Uninstall Balsa, or join again; see \"Retire a host\" in docs/operations/runbooks.md.";
        findings.push(warning("this worker was retired, and stays stopped".into(), remedy));
    }
    for path in paths {
        let message = format!("{} is a volume that the cluster does not have on this node", path.display());
        let remedy = "It can have a claim's latest data; see \"Unlisted volumes\" in docs/operations/runbooks.md.";
        findings.push(warning(message, remedy));
    }
    findings
}
