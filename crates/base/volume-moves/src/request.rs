//! What the annotations of a claim ask for.

use objects::views::Object;
use objects::volumes::moves::{FROM, REPLACE, REQUESTS, RESTORE, TO};
use objects::{FieldErrors, Quantity, json};
use serde::{Deserialize, Serialize};

/// On a claim: the bytes per second that its move may send, as a quantity.
pub const RATE: &str = "balsa.dev/move-rate";
const RATE_DEFAULT: u64 = 100 << 20;
const RATES: std::ops::RangeInclusive<i64> = 1 << 20..=100 << 30;

const LATEST: &str = "latest";
const OLD_COPY: &str = "old-copy";

/// Each variant but the last has the name of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    To(String),
    From(String),
    Restore(String),
    /// The text that `origins` parses.
    Replace(String),
}

/// Where the data of a restored volume comes from.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// The newest backup that the repository has of the claim.
    Latest,
    Backup(String),
    /// What the claim's last move or restore has left.
    OldCopy,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Origin::Latest => LATEST,
            Origin::Backup(id) => id,
            Origin::OldCopy => OLD_COPY,
        })
    }
}

/// A word in the text of a restore: the data that an earlier restore has replaced may be deleted.
pub const DISCARD_REPLACED: &str = "discard-replaced";

/// Parses `ORIGIN[,CLAIM=ORIGIN...] [ANY TEXT]`. The result has the claim `own`, and each claim once.
pub fn origins<'a>(text: &'a str, own: &'a str) -> Option<Vec<(&'a str, Origin)>> {
    let mut all: Vec<(&str, Origin)> = Vec::new();
    for entry in text.split(' ').next()?.split(',') {
        let (claim, origin) = entry.split_once('=').unwrap_or((own, entry));
        if all.len() == crate::CLAIMS_MAX || all.iter().any(|(other, _)| *other == claim) {
            return None;
        }
        all.push(match origin {
            LATEST => (claim, Origin::Latest),
            OLD_COPY => (claim, Origin::OldCopy),
            id if objects::volumes::backup::is_id(id) => (claim, Origin::Backup(id.into())),
            _ => return None,
        });
    }
    all.iter().any(|(claim, _)| *claim == own).then_some(all)
}

impl Request {
    pub fn of(claim: Object) -> Option<Request> {
        let node = |key: &str| claim.annotation(key).map(String::from);
        node(TO)
            .map(Request::To)
            .or_else(|| node(FROM).map(Request::From))
            .or_else(|| node(RESTORE).map(Request::Restore))
            .or_else(|| node(REPLACE).map(Request::Replace))
    }

    /// The key and the value of its annotation.
    pub fn annotation(&self) -> (&'static str, &str) {
        match self {
            Request::To(node) => (TO, node),
            Request::From(node) => (FROM, node),
            Request::Restore(node) => (RESTORE, node),
            Request::Replace(text) => (REPLACE, text),
        }
    }

    pub fn named_target(&self) -> Option<&str> {
        match self {
            Request::To(node) => Some(node),
            Request::From(_) | Request::Restore(_) | Request::Replace(_) => None,
        }
    }

    pub fn is_restore(&self) -> bool {
        matches!(self, Request::Restore(_) | Request::Replace(_))
    }

    /// Whether a volume on this node needs no move. A tool that applies the annotation again then causes none.
    pub fn is_met_on(&self, node: &str) -> bool {
        match self {
            Request::To(wanted) => node == wanted,
            Request::From(left) | Request::Restore(left) => node != left,
            Request::Replace(_) => false,
        }
    }
}

fn parse_rate(text: &str) -> Option<u64> {
    let rate = Quantity::parse(text)?.value();
    if RATES.contains(&rate) { Some(rate.unsigned_abs()) } else { None }
}

pub fn bytes_per_second(claim: Object) -> u64 {
    claim.annotation(RATE).and_then(parse_rate).unwrap_or(RATE_DEFAULT)
}

/// Checks the annotations that differ from those of the stored claim.
pub fn validate(claim: Object, old: Option<Object>, errors: &mut FieldErrors) {
    let changed =
        |key: &str| claim.annotation(key).filter(|value| old.and_then(|old| old.annotation(key)) != Some(value));
    let path = |key: &str| format!("metadata.annotations[{key}]");
    for key in REQUESTS {
        let Some(node) = changed(key) else { continue };
        if key == REPLACE {
            if origins(node, claim.name()).is_none() {
                let why = format!("must be {LATEST}, {OLD_COPY} or the ID of a backup; `balsa volume restore` sets it");
                errors.invalid(path(key), &json!(node), &why);
            }
        } else if !objects::validate::is_dns_subdomain(node) {
            errors.invalid(path(key), &json!(node), "must be the name of a node");
        }
        if let Some(other) = REQUESTS.into_iter().find(|other| *other != key && claim.annotation(other).is_some()) {
            errors.forbidden(path(key), &format!("cannot be combined with {other}; remove one of them"));
        }
    }
    if let Some(rate) = changed(RATE).filter(|rate| parse_rate(rate).is_none()) {
        errors.invalid(path(RATE), &json!(rate), "must be the bytes per second, from 1Mi to 100Gi");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_request_names_its_annotation() {
        for (annotations, named) in [
            (json!({TO: "Node 1"}), TO),
            (json!({FROM: ""}), FROM),
            (json!({TO: "a", RESTORE: "b"}), "cannot be combined"),
            (json!({TO: "a", RATE: "fast"}), RATE),
            (json!({RATE: "10"}), RATE),
        ] {
            let (claim, mut errors) = (json!({"metadata": {"annotations": annotations}}), FieldErrors::default());
            validate(Object::of(&claim), Some(Object::of(&claim)), &mut errors);
            assert!(errors.is_empty(), "a stored value stays valid");
            validate(Object::of(&claim), None, &mut errors);
            assert!(format!("{errors:?}").contains(named), "{errors:?}");
        }
    }
}
