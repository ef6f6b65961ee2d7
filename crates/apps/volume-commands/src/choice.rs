//! Reads the backups of a claim, and chooses the one to restore.

use crate::api::{Api, Name};
use anyhow::{Context, Result, anyhow, bail};
use backup_catalog::Backup;
use backup_catalog::api::{Catalog, Listed};
use backup_catalog::choice::{self, Scope};
use cli_support::discovery::escape;
use objects::views::{ClaimPhase, Object, PersistentVolumeClaim};
use objects::volumes::backup::{SECRET, Status};
use objects::{Timestamp, Value};
use volume_moves::{DISCARD_REPLACED, Origin, Request};

pub use backup_catalog::choice::Wanted;

#[derive(Clone, Debug, PartialEq)]
pub struct Choice {
    pub origin: Origin,
    /// For a message.
    pub description: String,
    /// Unknown if only the repository of a Secret can tell.
    pub time_ms: Option<i64>,
    /// What the bucket has recorded of the claim.
    pub(crate) manifest: Option<Value>,
    pub(crate) bytes: u64,
    pub(crate) grant: String,
}

impl Choice {
    pub fn without_record(origin: Origin, description: String, time_ms: Option<i64>) -> Choice {
        Choice { origin, description, time_ms, manifest: None, bytes: 0, grant: String::new() }
    }
}

/// One request for several claims, which is written on the first.
pub fn request<'a>(origins: impl IntoIterator<Item = (&'a Name, &'a Origin)>, discards_replaced: bool) -> Request {
    let entries = Vec::from_iter(origins.into_iter().map(|(claim, origin)| format!("{}={origin}", claim.name)));
    let text = format!("{} {}", entries.join(","), crate::nonce());
    Request::Replace(if discards_replaced { format!("{text} {DISCARD_REPLACED}") } else { text })
}

/// The backups in the cluster's bucket that the namespace `target` can restore.
pub fn catalog(api: &Api, namespace: &str, target: &str) -> Result<Catalog> {
    api.backups(&format!("/catalog?namespace={}&target={}", escape(namespace), escape(target)), None)
}

pub(crate) fn has_secret(claim: Option<&Value>) -> bool {
    claim.is_some_and(|claim| Object::of(claim).annotation(SECRET).is_some())
}

/// What a claim with a repository of its own has recorded, the newest first.
pub(crate) fn recorded(claim: &Value) -> Result<Vec<Listed>> {
    let stored = Status::of(claim).map_err(|why| anyhow!("{why}"))?.backups;
    let listed = stored.iter().rev().zip(1..).map(|(one, sequence)| {
        let time_ms = Timestamp::parse(&one.time).unwrap_or_default().0;
        let backup = Backup { id: one.id.clone(), sequence, time_ms, is_consistent: true, ..Backup::default() };
        Listed { backup, grant: String::new() }
    });
    Ok(Vec::from_iter(listed).into_iter().rev().collect())
}

/// The worker asks the repository, which can have backups that the claim does not record.
pub fn from_secret(claim: &Value, wanted: Wanted) -> Result<Choice> {
    let backups = Vec::from_iter(recorded(claim)?.into_iter().map(|listed| listed.backup));
    Ok(match wanted {
        Wanted::Newest => Choice::without_record(Origin::Latest, "the newest backup in its repository".into(), None),
        Wanted::Id(id) => Choice::without_record(Origin::Backup(id.into()), format!("the backup {id}"), None),
        Wanted::At(_) => {
            let backup = choice::choose(&backups, wanted, Scope::default())?;
            let description = format!("the backup {}", backup.describe());
            Choice::without_record(Origin::Backup(backup.id.clone()), description, Some(backup.time_ms))
        }
    })
}

/// `None` if there is no backup at all. `claim_uid` is that of the claim, if it exists.
pub fn from_catalog(
    catalog: &Catalog,
    name: &str,
    claim_uid: Option<&str>,
    replaces_data: bool,
    wanted: Wanted,
) -> Result<Option<Choice>> {
    let own = || catalog.items.iter().filter(|item| item.backup.claim == name);
    let scope = Scope {
        claim_uid,
        replaces_data,
        ancestry: &catalog.ancestry,
        unreadable: catalog.unreadable.first().map(String::as_str),
    };
    let backup = match choice::choose(own().map(|item| &item.backup), wanted, scope) {
        Err(choice::Error::None) => return Ok(None),
        chosen => chosen?,
    };
    let grant = own().find(|item| item.backup.id == backup.id).map(|item| item.grant.clone());
    let caveat = if backup.is_consistent { "" } else { ", which was read while its files changed" };
    Ok(Some(Choice {
        origin: Origin::Backup(backup.id.clone()),
        description: format!("the backup {}{caveat}", backup.describe()),
        time_ms: Some(backup.time_ms),
        manifest: Some(backup.manifest.clone()),
        bytes: backup.bytes,
        grant: grant.unwrap_or_default(),
    }))
}

/// `claim` is the object, unless that was deleted.
pub(crate) fn choose(api: &Api, name: &Name, claim: Option<&Value>, target: &str, wanted: Wanted) -> Result<Choice> {
    let chosen = || match claim {
        Some(object) if has_secret(claim) => from_secret(object, wanted),
        _ => {
            let catalog = catalog(api, &name.namespace, target)?;
            if !catalog.has_bucket {
                bail!("the cluster has no bucket; run `balsa backup setup URL`");
            }
            let uid = claim.map(|claim| Object::of(claim).uid());
            let has_data =
                claim.is_some_and(|claim| PersistentVolumeClaim::of(claim).status().phase() != ClaimPhase::Lost);
            from_catalog(&catalog, &name.name, uid, has_data, wanted)?.context("it has no backup")
        }
    };
    chosen().with_context(|| format!("cannot restore {name}"))
}
