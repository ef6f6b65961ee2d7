//! Adds, lists, tests and removes receivers. No output contains more of a URL than its host.

use super::path;
use anyhow::{Context, Result, anyhow, bail, ensure};
use cli_support::connection::Where;
use cli_support::output::print_table;
use cli_support::rest::{self, JSON, Rest};
use cli_support::text::printable;
use http::Method;
use objects::views::{ConfigMap, Secret};
use objects::{Value, json};
use problems::notifications::{Format, PREFIX, PROGRESS, Progress, RECEIVERS_MAX, Receiver, keys};
use protos::cluster::TestReceiverRequest;
use protos::cluster::cluster_client::ClusterClient;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;

const URL_BYTES_MAX: u64 = 8 << 10;

/// The keys of a receiver's Secret.
type Settings = BTreeMap<String, String>;

#[derive(clap::Args)]
pub(crate) struct Add {
    /// The URL, which can contain USER:PASSWORD@. With `-`, it is read from standard input.
    url: String,
    /// The form of the messages. Defaults to what the URL implies, or to `webhook`. A `heartbeat` gets no messages, but a
    /// request every 30 s while the cluster has a leader.
    #[arg(long, value_parser = Format::ALL.map(Format::name))]
    format: Option<String>,
    /// A name for the receiver. Defaults to the format.
    #[arg(long)]
    pub(super) name: Option<String>,
    /// The name of this cluster in the messages. Defaults to `Balsa`.
    #[arg(long)]
    title: Option<String>,
    /// A PEM file with the CAs of the server, in place of those of the masters' system.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    pub(super) at: Where,
}

#[derive(serde::Serialize)]
pub(super) struct Row {
    name: String,
    format: &'static str,
    host: String,
    /// Why the last message has failed, or why the settings are invalid.
    error: String,
}

impl Add {
    pub(super) fn settings(&self) -> Result<Settings> {
        let url = match self.url.as_str() {
            "-" => std::io::read_to_string(std::io::stdin().take(URL_BYTES_MAX)).context("cannot read the URL")?,
            url => url.into(),
        };
        let read = |file| std::fs::read_to_string(file).context("--ca: cannot read the file");
        let given = [
            (keys::URL, Some(url.trim().to_string())),
            (keys::FORMAT, self.format.clone()),
            (keys::TITLE, self.title.clone()),
            (keys::CA, self.ca.as_ref().map(read).transpose()?),
        ];
        Ok(given.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect())
    }
}

/// By name.
async fn stored(rest: &Rest) -> Result<BTreeMap<String, Settings>> {
    let list = rest.get(&path("secrets", "")).await?.unwrap_or_default();
    let secrets = list["items"].as_array().into_iter().flatten().map(Secret::of);
    Ok(secrets.filter_map(|one| Some((one.name().strip_prefix(PREFIX)?.into(), Receiver::settings_of(one)))).collect())
}

async fn find(rest: &Rest, name: &str) -> Result<Settings> {
    stored(rest).await?.remove(name).with_context(|| format!("there is no receiver {name:?}; see `balsa notify list`"))
}

async fn send_test(rest: &Rest, settings: &Settings) -> Result<()> {
    let request = TestReceiverRequest { settings: settings.clone().into_iter().collect() };
    let ask = async |channel| ClusterClient::new(channel).test_receiver(request.clone()).await;
    rest.grpc()
        .call(ask)
        .await
        .map(drop)
        .map_err(|error| anyhow!("the test has failed: {}", printable(&error.to_string())))
}

/// A repeated command finds its own receiver. Only a given name replaces another one.
fn choose_name(stored: &BTreeMap<String, Settings>, settings: &Settings, format: Format) -> String {
    let same = stored.iter().find(|(_, other)| other.get(keys::URL) == settings.get(keys::URL));
    let numbered = (2..=RECEIVERS_MAX + 1).map(|n| format!("{}-{n}", format.name()));
    let free = [format.name().to_string()].into_iter().chain(numbered).find(|name| !stored.contains_key(name));
    same.map(|(name, _)| name.clone()).or(free).unwrap_or_default()
}

pub(super) async fn add(rest: &Rest, name: Option<&str>, settings: &Settings) -> Result<()> {
    let receiver = Receiver::parse(settings).map_err(anyhow::Error::msg)?;
    let stored = stored(rest).await?;
    let name = name.map_or_else(|| choose_name(&stored, settings, receiver.format), String::from);
    let is_new = !stored.contains_key(&name);
    ensure!(!is_new || stored.len() < RECEIVERS_MAX, "a cluster has at most {RECEIVERS_MAX} receivers; remove one");
    if !objects::validate::is_dns_label(&name) {
        bail!("--name: must be at most 63 lowercase letters, digits and hyphens");
    }
    send_test(rest, settings).await?;
    let secret_name = format!("{PREFIX}{name}");
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": secret_name}, "stringData": settings});
    let (method, target) = if is_new { (Method::POST, "") } else { (Method::PUT, secret_name.as_str()) };
    rest::document(&rest.send(method, &path("secrets", target), JSON, secret.to_string().into()).await?)?;
    println!("{} the receiver {name}. It has accepted a test.", if is_new { "Added" } else { "Updated" });
    Ok(())
}

pub(super) async fn test(rest: &Rest, name: &str) -> Result<()> {
    send_test(rest, &find(rest, name).await?).await?;
    println!("The receiver {name} has accepted a test.");
    Ok(())
}

pub(super) async fn remove(rest: &Rest, name: &str) -> Result<()> {
    find(rest, name).await?;
    let path = path("secrets", &format!("{PREFIX}{name}"));
    rest::document(&rest.send(Method::DELETE, &path, JSON, Default::default()).await?)?;
    println!("Removed the receiver {name}.");
    Ok(())
}

pub(super) async fn list(rest: &Rest) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (name, settings) in stored(rest).await? {
        let config_map: Value = rest.get(&path("configmaps", &format!("{PREFIX}{name}"))).await?.unwrap_or_default();
        let progress = ConfigMap::of(&config_map).data().get(PROGRESS).unwrap_or_default();
        let error = serde_json::from_str::<Progress>(progress).unwrap_or_default().error;
        rows.push(match Receiver::parse(&settings) {
            Ok(one) => Row { name, format: one.format.name(), host: one.url.host().unwrap_or_default().into(), error },
            Err(error) => Row { name, format: "", host: String::new(), error },
        });
    }
    Ok(rows)
}

pub(super) fn print(rows: &[Row]) {
    if rows.is_empty() {
        return println!("No receiver gets messages. Add one with `balsa notify add URL`.");
    }
    let cells = |row: &Row| [&row.name, row.format, &row.host, &row.error].map(printable).to_vec();
    let header = ["NAME", "FORMAT", "HOST", "LAST ERROR"].map(String::from).to_vec();
    print_table(&Vec::from_iter([header].into_iter().chain(rows.iter().map(cells))));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_url_does_not_replace_the_first() {
        let at = |url: &str| Settings::from([(keys::URL.into(), url.into())]);
        let stored = BTreeMap::from([("slack".into(), at("a")), ("team".into(), at("b"))]);
        assert_eq!(
            ["a", "b", "c"].map(|url| choose_name(&stored, &at(url), Format::Slack)),
            ["slack", "team", "slack-2"]
        );
    }
}
