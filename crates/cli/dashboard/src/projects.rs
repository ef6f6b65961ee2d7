//! Runs `balsa app` for the page, so that its actions take the project's lock and make releases as the commands do.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::path::Path;
use std::process::Stdio;

#[derive(Deserialize)]
pub(crate) struct Request {
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    project: String,
    command: Command,
}

/// The page has asked for confirmation of each change.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Command {
    List,
    History,
    Rollback { release: u32, keeps_variables: bool },
    Scale { service: String, replicas: u16 },
    Restart { service: String },
}

impl Request {
    /// No text of the request can become a flag.
    fn arguments(&self) -> Vec<String> {
        let (verb, flags, operand): (&str, &[&str], Option<String>) = match &self.command {
            Command::List => return ["list", "--output=json"].map(String::from).into(),
            Command::History => ("history", &["--output=json"], None),
            Command::Rollback { release, keeps_variables } => {
                let flags: &[&str] = if *keeps_variables { &["--yes", "--keep-env"] } else { &["--yes"] };
                ("rollback", flags, Some(release.to_string()))
            }
            Command::Scale { service, replicas } => ("scale", &["--yes"], Some(format!("{service}={replicas}"))),
            Command::Restart { service } => ("restart", &["--yes"], Some(service.clone())),
        };
        let mut words =
            vec![verb.into(), format!("--namespace={}", self.namespace), format!("--project={}", self.project)];
        words.extend(flags.iter().map(ToString::to_string));
        words.extend(operand.into_iter().flat_map(|operand| ["--".into(), operand]));
        words
    }

    /// Returns the command's output. It blocks the thread, so the command also completes if the page is closed.
    pub(crate) fn run(&self, kubeconfig: &Path) -> Result<Vec<u8>> {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.arg("app").args(self.arguments()).stdin(Stdio::null());
        // The files of a project in the current directory must not select anything.
        command.current_dir("/").env("KUBECONFIG", kubeconfig);
        let output = command.output().context("cannot run `balsa app`")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(output.stdout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_the_page_is_never_a_flag() {
        let request = r#"{"namespace": "-x", "project": "p", "command": {"restart": {"service": "--erase-data"}}}"#;
        let arguments = serde_json::from_str::<Request>(request).unwrap().arguments();
        assert_eq!(arguments, ["restart", "--namespace=-x", "--project=p", "--yes", "--", "--erase-data"]);
    }
}
