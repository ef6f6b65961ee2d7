//! Decides what a join token allows, and changes the set of tokens.

use crate::Error;
use crate::token::{Token, digest, fresh_secret};
use authz::Role;
use aws_lc_rs::hmac;
use objects::Timestamp;
use trust::{JoinToken, Lifetime, Trust};

/// The lifetime of the default tokens of a new cluster.
pub const DEFAULT_TTL_MS: i64 = 24 * 3_600_000;

/// What a valid token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub role: Role,
    /// The token was made for this name, so it can replace the certificate of an existing node.
    pub is_bound: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the join token is invalid or outdated; run `balsa token` to print the current tokens")]
    Unknown,
    #[error("the join token expired at {}; run `balsa token` or `balsa token create` to get another", .0.rfc3339())]
    Expired(Timestamp),
    #[error("the join token is valid only for the name {0}")]
    OtherName(String),
}

fn default_token(trust: &mut Trust, role: Role) -> &mut String {
    if role == Role::Master { &mut trust.master_token } else { &mut trust.worker_token }
}

fn fresh(trust: &Trust, role: Role) -> Result<String, Error> {
    Ok(Token { role, secret: fresh_secret(), ca_digest: crate::tls::ca_digest(&trust.signer.certificate)? }.text())
}

/// The token that a host keeps in its configuration, for its first start and to replace a lost certificate. It does not
/// expire, and is not stored. It is valid only for this name, until the name is revoked, the operator rotates the
/// role's token, or the CA is rotated.
pub fn of_host(trust: &Trust, role: Role, name: &str) -> Result<String, Error> {
    let generation = trust.extras.revoked.get(&crate::common_name(role, name)).copied().unwrap_or(0);
    let key = hmac::Key::new(hmac::HMAC_SHA256, trust.signer.key.as_bytes());
    let n_rotations = trust.extras.token_rotations.get(role.name()).copied().unwrap_or(0);
    let tag =
        hmac::sign(&key, format!("Balsa host token\n{}\n{n_rotations}\n{generation}\n{name}", role.name()).as_bytes());
    Ok(Token { role, secret: hex::encode(tag), ca_digest: crate::tls::ca_digest(&trust.signer.certificate)? }.text())
}

/// Checks a token that a host presents to join under `name`.
pub fn check(trust: &Trust, token: &Token, name: &str, now: Timestamp) -> Result<Grant, Rejection> {
    // Tokens are compared by digest, so that the time taken reveals nothing about the secret.
    let presented = digest(token.text().as_bytes());
    let default = match token.role {
        Role::Master => &trust.master_token,
        Role::Worker => &trust.worker_token,
        Role::Admin | Role::Reader => return Err(Rejection::Unknown),
    };
    if of_host(trust, token.role, name).is_ok_and(|own| digest(own.as_bytes()) == presented) {
        return Ok(Grant { role: token.role, is_bound: false });
    }
    let (expires, bound_to) = if digest(default.as_bytes()) == presented {
        (trust.extras.lifetimes.get(token.role.name()).map(|lifetime| lifetime.expires), None)
    } else {
        let created = trust.extras.tokens.iter().find(|known| known.digest == presented).ok_or(Rejection::Unknown)?;
        (Some(created.expires), created.name.as_ref())
    };
    match (expires, bound_to) {
        (Some(expires), _) if expires <= now => Err(Rejection::Expired(expires)),
        (_, Some(bound_to)) if bound_to != name => Err(Rejection::OtherName(bound_to.clone())),
        _ => Ok(Grant { role: token.role, is_bound: bound_to.is_some() }),
    }
}

/// Adds a token and returns its text, which is not stored. Expired tokens are removed.
pub fn create(
    trust: &mut Trust,
    role: Role,
    name: Option<String>,
    ttl_ms: i64,
    now: Timestamp,
) -> Result<String, Error> {
    let text = fresh(trust, role)?;
    trust.extras.tokens.retain(|token| token.expires > now);
    let token =
        JoinToken { digest: digest(text.as_bytes()), role: role.name().into(), name, expires: now.plus_ms(ttl_ms) };
    trust.extras.tokens.push(token);
    Ok(text)
}

/// Replaces the default token of a role. The new one has the lifetime `ttl_ms`, or else that of the old one. A
/// lifetime of 0 means that it does not expire.
pub fn rotate(trust: &mut Trust, role: Role, ttl_ms: Option<i64>, now: Timestamp) -> Result<(), Error> {
    *default_token(trust, role) = fresh(trust, role)?;
    let before = trust.extras.lifetimes.remove(role.name());
    if let Some(ttl_ms @ 1..) = ttl_ms.or(before.map(|lifetime| lifetime.ttl_ms)) {
        trust.extras.lifetimes.insert(role.name().into(), Lifetime { expires: now.plus_ms(ttl_ms), ttl_ms });
    }
    Ok(())
}

