//! The subcommands of `balsa backup` for the recovery key and the cluster's bucket.

use crate::api::Api;
use crate::backup::{self, Task};
use crate::list;
use anyhow::{Context, Result, ensure};
use backup_catalog::api::{Claim, Report, Setup, State};
use cli_support::bucket::BucketArgs;
use cli_support::connection::Where;
use cli_support::output::{Format, print_table};
use cli_support::progress::{Progress, size};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use objects::{Timestamp, Value, json};
use std::time::Duration;

/// A master may have to upload every image.
const TASK_MAX: Duration = Duration::from_secs(6 * 3600);

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Print the recovery key, which every backup needs.
    #[command(after_help = "Examples:\n  balsa backup key")]
    Key(Where),
    /// Send the backups of the cluster, its images and its volumes to S3-compatible storage.
    ///
    /// Checks that the storage can be written, read and deleted, and saves the first backup. It reads $AWS_ACCESS_KEY_ID
    /// and $AWS_SECRET_ACCESS_KEY, or prompts for them. Run it again to change the credentials or the URL.
    #[command(after_help = "Examples:\n  balsa backup setup https://s3.eu-central-1.amazonaws.com/acme-backups/balsa")]
    Setup {
        /// The bucket, as https://HOST/BUCKET/PATH.
        #[arg(required_unless_present = "disable")]
        url: Option<String>,
        /// Stop using the bucket. Its contents stay.
        #[arg(long, conflicts_with = "url")]
        disable: bool,
        #[command(flatten)]
        bucket: BucketArgs,
        #[command(flatten)]
        at: Where,
    },
    /// Show what is protected, since when, and what is not.
    #[command(after_help = "Examples:\n  balsa backup list")]
    List {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
        #[command(flatten)]
        at: Where,
    },
    /// Back up every protected claim and the cluster now.
    #[command(after_help = "Examples:\n  balsa backup now")]
    Now(Where),
    /// Restore the newest backup of the cluster and of each claim into scratch space, and compare it with its digests.
    #[command(after_help = "Examples:\n  balsa backup verify")]
    Verify(Where),
    /// Delete the backups in the bucket that have expired. The leader does this every day.
    #[command(after_help = "Examples:\n  balsa backup prune")]
    Prune(Where),
}

fn post(api: &Api, action: &str, body: &Value, doing: &'static str) -> Result<String> {
    let _progress = Progress::start(doing);
    let patient = Api::with_timeout(api.access.clone(), TASK_MAX)?;
    Ok(printable(&patient.backups::<Report>(action, Some(body))?.message))
}

fn save_state(api: &Api, action: &str) -> Result<()> {
    let place =
        post(api, action, &json!({}), "Saving the cluster's state").context("the backup of the cluster failed")?;
    println!("Saved the cluster's state to {place}.");
    Ok(())
}

fn print_key(api: &Api) -> Result<()> {
    let secret = api.get(&inventory::resource("Secret").path(trust::NAMESPACE, trust::NAME))?;
    let key = trust::Trust::read(&secret.unwrap_or_default()).backups.recovery_key;
    ensure!(!key.is_empty(), "the cluster has no recovery key yet; a master of version 0.7 or newer creates it");
    println!("{key}");
    Ok(())
}

fn set_up(api: &Api, url: &str, bucket: &BucketArgs) -> Result<()> {
    let (destination, key) = bucket.read(url)?;
    let trust::Destination { url, region, access_key, secret_key, ca, .. } = destination;
    let setup = Setup { url, region, access_key, secret_key, ca, recovery_key: key.text() };
    let url = post(api, "/setup", &json!(setup), "Checking the bucket").context("nothing was changed")?;
    println!("The cluster's backups go to {url}.");
    save_state(api, "/now")?;
    println!("The volumes are backed up now, and then every night. `balsa backup list` shows them.");
    println!("Keep the URL, its credentials and the recovery key away from these hosts.");
    Ok(())
}

