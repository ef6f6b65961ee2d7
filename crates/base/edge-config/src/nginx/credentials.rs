//! What the annotations read from a Secret. Each part is computed once, however many Ingresses name the Secret.

use super::access::is_affordable;
use crate::blob::Blob;
use crate::options::Private;
use base64::Engine;
use objects::Record;
use objects::views::Secret;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

pub(super) struct Credentials {
    /// The decoded data.
    data: BTreeMap<String, String>,
    authorities: OnceLock<Option<Blob>>,
    identity: OnceLock<Option<Private>>,
    users_of_file: OnceLock<Users>,
    users_of_map: OnceLock<Users>,
    problem: OnceLock<Option<&'static str>>,
}

pub(super) struct Users {
    /// A line `USER:HASH` for each user.
    pub(super) usable: Private,
    /// The first user whose hash is not supported.
    pub(super) unusable: Option<String>,
}

/// The result of checking a TLS Secret. It is kept here, because a record keeps only one derived value.
pub fn check_once(secret: &Record, check: impl FnOnce() -> Option<&'static str>) -> Option<&'static str> {
    *Credentials::of(secret).problem.get_or_init(check)
}

fn htpasswd(file: &str) -> BTreeMap<&str, &str> {
    let lines = file.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.starts_with('#'));
    // The first line of a user counts.
    lines.rev().map(|line| line.split(':')).filter_map(|mut fields| Some((fields.next()?, fields.next()?))).collect()
}

impl Users {
    fn of(hashes: BTreeMap<&str, &str>) -> Users {
        let (mut lines, mut unusable) = (String::new(), None);
        for (user, hash) in hashes.into_iter().map(|(user, hash)| (user, hash.trim())) {
            if is_affordable(hash) && !hash.contains('\n') {
                lines.extend([user, ":", hash, "\n"]);
            } else {
                unusable.get_or_insert_with(|| user.to_string());
            }
        }
        Users { usable: Private(lines.into()), unusable }
    }
}

impl Credentials {
    pub(super) fn of(secret: &Record) -> Arc<Credentials> {
        let decode = |(key, value): (&str, &str)| {
            let bytes = base64::engine::general_purpose::STANDARD.decode(value).ok()?;
            Some((key.into(), String::from_utf8_lossy(&bytes).into_owned()))
        };
        secret.derived(|| {
            let data = secret.view::<Secret>().data().iter().filter_map(decode).collect();
            let (authorities, identity, users_of_file, users_of_map, problem) = Default::default();
            Credentials { data, authorities, identity, users_of_file, users_of_map, problem }
        })
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.data.contains_key(key)
    }

    /// `ca.crt`, if it has a PEM certificate.
    pub(super) fn authorities(&self) -> Option<Blob> {
        let read = || self.data.get("ca.crt").filter(|pem| pem.contains("-----BEGIN CERTIFICATE-----"));
        self.authorities.get_or_init(|| read().map(|pem| pem.as_str().into())).clone()
    }

    /// The certificate chain and its key.
    pub(super) fn identity(&self) -> Option<Private> {
        let read = || Some(Private(format!("{}\n{}", self.data.get("tls.crt")?, self.data.get("tls.key")?).into()));
        self.identity.get_or_init(read).clone()
    }

    /// The users in the htpasswd file `auth`, or with `is_map` those that are the keys of the Secret.
    pub(super) fn users(&self, is_map: bool) -> &Users {
        if is_map {
            let hashes = || self.data.iter().map(|(user, hash)| (user.as_str(), hash.as_str())).collect();
            return self.users_of_map.get_or_init(|| Users::of(hashes()));
        }
        self.users_of_file.get_or_init(|| Users::of(htpasswd(self.data.get("auth").map_or("", String::as_str))))
    }
}
