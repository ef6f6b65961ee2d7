//! `balsa volume list` and `balsa volume backups`.

use crate::api::{Api, Name, node_path};
use crate::{Place, choice};
use anyhow::{Context, Result};
use backup_catalog::api::{Claim, Claims, Listed};
use cli_support::discovery::escape;
use cli_support::output::{Format, print_table};
use cli_support::progress::size;
use cli_support::text::printable;
use cli_support::{eprintln, println};
use objects::views::Object;
use objects::{Timestamp, Value, json};
use std::collections::BTreeSet;

#[derive(clap::Args)]
pub struct ListArgs {
    /// List the claims of all namespaces.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    place: Place,
}

#[derive(clap::Args)]
pub struct BackupsArgs {
    /// The claim, as NAME or NAMESPACE/NAME. Defaults to all claims of the namespace, including deleted ones.
    claim: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    place: Place,
}

/// An empty namespace stands for all.
pub fn claims(api: &Api, namespace: &str) -> Result<Vec<Claim>> {
    let claims: Claims = api.backups(&format!("/claims?namespace={}", escape(namespace)), None)?;
    if !claims.warning.is_empty() {
        eprintln!("warning: the bucket was not read: {}", printable(&claims.warning));
    }
    Ok(claims.items)
}

/// The bytes of each volume on a node, by its handle. `None` if the node does not respond, or the user may not ask it.
pub fn sizes_on(api: &Api, node: &str) -> Option<Value> {
    api.try_get(&format!("{}/proxy/volumes", node_path(node)))
}

pub(crate) fn age(time_ms: Option<i64>) -> String {
    time_ms.map_or("never".into(), |at| {
        format!("{} ago", objects::time::human(cli_support::now().since_ms(Timestamp(at))))
    })
}

/// What the user must know about a claim's backups.
pub(crate) fn remark(claim: &Claim) -> String {
    let verification = claim.status.verification.as_ref().map_or("", |last| &last.error);
    printable(&if claim.phase == "Lost" && claim.n_backups == 0 && claim.secret.is_empty() {
        "its data is missing, and it has no backup".into()
    } else if claim.phase == "Lost" {
        format!("its data is missing; run `balsa volume restore {}/{}`", claim.namespace, claim.name)
    } else if !claim.status.error.is_empty() {
        format!("FAILED: {}", claim.status.error)
    } else if !verification.is_empty() {
        format!("verification FAILED: {verification}")
    } else if !claim.unprotected.is_empty() {
        format!("not protected: {}", claim.unprotected)
    } else {
        String::new()
    })
}

pub fn print_claims(api: &Api, mut claims: Vec<Claim>, output: Format) -> Result<()> {
    let nodes = BTreeSet::from_iter(claims.iter().filter(|claim| claim.is_node_ready).map(|claim| claim.node.clone()));
    for node in nodes {
        let sizes = sizes_on(api, &node).unwrap_or_default();
        for claim in claims.iter_mut().filter(|claim| claim.node == node) {
            claim.bytes_on_disk = sizes.get(&claim.handle).and_then(Value::as_u64);
        }
    }
    if output == Format::Json {
        println!("{}", serde_json::to_string_pretty(&json!({"items": claims}))?);
        return Ok(());
    }
    let row = |claim: &Claim| {
        vec![
            format!("{}/{}", claim.namespace, claim.name),
            claim.phase.clone(),
            if claim.node.is_empty() { "-".into() } else { claim.node.clone() },
            claim.capacity.clone(),
            claim.bytes_on_disk.map_or("-".into(), size),
            age(claim.newest_ms),
            remark(claim),
        ]
    };
    let head = ["CLAIM", "STATUS", "NODE", "REQUEST", "ON DISK", "LAST BACKUP", ""].map(String::from).to_vec();
    print_table(&Vec::from_iter([head].into_iter().chain(claims.iter().map(row))));
    Ok(())
}

pub fn run_list(args: &ListArgs) -> Result<()> {
    let api = args.place.api()?;
    let namespace = if args.all_namespaces { "" } else { args.place.namespace(&api) };
    print_claims(&api, claims(&api, namespace)?, args.output)
}

/// Prints the backups of those claims of a namespace that `is_wanted` selects by their names.
pub fn print_backups(api: &Api, namespace: &str, is_wanted: impl Fn(&str) -> bool, output: Format) -> Result<()> {
    let catalog = choice::catalog(api, namespace, namespace)?;
    let claims = api.items(&inventory::resource("PersistentVolumeClaim").path(namespace, ""))?;
    let mut items = catalog.items;
    for claim in claims.iter().filter(|claim| choice::has_secret(Some(claim))) {
        for mut listed in choice::recorded(claim).with_context(|| format!("claim {}", Name::of(claim)))? {
            listed.backup.claim = Object::of(claim).name().into();
            listed.backup.claim_uid = Object::of(claim).uid().into();
            items.push(listed);
        }
    }
    items.retain(|item| is_wanted(&item.backup.claim));
    items.sort_by(|one, other| one.backup.claim.cmp(&other.backup.claim));
    catalog.unreadable.iter().for_each(|name| eprintln!("warning: the record {} is damaged", printable(name)));
    if output == Format::Json {
        let backups = Vec::from_iter(items.iter().map(|item| &item.backup));
        println!("{}", serde_json::to_string_pretty(&json!({"items": backups}))?);
        return Ok(());
    }
    let row = |Listed { backup, .. }: &Listed| {
        let exists = claims.iter().any(|claim| Object::of(claim).uid() == backup.claim_uid);
        let is_foreign = backup.epoch > 0 && !catalog.ancestry.contains(&backup.epoch);
        let notes = [
            (!exists, "of a deleted claim"),
            (is_foreign, "by another copy of the cluster"),
            (!backup.is_consistent, "read while its files changed"),
        ];
        vec![
            backup.claim.clone(),
            backup.short_id(),
            Timestamp(backup.time_ms).rfc3339(),
            if backup.epoch == 0 { "-".into() } else { size(backup.bytes) },
            Vec::from_iter(notes.into_iter().filter_map(|(applies, note)| applies.then_some(note))).join(", "),
        ]
    };
    let head = ["CLAIM", "ID", "TIME", "SIZE", ""].map(String::from).to_vec();
    print_table(&Vec::from_iter([head].into_iter().chain(items.iter().map(row))));
    Ok(())
}

pub fn run_backups(args: &BackupsArgs) -> Result<()> {
    let api = args.place.api()?;
    match args.claim.as_ref().map(|text| args.place.claim(&api, text)).transpose()? {
        Some(claim) => print_backups(&api, &claim.namespace, |name| name == claim.name, args.output),
        None => print_backups(&api, args.place.namespace(&api), |_| true, args.output),
    }
}
