//! Reads the cluster's list of problems, and puts it into words.

use crate::text::printable;
use client::{Access, Client, Patience};
use objects::problem::{ObjectName, Problem, Severity};
use objects::time::human;
use objects::{Timestamp, Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::{ProblemsRequest, ProblemsResponse};
use std::time::Duration;

/// A master without a leader first waits for an election.
const RESPONSE_MAX: Duration = Duration::from_secs(10);
const AFFECTED_SHOWN: usize = 5;

#[derive(Clone, Debug, Default)]
pub struct List {
    /// The worst first.
    pub problems: Vec<Problem>,
    /// Why the list may be incomplete or out of date. Empty if it is current.
    pub doubt: String,
}

async fn ask(access: Access, request: &ProblemsRequest) -> Result<ProblemsResponse, client::Error> {
    let login = crate::kubeconfig::login(&access);
    let client = Client::with_patience(access, Patience { answer: RESPONSE_MAX, ..Patience::once() }).with_login(login);
    let attempt = async |channel| {
        ObserveClient::new(channel).max_decoding_message_size(usize::MAX).problems(request.clone()).await
    };
    client.call(attempt).await
}

impl List {
    /// An empty namespace stands for all. A master that is cut off has doubts, so the other servers are then asked too.
    pub async fn fetch(access: &Access, namespace: &str, since: Option<Timestamp>) -> anyhow::Result<List> {
        let request = ProblemsRequest { namespace: namespace.into(), since_ms: since.map(|since| since.0) };
        let mut response = ask(access.clone(), &request).await?;
        if !response.doubt.is_empty() {
            let others = access.servers.iter().skip(1).map(|server| ask(access.at(&server.address), &request));
            let mut others = futures::future::join_all(others).await.into_iter().flatten();
            response = others.find(|other| other.doubt.is_empty()).unwrap_or(response);
        }
        let problems = response.problems.iter().map(|bytes| serde_json::from_slice(bytes));
        Ok(List { problems: problems.collect::<Result<_, _>>()?, doubt: response.doubt })
    }

    /// A failure becomes the doubt of an empty list.
    pub async fn fetch_or_doubt(access: &Access, namespace: &str) -> List {
        let unknown = |error| List { problems: Vec::new(), doubt: format!("the problems cannot be read: {error:#}") };
        List::fetch(access, namespace, None).await.unwrap_or_else(unknown)
    }

    /// The open problems that are worse than a notice.
    pub fn alarms(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(|one| one.ended.is_none() && one.severity > Severity::Notice)
    }

    /// The worst open problem that harms the object.
    pub fn about(&self, object: &ObjectName) -> Option<&Problem> {
        self.alarms().find(|one| one.concerns(object))
    }

    pub fn to_json(&self) -> Value {
        let problems = Value::from_iter(self.problems.iter().map(Problem::to_object));
        json!({"problems": problems, "doubt": (!self.doubt.is_empty()).then_some(&self.doubt)})
    }

    /// Up to `n_max` problems, with a blank line between two.
    pub fn to_text(&self, n_max: usize, now: Timestamp) -> String {
        let mut parts = Vec::new();
        if !self.doubt.is_empty() {
            parts.push(format!("THIS LIST IS NOT CURRENT: {}", printable(&self.doubt)));
        } else if self.problems.iter().all(|one| one.ended.is_some()) {
            parts.push("No problems found.".into());
        }
        parts.extend(self.problems.iter().take(n_max).map(|one| paragraph(one, now)));
        if self.problems.len() > n_max {
            parts.push(format!("`balsa problems` lists {} more.", self.problems.len() - n_max));
        }
        parts.join("\n\n")
    }
}

/// The summary and the cause, as one line.
pub fn sentence(problem: &Problem) -> String {
    match problem.cause.as_str() {
        "" => problem.summary.clone(),
        cause => format!("{}: {cause}", problem.summary),
    }
}

fn paragraph(problem: &Problem, now: Timestamp) -> String {
    let start = problem.since.0;
    let (state, time) = match problem.ended {
        Some(end) => ("ENDED".into(), format!("{}, for {}", start.rfc3339(), human(end.0.since_ms(start)))),
        None => {
            let age = human(now.since_ms(start));
            (problem.severity.as_str().to_uppercase(), format!("{} ({age} ago)", start.rfc3339()))
        }
    };
    let mut fields = vec![("Cause", problem.cause.clone()), ("Affects", problem.affected_text(AFFECTED_SHOWN))];
    fields.push(("Since", time));
    if problem.ended.is_some() {
        let events = problem.events.iter();
        fields.extend(events.map(|one| ("Event", format!("{} {}: {}", one.time.0.rfc3339(), one.object, one.message))));
    } else {
        fields.push(("Remedy", problem.remedy.clone()));
        fields.extend(problem.silenced_until.map(|until| ("Silent", format!("until {}", until.0.rfc3339()))));
    }
    fields.push(("Name", problem.id()));
    fields.retain(|(_, text)| !text.is_empty());
    let lines = fields.iter().map(|(label, text)| format!("\n  {:<9}{}", format!("{label}:"), printable(text)));
    format!("{state}: {}{}", printable(&problem.summary), String::from_iter(lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(problems: Value, doubt: &str) -> List {
        List { problems: serde_json::from_value(problems).unwrap(), doubt: doubt.into() }
    }

    #[test]
    fn an_empty_list_is_health_only_without_a_doubt() {
        assert_eq!(list(json!([]), "").to_text(9, Timestamp(0)), "No problems found.");
        assert_eq!(list(json!([]), "no leader").to_text(9, Timestamp(0)), "THIS LIST IS NOT CURRENT: no leader");
    }

    #[test]
    fn a_problem_is_a_paragraph_that_cannot_control_the_terminal() {
        let down = json!({
            "metadata": {"namespace": "kube-system", "name": "node.a"},
            "severity": "Critical",
            "summary": "Node a is down",
            "cause": "it is\u{1b}[2J gone",
            "remedy": "Start it.",
            "affected": [{"object": {"namespace": "shop", "kind": "Deployment", "name": "db"}}],
            "affectedCount": 3,
        });
        let list = list(json!([down, {"severity": "Notice"}]), "");
        let expected = "CRITICAL: Node a is down\n  Cause:   it is [2J gone\n  Affects: Deployment shop/db, and 2 more\n  \
            Since:   1970-01-01T00:00:00Z (90s ago)\n  Remedy:  Start it.\n  Name:    kube-system/node.a\n\n\
            `balsa problems` lists 1 more.";
        assert_eq!(list.to_text(1, Timestamp(90_000)), expected);
        assert_eq!(list.alarms().count(), 1);
        assert!(list.about(&ObjectName::new("Deployment", "shop", "db")).is_some());
    }
}