/// Invalidates the host tokens of a role. A leaked default token may have been used to obtain some.
pub fn end_host_tokens(trust: &mut Trust, role: Role) {
    *trust.extras.token_rotations.entry(role.name().into()).or_default() += 1;
}

/// Replaces the default tokens that have expired.
pub fn rotate_expired(trust: &mut Trust, now: Timestamp) -> Result<(), Error> {
    for role in [Role::Master, Role::Worker] {
        if trust.extras.lifetimes.get(role.name()).is_some_and(|lifetime| lifetime.expires <= now) {
            rotate(trust, role, None, now)?;
        }
    }
    Ok(())
}

/// Revokes the certificates of a worker, and every token with which its host could get another.
pub fn revoke_worker(trust: &mut Trust, name: &str, now: Timestamp) -> Result<(), Error> {
    trust.revoke(&crate::common_name(Role::Worker, name), now);
    let is_usable = |token: &JoinToken| {
        token.role == Role::Worker.name() && token.name.as_ref().is_none_or(|bound_to| bound_to == name)
    };
    trust.extras.tokens.retain(|token| !is_usable(token));
    rotate(trust, Role::Worker, None, now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use trust::Ca;

    fn trust() -> Trust {
        let crate::Credential { certificate, key } = crate::Authority::generate("c").unwrap().credential;
        Trust { signer: Ca { certificate, key }, ..Trust::default() }
    }

    fn bound(trust: &Trust, text: &str, name: &str, now: i64) -> Result<bool, Rejection> {
        check(trust, &Token::parse(text).unwrap(), name, Timestamp(now)).map(|grant| grant.is_bound)
    }

    #[test]
    fn a_default_token_expires_and_is_replaced_by_one_with_the_same_lifetime() {
        let mut trust = trust();
        rotate(&mut trust, Role::Worker, Some(100), Timestamp(0)).unwrap();
        let first = trust.worker_token.clone();
        rotate_expired(&mut trust, Timestamp(99)).unwrap();
        assert_eq!(bound(&trust, &first, "w", 99), Ok(false));
        assert_eq!(bound(&trust, &first, "w", 100), Err(Rejection::Expired(Timestamp(100))));
        rotate_expired(&mut trust, Timestamp(150)).unwrap();
        assert_eq!(bound(&trust, &first, "w", 0), Err(Rejection::Unknown));
        assert_eq!(bound(&trust, &trust.worker_token, "w", 250), Err(Rejection::Expired(Timestamp(250))));
        rotate(&mut trust, Role::Worker, Some(0), Timestamp(0)).unwrap();
        assert_eq!(bound(&trust, &trust.worker_token, "w", i64::MAX), Ok(false));
    }

    #[test]
    fn a_revoked_worker_keeps_no_usable_token() {
        let (mut trust, now) = (trust(), Timestamp(0));
        rotate(&mut trust, Role::Worker, None, now).unwrap();
        let default = trust.worker_token.clone();
        let [any, own, other] = [None, Some("w"), Some("v")]
            .map(|name| create(&mut trust, Role::Worker, name.map(String::from), 10, now).unwrap());
        assert_eq!(bound(&trust, &own, "w", 0), Ok(true));
        assert_eq!(bound(&trust, &other, "w", 0), Err(Rejection::OtherName("v".into())));
        assert_eq!(bound(&trust, &own.replace(".worker.", ".master."), "w", 0), Err(Rejection::Unknown));
        revoke_worker(&mut trust, "w", now).unwrap();
        for token in [default, any, own] {
            assert_eq!(bound(&trust, &token, "w", 0), Err(Rejection::Unknown));
        }
        assert_eq!(bound(&trust, &other, "v", 0), Ok(true));
    }

    #[test]
    fn a_host_token_lasts_until_its_own_name_is_revoked() {
        let mut trust = trust();
        let own = of_host(&trust, Role::Worker, "w").unwrap();
        revoke_worker(&mut trust, "v", Timestamp(1)).unwrap();
        assert_eq!(bound(&trust, &own, "w", i64::MAX), Ok(false));
        assert_eq!(bound(&trust, &own, "v", 0), Err(Rejection::Unknown));
        assert_eq!(bound(&trust, &own.replace(".worker.", ".master."), "w", 0), Err(Rejection::Unknown));
        revoke_worker(&mut trust, "w", Timestamp(1)).unwrap();
        assert_eq!(bound(&trust, &own, "w", 0), Err(Rejection::Unknown));
    }

    #[test]
    fn the_operator_can_end_all_host_tokens_of_a_role() {
        let mut trust = trust();
        let [master, worker] = [Role::Master, Role::Worker].map(|role| of_host(&trust, role, "h").unwrap());
        end_host_tokens(&mut trust, Role::Master);
        assert_eq!([&master, &worker].map(|token| bound(&trust, token, "h", 0)), [Err(Rejection::Unknown), Ok(false)]);
    }
}
