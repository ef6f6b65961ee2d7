//! Where a member's encryption keys are, and when the first one is created.

use crate::files::DataDir;
use anyhow::{Context, Result, anyhow, bail};
use at_rest::Keyring;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file in the data directory with the ID of the key that the member last started with; empty for plain text. It is
/// removed when a master's storage is replaced, and never selects a key.
pub const KEY_IN_USE: &str = "encryption-key-id";

/// The `encryption` section of a configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Encryption {
    /// Whether stored data is encrypted. Existing data is converted at the next start. Default: `true`.
    pub enabled: bool,
    /// File with this member's keys, preferably on another device than `dataDir`. It is created if no encrypted data
    /// exists yet; its directory must exist. Default: `encryption.key` in `dataDir`.
    pub key_file: Option<PathBuf>,
}

impl Default for Encryption {
    fn default() -> Encryption {
        Encryption { enabled: true, key_file: None }
    }
}

impl Encryption {
    /// Rejects a key file that the member would overwrite with one of its own files.
    pub(crate) fn check(&self, data_dir: &Path) -> Result<()> {
        let resolve = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));
        let Some((path, directory)) = self.key_file.as_deref().and_then(|path| Some((path, path.parent()?))) else {
            return Ok(());
        };
        let is_beside_data = resolve(&Path::new(".").join(directory)).ok() == resolve(data_dir).ok();
        if is_beside_data && !path.to_string_lossy().ends_with("encryption.key") {
            bail!(
                "encryption.keyFile: {} could collide with a file of the data directory; use another directory, or a \
                 name that ends in encryption.key",
                path.display()
            );
        }
        Ok(())
    }
}

/// Whether a member last started with a key.
pub fn was_encrypted(dir: &DataDir) -> Result<bool> {
    Ok(dir.read(KEY_IN_USE)?.is_some_and(|id| !id.is_empty()))
}

/// What a data directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    Nothing,
    PlainText,
    /// Data that needs the keys with these IDs.
    Encrypted(Vec<String>),
}

#[derive(Clone, Debug)]
pub struct KeyFile {
    pub path: PathBuf,
    /// `None` if the configuration has no `encryption` section.
    pub enabled: Option<bool>,
}

impl KeyFile {
    pub fn new(section: Option<&Encryption>, data_dir: &Path) -> KeyFile {
        let path = section.and_then(|section| section.key_file.clone());
        KeyFile { path: path.unwrap_or_else(|| data_dir.join("encryption.key")), enabled: section.map(|s| s.enabled) }
    }

    fn text(&self) -> Result<Option<String>> {
        match std::fs::read(&self.path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read the key file {}", self.path.display())),
        }
    }

    /// `None` if the file does not exist.
    pub fn read(&self) -> Result<Option<Keyring>> {
        let invalid = |why| anyhow!("{} is not a valid key file: {why}. Restore it from a copy", self.path.display());
        let keys = self.text()?.map(|text| Keyring::parse(&text).map_err(invalid)).transpose()?;
        Ok(if self.enabled == Some(false) { keys.map(Keyring::read_only) } else { keys })
    }

    /// Makes a new key the current one and keeps the others. Creates the file if it does not exist.
    pub fn add_key(&self) -> Result<Keyring> {
        self.read()?;
        let text = at_rest::generate() + self.text()?.unwrap_or_default().trim_start_matches('\u{feff}');
        // A symbolic link stays one.
        let path = self.path.canonicalize().or_else(|_| std::path::absolute(&self.path))?;
        let owner = std::fs::metadata(&path).map(|old| (old.uid(), old.gid()));
        let written = match (path.parent(), path.file_name()) {
            (Some(directory), Some(name)) => DataDir(directory.into()).write(&name.to_string_lossy(), &text),
            _ => Err(anyhow!("it is not the path of a file")),
        };
        written.with_context(|| {
            format!("encryption.keyFile: cannot write {}; its directory must exist and be writable", path.display())
        })?;
        if let Ok((user, group)) = owner {
            std::os::unix::fs::chown(&path, Some(user), Some(group))
                .with_context(|| format!("added a key to {}, but cannot restore its owner", path.display()))?;
        }
        Keyring::parse(&text).map_err(anyhow::Error::msg)
    }

