//! `balsa volume restore`: replaces the data of claims, or creates a claim from a backup.

use crate::api::{Api, Name, POLL_EVERY};
use crate::choice::{self, Choice, Wanted};
use crate::{Place, list, moves};
use anyhow::{Context, Result, bail, ensure};
use cli_support::discovery::escape;
use cli_support::text::printable;
use cli_support::{eprintln, println};
use objects::storage::SELECTED_NODE;
use objects::views::{ClaimPhase, Event, Object, PersistentVolumeClaim};
use objects::volumes::backup::{self, RESTORE_FROM, RESTORE_GRANT, SECRET};
use objects::{Timestamp, Value, json};
use std::collections::BTreeMap;
use volume_moves::{CLAIMS_MAX, Origin};

/// Which data to restore.
#[derive(clap::Args, Default)]
pub struct Selection {
    /// ID of the backup. Default: the newest.
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    pub backup: Option<String>,
    /// Restore the newest backup that is not later than this: a time such as 2027-01-31T04:00:00Z, or an age such as 36h.
    #[arg(long, value_parser = parse_time, conflicts_with = "backup")]
    time: Option<Timestamp>,
    /// Return to the data that the last restore or move has replaced. That is kept for a day.
    #[arg(long, conflicts_with_all = ["backup", "time"])]
    undo: bool,
    /// Delete the data that an earlier restore has replaced within the last day.
    #[arg(long)]
    discard_replaced: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
}

#[derive(clap::Args)]
pub struct Args {
    /// The claim, as NAME or NAMESPACE/NAME. A claim that was deleted is created again.
    #[arg(required_unless_present = "lost")]
    claim: Option<String>,
    /// Create this new claim from the backup, and leave the original as it is.
    #[arg(long, value_name = "CLAIM", conflicts_with = "undo")]
    into: Option<String>,
    /// Retire every node that is not ready, and restore every claim whose data is lost. For use after `balsa init --restore`.
    #[arg(long, conflicts_with_all = ["claim", "into", "backup", "time", "undo", "namespace"])]
    pub lost: bool,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub place: Place,
}

fn parse_id(text: &str) -> Result<String, String> {
    if !backup::is_id(text) {
        return Err("must be at least 8 hexadecimal digits, as `balsa volume backups` prints them".into());
    }
    Ok(text.to_ascii_lowercase())
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    // The lists print whole seconds.
    if let Some(time) = Timestamp::parse(text) {
        return Ok(time.plus_ms(999));
    }
    let age = cli_support::text::duration(text).ok().and_then(|age| i64::try_from(age.as_millis()).ok());
    let age_ms = age.ok_or("must be a time such as 2027-01-31T04:00:00Z, or an age such as 36h")?;
    Ok(Timestamp(cli_support::now().0.saturating_sub(age_ms)))
}

impl Selection {
    fn wanted(&self) -> Wanted<'_> {
        match (&self.backup, self.time) {
            (Some(id), _) => Wanted::Id(id),
            (None, Some(time)) => Wanted::At(time),
            (None, None) => Wanted::Newest,
        }
    }

    fn choose(&self, api: &Api, name: &Name, claim: &Value) -> Result<Choice> {
        if self.undo {
            return Ok(Choice::without_record(Origin::OldCopy, "the data that was last replaced".into(), None));
        }
        choice::choose(api, name, Some(claim), &name.namespace, self.wanted())
    }
}

/// Replaces the data of claims that are on one node, at one moment.
fn replace(api: &Api, group: &[(&Name, Choice)], selection: &Selection) -> Result<()> {
    let Some((first, _)) = group.first() else { return Ok(()) };
    for (name, choice) in group.iter().filter(|(_, choice)| !choice.grant.is_empty()) {
        api.merge(&name.claim_path(), &json!({"metadata": {"annotations": {RESTORE_GRANT: choice.grant}}}))?;
    }
    let request =
        choice::request(group.iter().map(|(name, choice)| (*name, &choice.origin)), selection.discard_replaced);
    moves::request(api, first, Some(&request), None)?;
    eprintln!("The restore continues without this command. To stop it, run `balsa volume move {first} --cancel`.");
    moves::finish(api, first, &request)?;
    group.iter().skip(1).for_each(|(name, _)| println!("Restored {name}."));
    Ok(())
}

/// The claims are of one namespace. Nothing changes unless each has a backup to restore.
pub fn in_place(api: &Api, claims: &[Name], selection: &Selection) -> Result<()> {
    let Some(first) = claims.first() else { return Ok(()) };
    let listed = list::claims(api, &first.namespace)?;
    let mut by_node: BTreeMap<&str, Vec<(&Name, Choice)>> = BTreeMap::new();
    let mut replaces_data = false;
    for name in claims {
        let claim =
            listed.iter().find(|claim| claim.name == name.name).with_context(|| format!("{name} does not exist"))?;
        ensure!(
            !claim.node.is_empty(),
            "{name} has no volume of the class local or sized; pass --into NAME, or delete the claim and run this command again"
        );
        if let Some(requester) = moves::requester(api, name)? {
            bail!("{name} is being moved or restored; wait, or run `balsa volume move {requester} --cancel`");
        }
        let choice = selection.choose(api, name, &moves::get(api, name)?)?;
        println!("{name} gets {}.", choice.description);
        replaces_data |= claim.phase != "Lost";
        by_node.entry(&claim.node).or_default().push((name, choice));
    }
    if replaces_data {
        crate::confirm("The pods restart, and the present data is kept for a day.", selection.yes)?;
    }
    crate::all_of(
        by_node.values().flat_map(|group| group.chunks(CLAIMS_MAX)).map(|group| replace(api, group, selection)),
    )?;
    if replaces_data {
        println!("For a day, --undo returns to the data that was replaced.");
    }
    Ok(())
}

