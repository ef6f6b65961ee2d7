//! The cluster's monitoring settings, which are stored in the ConfigMap `kube-system/balsa-monitoring`.

use crate::strategy::Objects;
use crate::views::ConfigMap;
use crate::{FieldErrors, Key, Value, ValueExt, json, registry};

pub const NAME: &str = "balsa-monitoring";
pub const PROMETHEUS_URL: &str = "prometheusURL";
const UNRESTRICTED: &str = "unrestrictedQueryNamespaces";
const TRACES_URL: &str = "tracesURL";
const TRACE_PERCENT: &str = "traceSamplePercent";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub prometheus_url: Option<String>,
    /// The namespaces whose autoscalers can read the series of all namespaces.
    pub unrestricted: Vec<String>,
    /// The full URL of an OTLP/HTTP endpoint.
    pub traces_url: Option<String>,
    pub trace_percent: f64,
}

fn has_valid_port(url: &http::Uri) -> bool {
    url.authority().is_some_and(|authority| authority.as_str() == authority.host() || authority.port().is_some())
}

impl Settings {
    fn parse(data: &Value, errors: &mut FieldErrors) -> Settings {
        let mut settings = Settings { trace_percent: 1.0, ..Settings::default() };
        for (key, value) in data.as_object().into_iter().flatten() {
            let (path, text) = (format!("data[{key}]"), value.as_str().unwrap_or("").trim());
            let is_url = ["http://", "https://"]
                .iter()
                .any(|scheme| text.strip_prefix(scheme).is_some_and(|rest| !rest.is_empty()))
                && text.parse::<http::Uri>().is_ok_and(|url| has_valid_port(&url))
                && !text.contains([' ', '@', '?', '#']);
            match key.as_str() {
                PROMETHEUS_URL | TRACES_URL if !is_url => {
                    errors.invalid(path, value, "must be an http or https URL without credentials or a query")
                }
                PROMETHEUS_URL => settings.prometheus_url = Some(text.trim_end_matches('/').into()),
                UNRESTRICTED => settings.unrestricted = text.split(',').map(|name| name.trim().into()).collect(),
                TRACES_URL => settings.traces_url = Some(text.into()),
                TRACE_PERCENT => match text.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)) {
                    Some(percent) => settings.trace_percent = percent,
                    None => errors.invalid(path, value, "must be a number from 0 to 100"),
                },
                _ => errors.unsupported(path, &json!(key), &[PROMETHEUS_URL, TRACE_PERCENT, TRACES_URL, UNRESTRICTED]),
            }
        }
        settings
    }

    pub fn of(objects: &dyn Objects) -> Settings {
        let stored = objects
            .get(&Key::new(registry::CONFIG_MAP, "kube-system", NAME))
            .map(|record| record.value())
            .unwrap_or_default();
        Settings::parse(&ConfigMap::of(&stored).data().tree(), &mut FieldErrors::default())
    }
}

pub(crate) fn validate(config_map: &Value, errors: &mut FieldErrors) {
    if (config_map.text("metadata.namespace"), config_map.text("metadata.name")) == ("kube-system", NAME) {
        Settings::parse(config_map.at("data"), errors);
    }
}
