//! The settings of a receiver. No error contains its URL, which is a secret.

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Uri;
use objects::Record;
use objects::views::Secret;
use std::collections::BTreeMap;

/// The keys of a receiver's Secret.
pub mod keys {
    pub const URL: &str = "url";
    pub const FORMAT: &str = "format";
    /// Starts each message, so that several clusters can share a receiver.
    pub const TITLE: &str = "title";
    /// The CAs of the server, as PEM, in place of those of the system.
    pub const CA: &str = "ca.crt";
}

const TITLE_CHARS_MAX: usize = 60;
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Webhook,
    Slack,
    Ntfy,
    Alertmanager,
    /// No messages, but a regular request while the cluster has a leader.
    Heartbeat,
}

/// It has no `Debug`, because it holds credentials.
#[derive(Clone, PartialEq)]
pub struct Receiver {
    /// Without a user and a password.
    pub url: Uri,
    pub format: Format,
    pub title: String,
    pub ca: String,
    /// The value of that header.
    pub(super) authorization: Option<String>,
}

impl Format {
    pub const ALL: [Format; 5] =
        [Format::Webhook, Format::Slack, Format::Ntfy, Format::Alertmanager, Format::Heartbeat];

    pub fn name(self) -> &'static str {
        match self {
            Format::Webhook => "webhook",
            Format::Slack => "slack",
            Format::Ntfy => "ntfy",
            Format::Alertmanager => "alertmanager",
            Format::Heartbeat => "heartbeat",
        }
    }

    fn implied_by(url: &Uri) -> Format {
        match url.host().unwrap_or_default() {
            "hooks.slack.com" => Format::Slack,
            host if host.starts_with("ntfy.") => Format::Ntfy,
            _ if url.path().ends_with(ALERTMANAGER_PATH) => Format::Alertmanager,
            _ => Format::Webhook,
        }
    }

    /// How often a request is due although nothing has changed. Alertmanager resolves an alert that is not repeated.
    pub fn repeat_ms(self) -> Option<i64> {
        match self {
            Format::Alertmanager => Some(60_000),
            Format::Heartbeat => Some(30_000),
            Format::Webhook | Format::Slack | Format::Ntfy => None,
        }
    }
}

/// The URL without `USER:PASSWORD@`, and those as the value of an `Authorization` header.
fn split_login(text: &str) -> Option<(Uri, Option<String>)> {
    let url: Uri = text.trim().parse().ok()?;
    let scheme = url.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))?;
    let Some((login, server)) = url.authority()?.as_str().rsplit_once('@') else { return Some((url, None)) };
    let login = Vec::from_iter(percent_encoding::percent_decode_str(login));
    let bare = format!("{scheme}://{server}{}", url.path_and_query()?).parse().ok()?;
    Some((bare, Some(format!("Basic {}", BASE64_STANDARD.encode(login)))))
}

impl Receiver {
    pub fn parse(settings: &BTreeMap<String, String>) -> Result<Receiver, String> {
        let get = |key: &str| settings.get(key).map_or("", |value| value.trim());
        let (mut url, authorization) = split_login(get(keys::URL)).ok_or("url: must be an http or https URL")?;
        let format = match get(keys::FORMAT) {
            "" => Some(Format::implied_by(&url)),
            name => Format::ALL.into_iter().find(|format| format.name() == name),
        };
        let format =
            format.ok_or_else(|| format!("format: must be one of {}", Format::ALL.map(Format::name).join(", ")))?;
        if format == Format::Alertmanager && !url.path().ends_with(ALERTMANAGER_PATH) {
            let base = url.to_string();
            let complete = format!("{}{ALERTMANAGER_PATH}", base.trim_end_matches('/')).parse();
            url = complete.ok().filter(|url: &Uri| url.query().is_none()).ok_or("url: must have no query")?;
        }
        if format == Format::Ntfy && url.path() == "/" {
            return Err("url: must end with the topic, as in https://ntfy.sh/TOPIC".into());
        }
        let title = match get(keys::TITLE) {
            "" => "Balsa",
            title if title.chars().count() <= TITLE_CHARS_MAX && !title.contains(char::is_control) => title,
            _ => return Err(format!("title: must be one line of at most {TITLE_CHARS_MAX} characters")),
        };
        Ok(Receiver { url, format, title: title.into(), ca: get(keys::CA).into(), authorization })
    }

    /// The decoded keys of a Secret.
    pub fn settings_of(secret: Secret) -> BTreeMap<String, String> {
        let decode = |text: &str| String::from_utf8(BASE64_STANDARD.decode(text).ok()?).ok();
        secret.data().iter().filter_map(|(key, value)| Some((key.into(), decode(value)?))).collect()
    }

    pub fn of(secret: &Record) -> Result<Receiver, String> {
        Receiver::parse(&Receiver::settings_of(secret.view()))
    }
}
