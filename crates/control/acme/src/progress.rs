//! The stored state of one order. It is a Secret, because it holds the key of the future certificate.

use crate::requests::Request;
use crate::writer::{Writer, decoded};
use anyhow::Result;
use edge_config::acme::{CHALLENGES, Challenge, Issuer, NAMESPACE, ORDER_PREFIX};
use objects::{Key, Revision, Timestamp, json, registry};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use state::View;

const STATE: &str = "order";
const BACKOFF_FIRST_MS: i64 = 60_000;
const BACKOFF_MAX_MS: i64 = 6 * 3_600_000;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Progress {
    /// Of the hosts and the settings. After they change, the order and its failures no longer count.
    pub(crate) fingerprint: String,
    pub(crate) url: Option<String>,
    /// PEM.
    pub(crate) key: String,
    pub(crate) failures: u32,
    pub(crate) retry_at_ms: i64,
    pub(crate) failed_at_ms: i64,
}

pub(crate) fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

pub(crate) fn fingerprint(request: &Request, issuer: &Issuer) -> String {
    digest(&json!([request.hosts, issuer]).to_string())
}

/// The Secret that holds the order for the certificate in `secret`.
pub(crate) fn key(secret: &Key) -> Key {
    Key::new(registry::SECRET, NAMESPACE, &format!("{ORDER_PREFIX}{}", digest(&secret.to_string())))
}

impl Progress {
    pub(crate) fn read(view: &View, request: &Request, issuer: &Issuer) -> Progress {
        let fingerprint = fingerprint(request, issuer);
        let stored = view.get(&key(&request.secret)).and_then(|record| decoded(record.view(), STATE));
        let stored = stored.and_then(|json| serde_json::from_slice::<Progress>(&json).ok());
        stored
            .filter(|stored| stored.fingerprint == fingerprint)
            .unwrap_or(Progress { fingerprint, ..Progress::default() })
    }

    /// Workers respond to the challenges once they have applied the returned revision.
    pub(crate) async fn store(&self, writer: &Writer, request: &Request, challenges: &[Challenge]) -> Result<Revision> {
        let data = [(STATE, json!(self).to_string()), (CHALLENGES, json!(challenges).to_string())];
        let subject = format!("{}/{}", request.secret.namespace, request.secret.name);
        writer.put(&key(&request.secret), "Opaque", ("balsa.dev/acme-order-for", &subject), &data, |_| Ok(())).await
    }

    /// Doubles the wait after each failure, and never tries again before the time that the CA named.
    pub(crate) fn fail(&mut self, now: Timestamp, retry_after: Option<Timestamp>) {
        let backoff_ms = (BACKOFF_FIRST_MS << self.failures.min(16)).min(BACKOFF_MAX_MS);
        self.failures = self.failures.saturating_add(1);
        self.retry_at_ms = now.plus_ms(backoff_ms).max(retry_after.unwrap_or(now)).0;
        self.failed_at_ms = now.0;
    }

    /// A CA can ask for a wait of weeks, so only the time of the failure shows that the clock was ahead.
    pub(crate) fn retry_at(&self, now: Timestamp) -> Timestamp {
        if controllers::clock::is_future(Timestamp(self.failed_at_ms), now) { now } else { Timestamp(self.retry_at_ms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_and_respects_retry_after() {
        let mut progress = Progress::default();
        let mut wait_s = |retry_after_s: Option<i64>| {
            progress.fail(Timestamp(0), retry_after_s.map(|seconds| Timestamp(0).plus_secs(seconds)));
            progress.retry_at_ms / 1_000
        };
        assert_eq!([wait_s(None), wait_s(Some(5)), wait_s(Some(86_400)), wait_s(None)], [60, 120, 86_400, 480]);
        assert_eq!((0..100).map(|_| wait_s(None)).max(), Some(21_600));
    }

    #[test]
    fn a_failure_in_the_future_is_retried_now() {
        let (now, mut progress) = (Timestamp(1_700_000_000_000), Progress::default());
        let later = now.plus_secs(30 * 86_400);
        progress.fail(now, Some(later));
        assert_eq!(progress.retry_at(now), later);
        progress.fail(later, None);
        assert_eq!(progress.retry_at(now), now);
    }
}
