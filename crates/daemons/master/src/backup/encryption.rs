//! Backups in the `age` format.

use anyhow::{Context, Result, anyhow, bail};
use member::encryption::{Recipient, is_post_quantum};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::sync::Arc;

type Identity = Arc<dyn age::Identity + Send + Sync>;

const MAGIC: &[u8] = b"age-encryption.org/";

/// How one backup is encrypted. Without recipients, it is not.
#[derive(Clone)]
pub(super) struct Envelope {
    recipients: Vec<Recipient>,
    /// An additional recipient that is never stored. It lets the writer verify the finished file.
    verifier: (Identity, Recipient),
}

pub(super) enum Writer<W> {
    Plain(W),
    Encrypted(Box<age::stream::StreamWriter<W>>),
}

impl Envelope {
    #[expect(deprecated, reason = "age requires all recipients of a file to be post-quantum, or none")]
    pub(super) fn new(recipients: &[String]) -> Result<Envelope> {
        let verifier: (Identity, Recipient) = if recipients.iter().any(|text| is_post_quantum(text)) {
            let identity = Arc::new(age::pq::Identity::generate());
            (identity.clone(), Arc::new(identity.to_public()))
        } else {
            let identity = Arc::new(age::x25519::Identity::generate());
            (identity.clone(), Arc::new(identity.to_public()))
        };
        Ok(Envelope { recipients: member::encryption::recipients(recipients)?, verifier })
    }

    pub(super) fn writer<W: Write>(&self, out: W) -> Result<Writer<W>> {
        if self.recipients.is_empty() {
            return Ok(Writer::Plain(out));
        }
        let all = self.recipients.iter().chain([&self.verifier.1]).map(|one| &**one as &dyn age::Recipient);
        Ok(Writer::Encrypted(Box::new(age::Encryptor::with_recipients(all)?.wrap_output(out)?)))
    }

    /// Reads what `writer` wrote.
    pub(super) fn reader(&self, source: Box<dyn Read>) -> Result<Box<dyn Read>> {
        if self.recipients.is_empty() {
            return Ok(source);
        }
        with_identities(source, &[&*self.verifier.0])
    }
}

impl<W: Write> Writer<W> {
    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Writer::Plain(out) => out.write_all(bytes),
            Writer::Encrypted(out) => out.write_all(bytes),
        }
    }

    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Writer::Plain(mut out) => out.flush(),
            Writer::Encrypted(out) => out.finish()?.flush(),
        }
    }
}

fn with_identities(source: Box<dyn Read>, identities: &[&dyn age::Identity]) -> Result<Box<dyn Read>> {
    let reader = age::Decryptor::new(source).and_then(|file| file.decrypt(identities.iter().copied()));
    Ok(Box::new(BufReader::new(reader.map_err(|error| match error {
        age::DecryptError::NoMatchingKeys => {
            anyhow!("--identity: the backup was not encrypted to any key in this file")
        }
        error => anyhow!("cannot decrypt the backup: {error}"),
    })?)))
}

/// Whether `source` is an `age` file, and all of `source` again.
pub(super) fn detect(mut source: Box<dyn Read>) -> Result<(bool, Box<dyn Read>)> {
    let mut head = Vec::new();
    source.by_ref().take(MAGIC.len() as u64).read_to_end(&mut head)?;
    if head.starts_with(b"-----BEGIN AGE") {
        bail!("the file is in age's ASCII armor, which is not supported; decrypt it with `age --decrypt` first");
    }
    Ok((head == MAGIC, Box::new(io::Cursor::new(head).chain(source))))
}

/// The plain text of a backup that may be encrypted. `identity_file` is in the format of age-keygen.
pub(super) fn decrypt(source: Box<dyn Read>, identity_file: Option<&Path>) -> Result<Box<dyn Read>> {
    let (is_encrypted, source) = detect(source)?;
    if !is_encrypted {
        return Ok(source);
    }
    let path =
        identity_file.context("the backup is encrypted; pass --identity with the file of its private age key")?;
    let text = std::fs::read_to_string(path).with_context(|| format!("--identity {}", path.display()))?;
    let parse = |line: &str| {
        let classic = line.parse::<age::x25519::Identity>().ok().map(|key| Arc::new(key) as Identity);
        classic.or_else(|| line.parse::<age::pq::Identity>().ok().map(|key| Arc::new(key) as Identity))
    };
    let identities: Vec<Identity> =
        text.trim_start_matches('\u{feff}').lines().map(str::trim).filter_map(parse).collect();
    if identities.is_empty() {
        bail!("--identity: {} contains no private age key (AGE-SECRET-KEY-1...)", path.display());
    }
    with_identities(source, &identities.iter().map(|one| &**one as &dyn age::Identity).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use age::pq::Identity;
    use age::secrecy::ExposeSecret;

    #[test]
    fn only_a_recipient_and_the_writer_can_read_a_backup() {
        let (owner, dir) = (Identity::generate(), tempfile::tempdir().unwrap());
        let envelope = Envelope::new(&[owner.to_public().to_string()]).unwrap();
        let mut stored = Vec::new();
        let mut writer = envelope.writer(&mut stored).unwrap();
        writer.write_all(b"planted-value").unwrap();
        writer.finish().unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("planted-value"));
        let source = || Box::new(io::Cursor::new(stored.clone()));
        let read =
            |reader: Result<Box<dyn Read>>| reader.map_or_else(|e| e.to_string(), |r| io::read_to_string(r).unwrap());
        let with = |identity: &Identity| {
            let path = dir.path().join("key");
            std::fs::write(&path, format!("# created\r\n{}\r\n", identity.to_string().expose_secret())).unwrap();
            read(decrypt(source(), Some(&path)))
        };
        assert_eq!([with(&owner), read(envelope.reader(source()))], ["planted-value"; 2]);
        assert!(with(&Identity::generate()).contains("not encrypted to any key"));
        assert!(read(decrypt(source(), None)).contains("pass --identity"));
        assert_eq!(read(decrypt(Box::new(&b"plain"[..]), None)), "plain");
    }
}
