//! Each annotation of the reference with a large value of each form, on an Ingress with many paths.

use super::pipeline::create;
use api::Request;
use objects::{Value, json, registry};
use std::fmt;

const REFERENCE: &str = include_str!("../../../../../docs/reference/ingress-annotations.md");
const PREFIX: &str = "nginx.ingress.kubernetes.io/";

#[derive(Clone, Copy, Debug)]
enum Form {
    Word,
    Path,
    Url,
    Names,
    Origins,
    Networks,
}

#[derive(Clone, Copy)]
pub(super) struct Case {
    key: &'static str,
    form: Form,
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} as {:?}", self.key, self.form)
    }
}

/// The keys are those in the first column of the reference's tables.
pub(super) fn cases() -> Vec<Case> {
    let cells = REFERENCE.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let quoted = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let keys = quoted.filter(|key| key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'));
    let keys = std::collections::BTreeSet::from_iter(keys);
    assert!(keys.len() > 50 && keys.contains("rewrite-target"), "{keys:?}");
    let forms = [Form::Word, Form::Path, Form::Url, Form::Names, Form::Origins, Form::Networks];
    keys.into_iter().flat_map(|key| forms.map(|form| Case { key, form })).collect()
}

/// An Ingress with `n` paths.
pub(super) fn ingress(n: usize, path: impl Fn(usize) -> String, annotations: &[(&str, &str)]) -> Vec<Request> {
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let paths = Value::from_iter(
        (0..n).map(|i| json!({"path": path(i), "pathType": "ImplementationSpecific", "backend": backend})),
    );
    let annotations = Value::from_iter(annotations.iter().map(|(key, value)| (format!("{PREFIX}{key}"), *value)));
    let spec = json!({"rules": [{"host": "h.example", "http": {"paths": paths}}]});
    vec![create(registry::INGRESS, json!({"metadata": {"name": "i", "annotations": annotations}, "spec": spec}))]
}

impl Case {
    fn value(self, n: usize) -> String {
        let list = |item: fn(usize) -> String| Vec::from_iter((0..4 * n).map(item)).join(",");
        match self.form {
            Form::Word => "x".repeat(400 * n),
            Form::Path => "/x".repeat(200 * n),
            Form::Url => format!("https://login.example/{}", "x".repeat(300 * n)),
            Form::Names => list(|i| format!("X-{i:090}")),
            Form::Origins => list(|i| format!("https://h{i:050}.example")),
            Form::Networks => list(|i| format!("2001:db8:{i:x}::/48")),
        }
    }

    pub(super) fn at(self, n: usize) -> Vec<Request> {
        // Some annotations are read only with another one.
        let enabling = [
            ("cors", ("enable-cors", "true")),
            ("cookie", ("affinity", "cookie")),
            ("canary", ("canary", "true")),
            ("auth", ("auth-url", "https://login.example/")),
            ("limit", ("limit-rps", "1")),
            ("proxy-ssl", ("backend-protocol", "HTTPS")),
        ];
        let mut annotations =
            Vec::from_iter(enabling.into_iter().filter(|(part, _)| self.key.contains(part)).map(|(_, pair)| pair));
        // Only a pattern of up to 4 KiB is parsed. That cost must not be subtracted from those of the longer ones.
        let value = self.value(if self.key.ends_with("-pattern") && n == 1 { 0 } else { n });
        annotations.push((self.key, &value));
        ingress(n, |i| format!("/{i}"), &annotations)
    }
}
