//! Reads the credentials of a bucket and the recovery key: from the environment, a file or a prompt, never from an argument.

use anyhow::{Context, Result, ensure};
use backup_store::RecoveryKey;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use trust::Destination;

#[derive(clap::Args, Default)]
pub struct BucketArgs {
    /// File with the recovery key. Default: $BALSA_RECOVERY_KEY, or a prompt.
    #[arg(long, value_name = "FILE")]
    recovery_key_file: Option<PathBuf>,
    /// Region of the bucket. Default: $AWS_DEFAULT_REGION, or the region that the storage reports.
    #[arg(long)]
    region: Option<String>,
    /// File with the certificate of the storage's CA, if the system does not trust that.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

/// What `balsa init --restore` asks for.
pub struct Restore {
    pub destination: Destination,
    pub key: RecoveryKey,
    /// The ID of a backup, in place of the newest.
    pub backup: Option<String>,
}

fn secret(variable: &str, label: &str) -> Result<String> {
    if let Some(value) = std::env::var(variable).ok().filter(|value| !value.trim().is_empty()) {
        return Ok(value.trim().into());
    }
    let terminal = console::Term::stderr();
    ensure!(std::io::stdin().is_terminal() && terminal.is_term(), "cannot prompt for the {label}; set {variable}");
    terminal.write_str(&format!("Enter the {label}: "))?;
    let typed = terminal.read_secure_line()?;
    ensure!(!typed.trim().is_empty(), "the {label} is empty");
    Ok(typed.trim().into())
}

fn read(flag: &str, path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("{flag} {}", path.display()))
}

impl BucketArgs {
    pub fn read(&self, url: &str) -> Result<(Destination, RecoveryKey)> {
        let region = self.region.clone().or_else(|| std::env::var("AWS_DEFAULT_REGION").ok());
        let ca = self.ca_file.as_ref().map(|path| read("--ca-file", path)).transpose()?;
        let destination = Destination {
            url: url.strip_prefix("s3:http").map_or(url.into(), |rest| format!("http{rest}")),
            region: region.unwrap_or_default(),
            access_key: secret("AWS_ACCESS_KEY_ID", "access key ID")?,
            secret_key: secret("AWS_SECRET_ACCESS_KEY", "secret access key")?,
            ca: ca.unwrap_or_default(),
            ..Destination::default()
        };
        let key = match &self.recovery_key_file {
            Some(path) => read("--recovery-key-file", path)?,
            None => secret("BALSA_RECOVERY_KEY", "recovery key")?,
        };
        Ok((destination, RecoveryKey::parse(&key)?))
    }
}
