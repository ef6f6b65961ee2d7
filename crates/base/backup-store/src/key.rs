//! The recovery key, from which the encryption and the authentication of every backup derive.

#![expect(deprecated, reason = "version 0.6 and the age of distributions read only X25519 keys")]

use age::secrecy::ExposeSecret;
use age::x25519::{Identity, Recipient};
use anyhow::{Context, Result};
use aws_lc_rs::hmac;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{Read, Write};

pub struct RecoveryKey {
    identity: Identity,
    mac: hmac::Key,
    records: at_rest::Key,
}

fn sign(key: &hmac::Key, text: &str) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(key, text.as_bytes()).as_ref());
    tag
}

impl RecoveryKey {
    fn of(identity: Identity) -> RecoveryKey {
        let mac = hmac::Key::new(hmac::HMAC_SHA256, identity.to_string().expose_secret().as_bytes());
        RecoveryKey { records: at_rest::Key::new(&sign(&mac, "records")), identity, mac }
    }

    pub fn generate() -> RecoveryKey {
        RecoveryKey::of(Identity::generate())
    }

    /// Finds the key in any text, such as a file or a copy of what `balsa init` printed. The error quotes nothing.
    pub fn parse(text: &str) -> Result<RecoveryKey> {
        let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let identity = words.find_map(|word| word.to_ascii_uppercase().parse().ok());
        identity.map(RecoveryKey::of).context("this is no recovery key (AGE-SECRET-KEY-1...), or it has a typing error")
    }

    pub fn text(&self) -> String {
        self.identity.to_string().expose_secret().into()
    }

    pub fn recipient(&self) -> Recipient {
        self.identity.to_public()
    }

    /// The password of a namespace's restic repository.
    pub fn password(&self, repository: &str) -> String {
        hex::encode(sign(&self.mac, &format!("repository {repository}")))
    }

    /// Hides which layers a cluster has.
    pub(crate) fn layer_name(&self, digest: &str) -> String {
        hex::encode(sign(&self.mac, &format!("layer {digest}")))
    }

    /// Permits the namespace with the UID `target` to restore one backup from another repository.
    pub fn grant(&self, target: &str, repository: &str, id: &str) -> String {
        format!("{repository}.{}", hex::encode(sign(&self.mac, &format!("grant {target} {repository} {id}"))))
    }

    /// The repository that a valid grant names.
    pub fn granted<'a>(&self, grant: &'a str, target: &str, id: &str) -> Option<&'a str> {
        let (repository, _) = grant.split_once('.')?;
        let expected = self.grant(target, repository, id);
        aws_lc_rs::constant_time::verify_slices_are_equal(expected.as_bytes(), grant.as_bytes()).ok()?;
        Some(repository)
    }

    /// Encrypts and authenticates a record, which can be opened only under the same name.
    pub fn seal(&self, name: &str, record: &impl Serialize) -> Result<Vec<u8>> {
        Ok(self.records.encrypt(name.as_bytes(), &serde_json::to_vec(record)?))
    }

    /// `None` if the record was changed, renamed, or sealed with another key.
    pub fn open<T: DeserializeOwned>(&self, name: &str, sealed: &[u8]) -> Option<T> {
        serde_json::from_slice(&self.records.decrypt(name.as_bytes(), sealed)?).ok()
    }

    pub fn encrypt<W: Write>(&self, output: W) -> Result<age::stream::StreamWriter<W>> {
        let recipient = self.recipient();
        Ok(age::Encryptor::with_recipients([&recipient as &dyn age::Recipient].into_iter())?.wrap_output(output)?)
    }

    pub fn decrypt<R: Read>(&self, input: R) -> Result<age::stream::StreamReader<R>> {
        Ok(age::Decryptor::new(input)?.decrypt([&self.identity as &dyn age::Identity].into_iter())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_as_people_save_it() {
        let key = RecoveryKey::generate().text();
        for text in [format!("\u{feff}# Balsa\r\n{key}\r\n"), format!("KEY=\"{key}\""), key.to_lowercase()] {
            assert_eq!(RecoveryKey::parse(&text).unwrap().text(), key);
        }
        assert!(RecoveryKey::parse(&key[..key.len() - 1]).is_err());
    }

    #[test]
    fn a_record_opens_only_with_its_key_and_its_name() {
        let key = RecoveryKey::generate();
        let sealed = key.seal("a", &7).unwrap();
        assert_eq!(RecoveryKey::parse(&key.text()).unwrap().open("a", &sealed), Some(7));
        assert_eq!([key.open::<u8>("b", &sealed), RecoveryKey::generate().open("a", &sealed)], [None, None]);
    }

    #[test]
    fn a_grant_is_for_one_namespace_and_one_backup() {
        let key = RecoveryKey::generate();
        let grant = key.grant("target", "source", "id");
        assert_eq!(key.granted(&grant, "target", "id"), Some("source"));
        assert_eq!([key.granted(&grant, "other", "id"), key.granted(&grant, "target", "other")], [None, None]);
        assert_eq!(key.granted(&grant.replace("source", "other"), "target", "id"), None);
    }
}
