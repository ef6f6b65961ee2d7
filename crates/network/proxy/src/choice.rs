//! Chooses among the backends of a route: by canary rule, session token or weight.

use super::call::{Call, Failure};
use super::send::Preference;
use super::steering::Steering;
use super::{filters, headers};
use edge_config::Steps;
use edge_config::options::{Canary, Persistence};
use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue};
use netplan::entry::{Entry, Share};
use netplan::routes::Upstream;
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The same on every worker and in every version.
fn digest(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn token(entry: &Entry, target: SocketAddr) -> u64 {
    digest(&format!("{} {} {target}", entry.route.0, entry.route.1.1))
}

fn always_or_never(text: &[u8]) -> Option<bool> {
    match text {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    }
}

/// Whether a header or a cookie sends the request to the canary, or away from it.
pub(super) async fn explicit(entry: &Entry, call: &Call<'_>) -> Result<Option<bool>, Failure> {
    let Some((canary, _)) = entry.canary.as_deref() else { return Ok(None) };
    let headers = &call.head.headers;
    let by_header = match headers.get(&canary.header) {
        None => None,
        Some(value) if canary.header_pattern.is_none() => always_or_never(value.as_bytes()),
        Some(value) => {
            let (canary, value) = (canary.clone(), value.clone());
            let is_match =
                move |steps: &Steps| canary.header_pattern.iter().any(|one| one.is_match(value.as_bytes(), steps));
            call.client.shared.matcher.run(&entry.route.1.0, is_match).await?.then_some(true)
        }
    };
    Ok(by_header.or_else(|| always_or_never(headers::cookie(headers, &canary.cookie)?.as_bytes())))
}

/// The endpoint that the request's token names. A token is `ENDPOINT-ISSUED` in hexadecimal.
fn session<'a>(
    entry: &'a Entry,
    shares: impl Iterator<Item = &'a Share>,
    headers: &HeaderMap,
) -> Option<(&'a Share, SocketAddr)> {
    let Persistence { name, is_header, lifetime_seconds, .. } = entry.persistence.as_deref()?;
    let text = if *is_header { headers.get(name)?.to_str().ok()? } else { headers::cookie(headers, name)? };
    let (wanted, issued) = text.split_once('-')?;
    let (wanted, issued) = (u64::from_str_radix(wanted, 16).ok()?, u64::from_str_radix(issued, 16).ok()?);
    if lifetime_seconds.is_some_and(|lifetime| now_s().saturating_sub(issued) > lifetime) {
        return None;
    }
    let mut endpoints = shares
        .flat_map(|share| share.upstream.iter().flat_map(|one| one.targets.iter()).map(move |target| (share, *target)));
    endpoints.find(|(_, target)| token(entry, *target) == wanted)
}

/// `None` if all weights are zero.
pub(super) fn choose<'a>(entry: &'a Entry, explicit: Option<bool>, call: &Call) -> Option<(&'a Share, Preference)> {
    let (headers, canary) = (&call.head.headers, entry.canary.as_deref());
    let is_open = |rule: &Canary, share: &Share| {
        let has_endpoints = share.upstream.as_ref().is_some_and(|one| !one.targets.is_empty() || one.outside.is_some());
        has_endpoints && explicit.unwrap_or(rule.weight > 0)
    };
    let canary = canary.filter(|(rule, share)| is_open(rule, share));
    let is_forced = canary.is_some() && explicit == Some(true);
    let main_shares: &[Share] = if is_forced { &[] } else { &entry.shares };
    let candidates = main_shares.iter().chain(canary.map(|(_, share)| share));
    if let Some((share, target)) = session(entry, candidates, headers) {
        return Some((share, Preference::Endpoint(target)));
    }
    let share = match canary {
        Some((rule, share)) if is_forced || rand::random_range(0..rule.total.max(1)) < rule.weight => share,
        _ if entry.shares.len() == 1 => entry.share(0)?,
        _ => entry.share(filters::draw())?,
    };
    let key = match &entry.hash_by {
        Some(template) => Some(call.expand(template)),
        None if share.upstream.as_ref().is_some_and(|upstream| upstream.sticky) => Some(call.address.to_string()),
        None => None,
    };
    Some((share, key.map_or(Preference::LeastLoad, |key| Preference::Hash(digest(&key)))))
}

/// The old or the new pods of a canary rollout. A client with a session or a hash key stays on its side.
pub(super) fn side<'a>(upstream: &'a Arc<Upstream>, preference: Preference, steering: &Steering) -> &'a Arc<Upstream> {
    let Some(split) = &upstream.split else { return upstream };
    let is_canary = match preference {
        Preference::Endpoint(target) => split.canary.targets.contains(&target),
        Preference::Hash(key) => key % 100 < u64::from(split.percent),
        Preference::LeastLoad => rand::random_range(0..100) < split.percent,
    };
    let (own, other) = if is_canary { (&split.canary, &split.stable) } else { (&split.stable, &split.canary) };
    let is_suspected = |side: &Upstream| side.targets.iter().all(|target| steering.suspects(*target));
    if is_suspected(own) && !is_suspected(other) { other } else { own }
}

/// Gives the client a token for the endpoint that served it.
pub(super) fn remember(entry: &Entry, target: SocketAddr, is_https: bool, headers: &mut HeaderMap) -> Option<()> {
    let Persistence { name, is_header, attributes, has_rule_path, .. } = entry.persistence.as_deref()?;
    let text = format!("{:x}-{:x}", token(entry, target), now_s());
    if *is_header {
        let name = HeaderName::try_from(name).ok().filter(|name| !filters::is_framing(name))?;
        headers.insert(name, text.try_into().ok()?);
    } else {
        let path = if *has_rule_path { entry.cookie_path() } else { None };
        let attributes =
            path.map_or_else(|| attributes.clone(), |path| attributes.replacen("Path=/", &format!("Path={path}"), 1));
        let secure = if is_https && !attributes.ends_with("; Secure") { "; Secure" } else { "" };
        headers.append(
            SET_COOKIE,
            HeaderValue::try_from(format!("{name}={text}{attributes}{secure}; HttpOnly").into_bytes()).ok()?,
        );
    }
    Some(())
}
