//! Checks passwords against the hashes of htpasswd files.

use base64::Engine;
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::HashSet;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The cost of some hashes grows with the square of the length.
const PASSWORD_BYTES_MAX: usize = 256;
const REMEMBERED_MAX: usize = 10_000;
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Guessing passwords can keep at most this many cores busy.
static CHECKS: Semaphore = Semaphore::const_new(2);

/// Remembers the digests of successful checks, because a browser sends its password with each request.
#[derive(Default)]
pub(super) struct Checker(Mutex<HashSet<[u8; 32]>>);

/// Apache's variant of MD5-crypt, the default of `htpasswd`. Rules: httpd.apache.org/docs/2.4/misc/password_encryptions.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    let md5 = |parts: &[&[u8]]| <[u8; 16]>::from(Md5::digest(&parts.concat()));
    let alternate = md5(&[password, salt, password]);
    let mut first = [password, b"$apr1$", salt].concat();
    first.extend(alternate.iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |rest| Some(rest >> 1)).take_while(|rest| *rest > 0);
    first.extend(bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));
    let mut digest = md5(&[&first]);
    for round in 0..1_000 {
        let (start, end) = if round % 2 == 1 { (password, &digest[..]) } else { (&digest[..], password) };
        digest = md5(&[start, if round % 3 > 0 { salt } else { b"" }, if round % 7 > 0 { password } else { b"" }, end]);
    }
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let number = group.iter().fold(0, |number, at| number << 8 | usize::from(digest[*at]));
        (0..=group.len()).map(move |place| char::from(ALPHABET[number >> (6 * place) & 63]))
    };
    groups.into_iter().flat_map(encode).collect()
}

fn verify(password: &[u8], hash: &str) -> bool {
    let equals = |a: &[u8], b: &[u8]| aws_lc_rs::constant_time::verify_slices_are_equal(a, b).is_ok();
    if let Some((salt, expected)) = hash.strip_prefix("$apr1$").and_then(|rest| rest.split_once('$')) {
        return equals(apr1(password, &salt.as_bytes()[..salt.len().min(8)]).as_bytes(), expected.as_bytes());
    }
    if let Some(expected) = hash.strip_prefix("{SHA}") {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY, password);
        return equals(base64::engine::general_purpose::STANDARD.encode(digest).as_bytes(), expected.as_bytes());
    }
    match hash.strip_prefix("{PLAIN}") {
        Some(expected) => equals(password, expected.as_bytes()),
        None => hash.is_ascii() && pwhash::unix::verify(password, hash),
    }
}

impl Checker {
    pub(super) async fn is_correct(&self, password: &[u8], hash: &str) -> bool {
        let digest: [u8; 32] = Sha256::digest([hash.as_bytes(), b"\n", password].concat()).into();
        if self.0.lock().contains(&digest) {
            return true;
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return false;
        }
        let Ok(Ok(permit)) = tokio::time::timeout(WAIT_MAX, CHECKS.acquire()).await else { return false };
        let (password, hash) = (password.to_vec(), hash.to_string());
        let check = move || {
            let _permit = permit;
            stdx::contain::run(stdx::contain::Unit::Network, || verify(&password, &hash)).unwrap_or(false)
        };
        let is_correct = tokio::task::spawn_blocking(check).await.unwrap_or(false);
        if is_correct {
            let mut remembered = self.0.lock();
            if remembered.len() >= REMEMBERED_MAX {
                remembered.clear();
            }
            remembered.insert(digest);
        }
        is_correct
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_of_htpasswd_and_openssl_are_checked() {
        for hash in [
            "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/",
            "$6$ab$2lDVylRMp48hlYZZFOCx/xnhJEsGPynJ17rt2um9Gb8wX6ygI4uDxg3Bg43pp/Hv397hwWfT8mciHws9eE4sR/",
            "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
            "{PLAIN}secret",
        ] {
            assert!(verify(b"secret", hash) && !verify(b"secreT", hash) && !verify(b"", hash), "{hash}");
        }
    }
}
