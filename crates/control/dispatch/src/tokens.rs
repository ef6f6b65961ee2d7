//! The service account tokens that go to a worker with a pod.

use authn::Authenticator;
use bytes::Bytes;
use objects::views::{Pod, ServiceAccountTokenProjection};
use objects::{Key, Record, Timestamp, json, registry, token};
use state::View;
use std::collections::BTreeMap;

/// As with the kubelet, a token is replaced at least this often.
const RENEW_AFTER_MAX_S: i64 = 86_400;

#[derive(Clone, Copy)]
pub(crate) struct Issuer<'a> {
    pub(crate) authenticator: &'a Authenticator,
    pub(crate) now: Timestamp,
}

/// The token sources of a pod.
fn sources(pod: Pod<'_>) -> impl Iterator<Item = ServiceAccountTokenProjection<'_>> {
    let all = pod.spec().volumes().iter().flat_map(|volume| volume.projected().sources());
    all.map(|source| source.service_account_token()).filter(|source| source.is_set())
}

fn lifetime_s(source: ServiceAccountTokenProjection) -> i64 {
    source.expiration_seconds().unwrap_or(token::DEFAULT_S)
}

fn account_of(pod: Pod) -> Key {
    Key::new(registry::SERVICE_ACCOUNT, pod.namespace(), pod.spec().service_account_name())
}

/// Whether a renewal is still to come. One that is further away than any is planned, a clock that was ahead has planned,
/// and its tokens are not valid yet.
pub(crate) fn is_pending(renewal: Timestamp, now: Timestamp) -> bool {
    (1..=RENEW_AFTER_MAX_S * 1_000).contains(&renewal.since_ms(now))
}

impl Issuer<'_> {
    /// The objects whose change makes new tokens necessary. They are not sent.
    pub(crate) fn inputs(&self, pod: Pod) -> Vec<Key> {
        if sources(pod).next().is_none() { Vec::new() } else { vec![account_of(pod), token::signing_secret()] }
    }

    /// When tokens that are issued now must be replaced: at half of the shortest lifetime.
    pub(crate) fn renewal(&self, pod: Pod) -> Option<Timestamp> {
        let shortest = sources(pod).map(lifetime_s).min()?;
        Some(self.now.plus_secs((shortest / 2).min(RENEW_AFTER_MAX_S)))
    }

    pub(crate) fn tokens(&self, record: &Record, pod: Pod, view: &View) -> Vec<Bytes> {
        let sources = BTreeMap::from_iter(sources(pod).map(|source| (token::assigned_name(&source.tree()), source)));
        let issue = |(name, source): (String, ServiceAccountTokenProjection)| {
            let audience = if source.audience().is_empty() { Vec::new() } else { vec![source.audience().into()] };
            let claims = api::tokens::claims(
                view,
                view.get(&account_of(pod))?,
                Some(record),
                &audience,
                Some((self.now, token::lifetime_in_pod_s(lifetime_s(source), audience.is_empty()))),
            );
            let signed = self.authenticator.sign(view, &claims).ok()?;
            Some(json!({"kind": token::ASSIGNED_KIND, "metadata": {"name": name}, "token": signed}).to_string().into())
        };
        sources.into_iter().filter_map(issue).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_from_the_future_are_renewed() {
        let pending =
            [0, 1_800, 86_400, 30 * 86_400].map(|seconds| is_pending(Timestamp(0).plus_secs(seconds), Timestamp(0)));
        assert_eq!(pending, [false, true, true, false]);
    }
}
