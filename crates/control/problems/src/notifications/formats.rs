//! A message as the HTTP request that its receiver expects. Tenants choose parts of the text, which stays plain text.
//!
//! Rules: docs.slack.dev/messaging/formatting-message-text, docs.ntfy.sh/publish, and
//! prometheus.io/docs/alerting/latest/alerts_api.

use super::{Format, Message, Receiver};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::{Method, Request, header};
use objects::problem::{Problem, Severity};
use objects::{Timestamp, Value, json, time};
use std::cmp::Reverse;
use std::sync::Arc;
use stdx::fair::FairQueue;

/// ntfy turns a message of over 4,096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 3_800;
/// With more problems, each has one line.
const DETAILED_MAX: usize = 3;
const LISTED_MAX: usize = 200;
/// A problem has at most about 10 KB, and many servers accept only 100 KB.
const BRIEFLY_LISTED_MAX: usize = 3;
const ALERTS_MAX: usize = 1_000;
/// An alert ends by itself after four missed repetitions.
const ALERT_LIFETIME_MS: i64 = 4 * 60_000;
const TEST: &str = "This is a test. Balsa will report problems here.";

/// The worst first, and namespaces in turn, so that one cannot push another out of a message.
fn in_turn(problems: &[Arc<Problem>]) -> impl Iterator<Item = &Problem> {
    let mut sorted = Vec::from_iter(problems);
    sorted.sort_by_key(|problem| Reverse(problem.severity));
    let mut queue = FairQueue::default();
    sorted.into_iter().for_each(|problem| queue.push(&problem.metadata.namespace, problem.as_ref()));
    std::iter::from_fn(move || queue.pop())
}

fn headline(problem: &Problem) -> String {
    match problem.ended {
        Some(ended) => {
            format!("Resolved after {}: {}", time::human(ended.0.since_ms(problem.since.0)), problem.summary)
        }
        None => format!("{}: {}", problem.severity.as_str(), problem.summary),
    }
}

fn title(receiver: &Receiver, message: &Message) -> String {
    let first = in_turn(&message.opened).chain(in_turn(&message.ended)).next();
    let more = match message.problems().count() {
        0 | 1 => String::new(),
        n => format!(" (and {} more)", n - 1),
    };
    format!("[{}] {}{more}", receiver.title, first.map_or("Test".into(), headline))
}

fn details(problem: &Problem) -> String {
    let affects = problem.affected_text(5);
    let fields = [("Cause", &problem.cause), ("Affects", &affects), ("Remedy", &problem.remedy)];
    let shown =
        fields.into_iter().take(if problem.ended.is_some() { 1 } else { 3 }).filter(|(_, text)| !text.is_empty());
    let lines = String::from_iter(shown.map(|(label, text)| format!("{label}: {text}\n")));
    format!("{lines}Since: {}\nProblem: {}", problem.since.0.rfc3339(), problem.id())
}

/// What follows the title.
fn text(message: &Message) -> String {
    let all = Vec::from_iter(in_turn(&message.opened).chain(in_turn(&message.ended)));
    let entry = |problem: &Problem| match all.len() {
        1 => details(problem),
        ..=DETAILED_MAX => format!("{}\n{}\n", headline(problem), details(problem)),
        _ => format!("{}: {}", headline(problem), crate::one_line(&problem.cause, 80)),
    };
    let mut entries = Vec::new();
    let mut n_bytes = 0;
    for entry in all.iter().map(|problem| entry(problem)) {
        n_bytes += entry.len() + 1;
        if n_bytes > TEXT_BYTES_MAX {
            entries.push(format!("{} more; run `balsa problems --since 1h`.", all.len() - entries.len()));
            break;
        }
        entries.push(entry);
    }
    if message.is_test { TEST.into() } else { entries.join("\n") }
}

fn webhook(receiver: &Receiver, message: &Message) -> Value {
    let n_max = if message.is_brief { BRIEFLY_LISTED_MAX } else { LISTED_MAX };
    let list = |problems| Value::from_iter(in_turn(problems).take(n_max).map(Problem::to_object));
    json!({
        "cluster": receiver.title,
        "title": title(receiver, message),
        "text": text(message),
        "test": message.is_test,
        "opened": list(&message.opened),
        "openedCount": message.opened.len(),
        "ended": list(&message.ended),
        "endedCount": message.ended.len(),
    })
}

/// Slack reads `<...>` as a link or a mention even without `mrkdwn`. Compatible servers also read `@NAME`.
fn slack(receiver: &Receiver, message: &Message) -> Value {
    let plain = format!("{}\n{}", title(receiver, message), text(message));
    let escaped = plain.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}");
    json!({"text": escaped, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false})
}

fn alerts(receiver: &Receiver, message: &Message, now: Timestamp) -> Value {
    if message.is_test {
        let labels = json!({"alertname": "BalsaTest", "cluster": receiver.title, "severity": "info"});
        return json!([{"labels": labels, "annotations": {"summary": TEST}, "endsAt": now.plus_secs(60).rfc3339()}]);
    }
    let alert = |problem: &Problem| {
        let labels = json!({
            "alertname": format!("Balsa{}", problem.reason),
            "cluster": receiver.title,
            "namespace": problem.metadata.namespace,
            "problem": problem.open_name(),
            "severity": problem.severity.as_str().to_lowercase(),
        });
        let annotations = json!({
            "summary": problem.summary,
            "description": problem.cause,
            "affects": problem.affected_text(5),
            "remedy": problem.remedy,
        });
        let end = problem.ended.map_or(now.plus_ms(ALERT_LIFETIME_MS), |ended| ended.0).max(problem.since.0);
        json!({"labels": labels, "annotations": annotations, "startsAt": problem.since, "endsAt": end.rfc3339()})
    };
    // The end of an earlier occurrence must not follow the start of the current one.
    in_turn(&message.ended).take(ALERTS_MAX).chain(in_turn(&message.opened).take(ALERTS_MAX)).map(alert).collect()
}

/// A header is ASCII, and ntfy decodes other text by RFC 2047.
fn encoded_word(text: &str) -> String {
    if text.is_ascii() && !text.contains("=?") {
        return text.into();
    }
    format!("=?UTF-8?B?{}?=", BASE64_STANDARD.encode(text))
}

pub fn request(receiver: &Receiver, message: &Message, now: Timestamp) -> http::Result<Request<Vec<u8>>> {
    let mut head = Request::post(&receiver.url).header(header::USER_AGENT, "balsa");
    if let Some(authorization) = &receiver.authorization {
        head = head.header(header::AUTHORIZATION, authorization);
    }
    let body = match receiver.format {
        Format::Webhook => webhook(receiver, message),
        Format::Slack => slack(receiver, message),
        Format::Alertmanager => alerts(receiver, message, now),
        Format::Heartbeat => return head.method(Method::GET).body(Vec::new()),
        Format::Ntfy => {
            let [priority, tag] = match message.opened.iter().map(|problem| problem.severity).max() {
                Some(Severity::Critical) => ["urgent", "rotating_light"],
                Some(_) => ["high", "warning"],
                None => ["default", "white_check_mark"],
            };
            head = head.header("x-title", encoded_word(&title(receiver, message)));
            head = head.header("x-priority", priority).header("x-tags", tag);
            return head.header(header::CONTENT_TYPE, "text/plain; charset=utf-8").body(text(message).into());
        }
    };
    head.header(header::CONTENT_TYPE, "application/json").body(body.to_string().into())
}
