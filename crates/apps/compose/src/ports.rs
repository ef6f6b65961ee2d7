//! The `ports` and `expose` keys of a Compose service. Pure.

use super::fields::{Fields, scalar};
use anyhow::{Context, Result, ensure};
use objects::Value;

/// The most ports in one range.
const RANGE_MAX: u16 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub(crate) target: u16,
    pub(crate) protocol: String,
    /// `None` if the port is not published on all addresses.
    pub(crate) published: Option<u16>,
}

fn range(text: &str) -> Result<std::ops::RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let parsed =
        first.parse::<u16>().ok().zip(last.parse::<u16>().ok()).filter(|(first, last)| (1..=*last).contains(first));
    let (first, last) = parsed.with_context(|| format!("ports: {text:?} is not a port or a range"))?;
    ensure!(last - first < RANGE_MAX, "ports: {text} has more than {RANGE_MAX} ports");
    Ok(first..=last)
}

/// One entry, as `[[HOST_IP:]PUBLISHED:]TARGET[/PROTOCOL]` or as a mapping.
pub(crate) fn parse(entry: Value, notes: &mut Vec<String>) -> Result<Vec<Port>> {
    let [target, published, host_ip, protocol] = if let Some(text) = scalar(&entry) {
        let (mapping, protocol) = text.split_once('/').unwrap_or((&text, ""));
        let mut parts = mapping.rsplitn(3, ':');
        [parts.next(), parts.next(), parts.next(), Some(protocol)].map(|part| part.unwrap_or("").to_string())
    } else {
        let mut fields = Fields::of("ports.", entry);
        let parts = ["target", "published", "host_ip", "protocol"].map(|key| fields.text(key).unwrap_or_default());
        if fields.text("mode").is_some_and(|mode| mode != "ingress") {
            notes.push("ports.mode has no effect; every node publishes the port".into());
        }
        notes.extend(fields.unsupported());
        parts
    };
    let is_public = ["", "0.0.0.0", "::"].contains(&host_ip.trim_matches(['[', ']']));
    if !is_public {
        notes.push(format!("port {target} is bound to {host_ip}, so it is not published; use `kubectl port-forward`"));
    } else if ["", "0"].contains(&published.as_str()) {
        notes.push(format!("port {target} has no fixed host port, so it is not published; specify one"));
    }
    let mut outside =
        if is_public && !["", "0"].contains(&published.as_str()) { Some(range(&published)?) } else { None };
    let protocol = if protocol.is_empty() { "TCP".into() } else { protocol.to_uppercase() };
    let port =
        |target| Port { target, protocol: protocol.clone(), published: outside.as_mut().and_then(Iterator::next) };
    Ok(range(&target)?.map(port).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn short_and_long_entries_are_read() {
        let show = |entry: Value| {
            let ports = parse(entry, &mut Vec::new()).unwrap();
            ports
                .iter()
                .map(|port| format!("{}:{}/{} ", port.published.unwrap_or(0), port.target, port.protocol))
                .collect::<String>()
        };
        assert_eq!(show(json!(80)), "0:80/TCP ");
        assert_eq!(show(json!("[::]:90-91:80-81/udp")), "90:80/UDP 91:81/UDP ");
        assert_eq!(show(json!("127.0.0.1:5432:5432")), "0:5432/TCP ");
        assert_eq!(show(json!({"target": 80, "published": "8080"})), "8080:80/TCP ");
        assert!(["http", "1-65535", "9-1"].iter().all(|bad| parse(json!(bad), &mut Vec::new()).is_err()));
    }
}
