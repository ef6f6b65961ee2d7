//! `balsa encryption`: manages a member's key file. The member converts its data when it next starts.

use crate::Config;
use anyhow::{Result, bail};
use member::encryption::{KEY_IN_USE, Stored};
use member::files::DataDir;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Member {
    /// Path to the configuration file of a master or worker.
    #[arg(long)]
    config: PathBuf,
}

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Print which key encrypts a member's data.
    #[command(after_help = "Examples:\n  balsa encryption status --config /etc/balsa/master.yaml")]
    Status(Member),
    /// Create the first key of a member whose data is in plain text.
    #[command(after_help = "Examples:\n  balsa encryption enable --config /etc/balsa/master.yaml")]
    Enable(Member),
    /// Add a new key, with which the member encrypts all its data when it restarts.
    #[command(after_help = "Examples:\n  balsa encryption rotate --config /etc/balsa/master.yaml")]
    Rotate(Member),
}

pub fn run(verb: &Verb) -> Result<()> {
    let (Verb::Status(member) | Verb::Enable(member) | Verb::Rotate(member)) = verb;
    let config = Config::load(&member.config)?;
    let (file, role) = (config.key_file(), config.role());
    let recorded = DataDir(config.data_dir().into()).read(KEY_IN_USE)?;
    let in_use = recorded.clone().filter(|id| !id.is_empty());
    if let Some(id) = &in_use {
        file.keys_for(&Stored::Encrypted(vec![id.clone()]))?;
    }
    let keys = match (verb, file.read()?) {
        (Verb::Status(_), found) => found.unwrap_or_default(),
        _ if file.enabled == Some(false) => {
            bail!("encryption.enabled is false in {}; remove it", member.config.display())
        }
        (Verb::Enable(_), Some(keys)) => keys,
        _ => file.add_key()?,
    };
    let current = keys.current().map(|key| key.id());
    println!("key file  {}", file.path.display());
    println!("keys      {}", if keys.ids().is_empty() { "none".into() } else { keys.ids().join(", ") });
    if recorded.is_none() && !keys.ids().is_empty() {
        println!("data      unknown until the next start");
        println!("Restart the {role} to check and convert its data. Until then, keep every key.");
        return Ok(());
    }
    println!("data      {}", in_use.as_ref().map_or("not encrypted".into(), |id| format!("encrypted with key {id}")));
    if current != in_use.as_deref() {
        println!("Restart the {role} to convert its data. Restart masters one at a time.");
    } else if keys.ids().len() > 1 {
        println!("This {role} needs only the first key. You can delete the other lines of the key file.");
    }
    Ok(())
}
