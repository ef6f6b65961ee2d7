//! The certificates of an Ingress or a Gateway.

use super::Context;
use crate::events;
use crate::finding::{Finding, HOUR_MS, MINUTE_MS, topic};
use objects::problem::{ObjectName, Severity};
use objects::views::Object;
use objects::{Key, Record};

/// Renewals start with a third of the lifetime left, so a certificate is reported at a quarter, and at most this early.
const NOTICE_MAX_MS: i64 = 30 * 24 * HOUR_MS;
/// An order that has not failed has this long.
const ORDER_MAX_MS: i64 = 10 * MINUTE_MS;

/// Why the last order has failed, unless another has succeeded since.
fn failed_order<'a>(record: &Record, context: &Context<'a>) -> Option<&'a str> {
    let reasons = ["CertificateFailed", "CertificateNotOrdered", "CertificateIssued"];
    events::last_with(&reasons, record, context.view).filter(events::is_warning).map(|event| event.message())
}

fn of_secret(key: &Key, record: &Record, object: &ObjectName, context: &Context) -> Option<Finding> {
    let annotations = record.view::<Object>().metadata().annotations();
    let is_ordered =
        annotations.keys().any(|key| key == edge_config::acme::ANNOTATION || key.starts_with("cert-manager.io/"));
    let about = |reason, predicate| {
        let topic = format!("{}-{}", object.kind.to_lowercase(), topic::CERTIFICATE);
        let remedy = if is_ordered {
            "Check that its hosts resolve to the cluster, and that port 80 is open.".into()
        } else {
            format!("Store a current certificate with `kubectl create secret tls {} -n {}`.", key.name, key.namespace)
        };
        Finding::new(&topic, object.clone(), reason, predicate).remedy(remedy)
    };
    let secret = context.view.get(key);
    if secret.is_none() && is_ordered {
        let finding = about("CertificateNotIssued", "has no certificate");
        return Some(match failed_order(record, context) {
            Some(why) => finding.cause(why),
            None => finding.cause(format!("the Secret {:?} was not issued", key.name)).after_ms(ORDER_MAX_MS),
        });
    }
    if let Some(why) = controllers::ingress::secret_problem(secret) {
        return Some(
            about("CertificateMissing", "has no usable certificate").cause(format!("Secret {:?} {why}", key.name)),
        );
    }
    let validity = crate::certificates::validity(secret?)?;
    let left_ms = validity.end.since_ms(context.now);
    if left_ms > NOTICE_MAX_MS.min(validity.end.since_ms(validity.start) / 4) {
        return None;
    }
    let renewal =
        failed_order(record, context).map(|why| format!("; its renewal has failed: {why}")).unwrap_or_default();
    let cause =
        |verb| format!("the certificate in the Secret {:?} {verb} at {}{renewal}", key.name, validity.end.rfc3339());
    Some(match left_ms {
        ..=0 => about("CertificateExpired", "has an expired certificate")
            .cause(cause("expired"))
            .severity(Severity::Critical),
        _ => about("CertificateExpiring", "has a certificate that expires soon").cause(cause("expires")),
    })
}

/// The worst of its certificates.
pub(super) fn examine(record: &Record, object: ObjectName, context: &Context) -> Option<Finding> {
    let secrets = crate::certificates::secrets_of(record);
    let findings = secrets.iter().filter_map(|key| of_secret(key, record, &object, context));
    let mut worst = findings.min_by_key(|finding| (std::cmp::Reverse(finding.severity), finding.hold_ms))?;
    worst.evidence.extend((!record.key.kind.is_custom()).then(|| record.key.clone()));
    Some(worst)
}
