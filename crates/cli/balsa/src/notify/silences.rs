//! Sets and lists silences.

use super::path;
use anyhow::{Result, bail};
use cli_support::connection::Where;
use cli_support::problems::List;
use cli_support::rest::{self, JSON, Rest};
use cli_support::text::{self, printable};
use http::{Method, StatusCode};
use objects::views::ConfigMap;
use objects::{Timestamp, Value, json};
use problems::silences::{ALL, NAME, entry};
use std::collections::BTreeMap;
use std::time::Duration;

const SILENCE_MAX: Duration = Duration::from_hours(90 * 24);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The problem's name, as `balsa problems` prints it, or `all`.
    problem: String,
    /// How long, such as 2h or 7d, up to 90d. 0 ends a silence.
    #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = text::duration)]
    duration: Duration,
    #[command(flatten)]
    pub(super) at: Where,
}

fn is_in_force(end: &str) -> bool {
    Timestamp::parse(end) > Some(cli_support::now())
}

/// The end of each silence, by the problem's name.
pub(super) async fn list(rest: &Rest) -> Result<BTreeMap<String, String>> {
    let stored = rest.get(&path("configmaps", NAME)).await?.unwrap_or_default();
    let current = ConfigMap::of(&stored).data().iter().filter(|(_, end)| is_in_force(end));
    Ok(current.map(|(key, end)| (printable(&key.replacen('.', "/", 1)), end.into())).collect())
}

pub(super) async fn set(rest: &Rest, Args { problem, duration, .. }: &Args) -> Result<()> {
    let key = match problem.split_once('/') {
        _ if *duration > SILENCE_MAX => bail!("--for: must be at most 90d"),
        Some((namespace, name)) if !namespace.contains('.') => entry(namespace, name),
        None if problem == ALL => ALL.into(),
        _ => bail!(
            "{problem:?} is not the name of a problem; use NAMESPACE/NAME as `balsa problems` prints it, or `all`"
        ),
    };
    let end = cli_support::now().plus_ms(duration.as_millis() as i64).rfc3339();
    let empty = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}});
    let mut response = rest.send(Method::POST, &path("configmaps", ""), JSON, empty.to_string().into()).await?;
    if response.status() == StatusCode::CONFLICT {
        response = rest.send(Method::GET, &path("configmaps", NAME), JSON, Default::default()).await?;
    }
    let stored = rest::document(&response)?;
    let expired = ConfigMap::of(&stored).data().iter().filter(|(_, end)| !is_in_force(end));
    let changes = expired.map(|(key, _)| (key, Value::Null)).chain([(key.as_str(), json!(end))]);
    rest.merge(&path("configmaps", NAME), &json!({"data": Value::from_iter(changes)})).await?;
    if duration.is_zero() {
        println!("{problem} is no longer silenced.");
        return Ok(());
    }
    println!("{problem} is silenced until {end}.");
    let open = List::fetch_or_doubt(&rest.access(), "").await;
    if key != ALL && open.doubt.is_empty() && open.problems.iter().all(|one| one.id() != *problem) {
        eprintln!("warning: no open problem has this name; see `balsa problems`");
    }
    Ok(())
}