    /// The keys that read `stored`, and write from now on. No key is created while data needs a missing one.
    pub fn keys_for(&self, stored: &Stored) -> Result<Keyring> {
        let (found, path) = (self.read()?, self.path.display());
        if let Stored::Encrypted(ids) = stored
            && let Some(id) = ids.iter().find(|id| found.as_ref().is_none_or(|keys| keys.find(id).is_none()))
        {
            let problem = match &found {
                None => format!("the key file {path} does not exist"),
                Some(keys) => format!("the key file {path} contains only {}", keys.ids().join(", ")),
            };
            bail!(
                "the data is encrypted with key {id}, but {problem}. Nothing was changed. Restore the key file, or set \
                 encryption.keyFile to its location. If the key is lost, see \"Lost keys\" in docs/operations/security.md"
            );
        }
        match found {
            Some(keys) => Ok(keys),
            None if self.enabled.unwrap_or(*stored == Stored::Nothing) => self.add_key(),
            None => Ok(Keyring::default()),
        }
    }

    /// Logs and records which key a member has started with.
    pub fn announce(&self, dir: &DataDir, keys: &Keyring) {
        let id = keys.current().map_or("", |key| key.id());
        match id {
            "" if self.enabled.is_none() => {
                tracing::warn!("stored data is not encrypted; run `balsa encryption enable --config FILE` and restart");
            }
            "" => {}
            key => tracing::info!(key, file = %self.path.display(), "stored data is encrypted"),
        }
        if dir.read(KEY_IN_USE).ok().flatten().as_deref() != Some(id)
            && let Err(error) = dir.write(KEY_IN_USE, id)
        {
            tracing::warn!("cannot record the key in use: {error:#}");
        }
    }
}

pub type Recipient = std::sync::Arc<dyn age::Recipient + Send + Sync>;

pub fn is_post_quantum(recipient: &str) -> bool {
    recipient.trim().starts_with("age1pq1")
}

/// Parses the public keys to which backups are encrypted.
#[expect(deprecated, reason = "the age-keygen of distributions makes X25519 keys")]
pub fn recipients(texts: &[String]) -> Result<Vec<Recipient>> {
    if texts.iter().any(|text| is_post_quantum(text) != is_post_quantum(&texts[0])) {
        bail!("post-quantum keys (age1pq1...) cannot be combined with other keys");
    }
    let parse = |(i, text): (usize, &String)| {
        let parsed = match is_post_quantum(text) {
            true => text.trim().parse::<age::pq::Recipient>().ok().map(|key| std::sync::Arc::new(key) as Recipient),
            false => {
                text.trim().parse::<age::x25519::Recipient>().ok().map(|key| std::sync::Arc::new(key) as Recipient)
            }
        };
        // The text is not quoted, because it may be the private key.
        parsed.with_context(|| format!("entry {} is not a public age key (age1...); create one with age-keygen", i + 1))
    };
    texts.iter().enumerate().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_created_for_new_data_or_on_request() {
        for (enabled, stored, encrypts) in [
            (None, Stored::Nothing, true),
            (None, Stored::PlainText, false),
            (Some(true), Stored::PlainText, true),
            (Some(false), Stored::Nothing, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let file = KeyFile { path: dir.path().join("key"), enabled };
            assert_eq!(file.keys_for(&stored).unwrap().current().is_some(), encrypts, "{enabled:?} {stored:?}");
            assert_eq!(file.path.exists(), encrypts);
        }
    }

    #[test]
    fn a_key_file_cannot_be_one_of_the_members_own_files() {
        let check =
            |path: &str| Encryption { enabled: true, key_file: Some(path.into()) }.check(Path::new("/d")).is_ok();
        assert_eq!(["/d/master.key", "/d/master-encryption.key", "/etc/master.key"].map(check), [false, true, true]);
    }

    #[test]
    fn a_missing_key_is_not_replaced_and_a_rotated_one_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let file = KeyFile { path: dir.path().join("key"), enabled: Some(true) };
        let needs = |id: &str| file.keys_for(&Stored::Encrypted(vec![id.into()])).map_err(|error| error.to_string());
        assert!(needs("ab").err().unwrap().contains("does not exist") && !file.path.exists());
        let old = file.add_key().unwrap().ids()[0].to_string();
        assert!(needs("ab").err().unwrap().contains(&format!("contains only {old}")));
        file.add_key().unwrap();
        assert_ne!(needs(&old).unwrap().current().unwrap().id(), old);
    }
}