/// A copy belongs to no project. A claim that replaces a deleted one gets its labels and settings back.
fn new_claim(source: &Name, original: Option<&Value>, target: &Name, choice: &Choice) -> Result<Value> {
    let template = choice.manifest.as_ref().or(original).context("the backup does not describe its claim")?;
    let template = PersistentVolumeClaim::of(template);
    let spec = template.spec();
    let mut claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": if source == target { json!(template.metadata()) } else { json!({}) },
        "spec": {"accessModes": spec.access_modes(), "resources": spec.resources(), "storageClassName": spec.storage_class_name()},
    });
    Object::edit(&mut claim).metadata().name().set(target.name.as_str());
    // Sparse files are restored at their full size, and the file system needs some room of its own.
    if choice.bytes > objects::storage::bytes(&spec.resources().requests().storage().tree()).unsigned_abs() {
        let size = format!("{}Mi", choice.bytes.div_ceil(1 << 20) * 5 / 4 + 16);
        PersistentVolumeClaim::edit(&mut claim).spec().resources().set(json!({"requests": {"storage": size}}));
    }
    let from = match &choice.origin {
        Origin::Backup(id) => format!("{source}@{id}"),
        Origin::Latest | Origin::OldCopy => source.to_string(),
    };
    let secret = template.annotation(SECRET).unwrap_or_default();
    for (key, value) in [(RESTORE_FROM, from.as_str()), (RESTORE_GRANT, &choice.grant), (SECRET, secret)] {
        if !value.is_empty() {
            Object::edit(&mut claim).metadata().annotations().insert(key, value);
        }
    }
    Ok(claim)
}

fn wait_until_bound(api: &Api, name: &Name, uid: &str) -> Result<()> {
    let selector = escape(&format!("involvedObject.uid={uid}"));
    let events = format!("/api/v1/namespaces/{}/events?fieldSelector={selector}", name.namespace);
    while PersistentVolumeClaim::of(&moves::get(api, name)?).status().phase() != ClaimPhase::Bound {
        if let Some(event) = api.items(&events)?.iter().map(Event::of).find(|event| event.type_() == "Warning") {
            bail!("{name} is not restored yet, and the cluster keeps trying: {}", printable(event.message()));
        }
        std::thread::sleep(POLL_EVERY);
    }
    println!("Restored {name}.");
    Ok(())
}

fn create(api: &Api, source: &Name, original: Option<&Value>, target: &Name, selection: &Selection) -> Result<()> {
    ensure!(!selection.undo, "the claim {source} does not exist");
    ensure!(api.get(&target.claim_path())?.is_none(), "--into: the claim {target} already exists; specify a new name");
    let choice = choice::choose(api, source, original, &target.namespace, selection.wanted())?;
    let mut claim = new_claim(source, original, target, &choice)?;
    // A copy has no pod yet that would choose its node.
    let listed = list::claims(api, &source.namespace)?;
    let node = listed.iter().find(|claim| claim.name == source.name && claim.is_node_ready).map(|claim| &claim.node);
    if let Some(node) = node {
        Object::edit(&mut claim).metadata().annotations().insert(SELECTED_NODE, node.as_str());
    }
    let created = api.create(&inventory::resource("PersistentVolumeClaim").path(&target.namespace, ""), &claim)?;
    println!("Created {target} from {}.", choice.description);
    let uses_it =
        |pod: &Value| inventory::pods::claims(objects::views::Pod::of(pod).spec()).any(|name| name == target.name);
    if node.is_none() && !api.pods_in(&target.namespace)?.iter().any(uses_it) {
        println!("Its data is restored when a pod first uses it.");
        return Ok(());
    }
    wait_until_bound(api, target, Object::of(&created).uid())
}

pub fn run(args: &Args) -> Result<()> {
    let api = args.place.api()?;
    let source = args.place.claim(&api, args.claim.as_deref().unwrap_or_default())?;
    let into = args.into.as_ref().map(|text| moves::parse_claim(text, None, Some(&source.namespace))).transpose()?;
    match (api.get(&source.claim_path())?, into) {
        (Some(_), None) => in_place(&api, &[source], &args.selection),
        (original, into) => create(&api, &source, original.as_ref(), into.as_ref().unwrap_or(&source), &args.selection),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_claim_returns_to_its_project_and_a_copy_has_none() {
        let name = |name: &str| Name { namespace: "shop".into(), name: name.into() };
        let metadata = json!({"labels": {"app": "db"}, "annotations": {backup::SCHEDULE: "@hourly"}});
        let choice = Choice {
            manifest: Some(json!({"metadata": metadata, "spec": {"storageClassName": "sized"}})),
            ..Choice::without_record(Origin::Backup("0123abcd".into()), String::new(), None)
        };
        let again = new_claim(&name("data"), None, &name("data"), &choice).unwrap();
        assert_eq!(Object::of(&again).label("app"), Some("db"));
        assert_eq!(Object::of(&again).annotation(backup::SCHEDULE), Some("@hourly"));
        let copy = new_claim(&name("data"), None, &name("copy"), &choice).unwrap();
        assert_eq!(copy["metadata"], json!({"name": "copy", "annotations": {RESTORE_FROM: "shop/data@0123abcd"}}));
        assert_eq!(copy["spec"]["storageClassName"], "sized");
    }

    #[test]
    fn a_printed_time_selects_the_backup_of_that_second() {
        assert_eq!(parse_time("1970-01-01T00:00:01Z"), Ok(Timestamp(1_999)));
        assert!(parse_time("36h").unwrap() < cli_support::now() && parse_time("yesterday").is_err());
    }
}
