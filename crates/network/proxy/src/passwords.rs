//! Checks passwords against the hashes of htpasswd files.

use base64::Engine;
use fairness::{Cache, Turns};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use sha2::Sha256;
use std::time::Duration;

/// The cost of some hashes grows with the square of the length.
const PASSWORD_BYTES_MAX: usize = 256;
const REMEMBERED_MAX: usize = 10_000;
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Guessing passwords can keep at most this many cores busy, and one of them for each namespace.
const CHECKS_MAX: usize = 2;

pub(super) struct Checker {
    turns: Turns,
    /// The digests of successful checks, because a browser sends its password with each request.
    remembered: Mutex<Cache<[u8; 32], ()>>,
}

impl Default for Checker {
    fn default() -> Checker {
        Checker { turns: Turns::new(CHECKS_MAX, 1), remembered: Mutex::new(Cache::new(REMEMBERED_MAX)) }
    }
}

/// Apache's variant of MD5-crypt, the default of `htpasswd`. Rules: httpd.apache.org/docs/2.4/misc/password_encryptions.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    let md5 = |parts: &[&[u8]]| <[u8; 16]>::from(Md5::digest(parts.concat()));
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
    /// `None` if the namespace has too many checks waiting.
    pub(super) async fn is_correct(&self, namespace: &str, password: &[u8], hash: &str) -> Option<bool> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Some(false);
        }
        // These schemes have no rounds.
        if hash.starts_with('{') {
            return Some(verify(password, hash));
        }
        let digest: [u8; 32] = Sha256::digest([hash.as_bytes(), b"\n", password].concat()).into();
        let is_remembered = || self.remembered.lock().get(namespace, &digest).is_some();
        if is_remembered() {
            return Some(true);
        }
        let turn = tokio::time::timeout(WAIT_MAX, self.turns.take(namespace)).await.ok()?;
        // A browser sends its first requests together.
        if is_remembered() {
            return Some(true);
        }
        let (password, hash) = (password.to_vec(), hash.to_string());
        let (is_correct, _turn) = super::background::run(turn, move || verify(&password, &hash)).await?;
        if is_correct {
            self.remembered.lock().get_or_insert(namespace, digest, 1, ());
        }
        Some(is_correct)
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

    #[tokio::test]
    async fn one_namespace_cannot_occupy_the_checks_of_another() {
        const HASH: &str = "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/";
        let checker = Checker::default();
        let _running = checker.turns.take("guessing").await;
        let mut waiting = Vec::from_iter((0..100).map(|_| Box::pin(checker.is_correct("guessing", b"wrong", HASH))));
        assert!(waiting.iter_mut().all(|check| futures::FutureExt::now_or_never(check).is_none()));
        assert_eq!(checker.is_correct("other", b"secret", HASH).await, Some(true));
    }
}