fn print_state(state: &State) {
    match state.local.first() {
        Some(newest) => {
            println!("On the disk of {}: {} backups, the newest in {newest}", state.master, state.local.len())
        }
        None => println!("On the disk of {}: no backup yet", state.master),
    }
    if state.url.is_empty() {
        return println!(
            "The cluster has no bucket, so a loss of its hosts loses everything. Run `balsa backup setup URL`."
        );
    }
    println!("Bucket: {}", state.url);
    for (label, last) in [("Verified", &state.verified), ("Pruned", &state.pruned)] {
        println!("{label}: {}", if last.is_empty() { "not yet" } else { last });
    }
    let row = |backup: &backup_catalog::StateBackup| {
        vec![backup.id(), Timestamp(backup.time_ms).rfc3339(), size(backup.bytes), backup.layers.len().to_string()]
    };
    let head = ["CLUSTER BACKUP", "TIME", "SIZE", "IMAGE LAYERS"].map(String::from).to_vec();
    println!();
    print_table(&Vec::from_iter([head].into_iter().chain(state.items.iter().map(row))));
}

fn print_list(api: &Api, output: Format) -> Result<()> {
    let state: State = api.backups("/state", None)?;
    let claims = list::claims(api, "")?;
    if output == Format::Json {
        println!("{}", serde_json::to_string_pretty(&json!({"cluster": state, "claims": claims}))?);
        return Ok(());
    }
    print_state(&state);
    let row = |claim: &Claim| {
        let verified = claim.status.verification.as_ref().filter(|last| !last.id.is_empty());
        vec![
            backup::name(claim).to_string(),
            claim.n_backups.to_string(),
            claim.oldest_ms.map_or("-".into(), |at| Timestamp(at).rfc3339()),
            list::age(claim.newest_ms),
            list::age(verified.map(|last| last.started_ms)),
            list::remark(claim),
        ]
    };
    if !claims.is_empty() {
        let head = ["CLAIM", "BACKUPS", "SINCE", "NEWEST", "VERIFIED", ""].map(String::from).to_vec();
        println!();
        print_table(&Vec::from_iter([head].into_iter().chain(claims.iter().map(row))));
    }
    state.problems.iter().for_each(|problem| eprintln!("warning: {}", printable(problem)));
    Ok(())
}

fn has_bucket(api: &Api) -> Result<bool> {
    Ok(!api.backups::<State>("/state", None)?.url.is_empty())
}

/// The state comes last, so that it knows every claim that has a backup.
fn back_up_all(api: &Api) -> Result<()> {
    let mut claims = list::claims(api, "")?;
    claims.retain(|claim| claim.unprotected.is_empty() && claim.phase != "Pending");
    let of_claims = backup::perform(api, &claims, Task::Backup);
    crate::all_of([of_claims, save_state(api, if has_bucket(api)? { "/now" } else { "/local" })])
}

fn verify_all(api: &Api) -> Result<()> {
    let mut claims = list::claims(api, "")?;
    claims.retain(|claim| claim.n_backups > 0 || !claim.status.id.is_empty());
    let of_claims = backup::perform(api, &claims, Task::Verification);
    if !claims.is_empty() && !has_bucket(api)? {
        return of_claims;
    }
    let of_state = post(api, "/verify", &json!({}), "Verifying the cluster's backup");
    let of_state = of_state.map(|result| println!("Verified the cluster's state: {result}."));
    crate::all_of([of_claims, of_state.context("the verification of the cluster's backup failed")])
}

pub fn run(verb: &Verb) -> Result<()> {
    let api = |at: &Where| Api::new(at.access()?);
    match verb {
        Verb::Key(at) => print_key(&api(at)?),
        Verb::Setup { url: Some(url), bucket, at, .. } => set_up(&api(at)?, url, bucket),
        Verb::Setup { url: None, at, .. } => post(&api(at)?, "/disable", &json!({}), "Changing the setting")
            .map(|_| println!("The cluster no longer uses a bucket. Its contents stay.")),
        Verb::List { output, at } => print_list(&api(at)?, *output),
        Verb::Now(at) => back_up_all(&api(at)?),
        Verb::Verify(at) => verify_all(&api(at)?),
        Verb::Prune(at) => {
            post(&api(at)?, "/prune", &json!({}), "Pruning").map(|result| println!("Pruned the bucket: {result}."))
        }
    }
}
