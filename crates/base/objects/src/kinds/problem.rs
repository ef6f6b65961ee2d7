//! The registry entries and the schema of `problem::Problem`.

use crate::problem::{GROUP, Problem};
use crate::registry::{self, BASE, Kind, TEXT, column, wide};
use crate::strategy::Tier;
use crate::{Timestamp, Value, json, schema, time};
use serde::Deserialize;

const OPEN_SCHEMA: &str = "dev.balsa.v1.Problem";
const PAST_SCHEMA: &str = "dev.balsa.v1.PastProblem";

pub const OPEN: Kind = Kind {
    id: registry::PROBLEM,
    group: GROUP,
    kind: "Problem",
    plural: "problems",
    singular: "problem",
    schema: OPEN_SCHEMA,
    define: |generator| define(generator, OPEN_SCHEMA, "Something that is wrong now, with its root cause."),
    selectable: &["severity", "reason"],
    columns: &[column("Severity", TEXT), column("Since", TEXT), column("Summary", TEXT), wide("Cause"), wide("Remedy")],
    row,
    read_only: Some("the leader opens and closes problems; to stop the messages of one, run `balsa notify silence`"),
    since: 7,
    tier: Tier::Observed,
    ..BASE
};

pub const PAST: Kind = Kind {
    id: registry::PAST_PROBLEM,
    kind: "PastProblem",
    plural: "pastproblems",
    singular: "pastproblem",
    schema: PAST_SCHEMA,
    define: |generator| define(generator, PAST_SCHEMA, "A problem that has ended within the last seven days."),
    read_only: Some("the leader records past problems, and deletes them after seven days"),
    ..OPEN
};

fn row(object: &Value, now: Timestamp) -> Vec<Value> {
    let problem = Problem::deserialize(object).unwrap_or_default();
    let since = time::human(now.since_ms(problem.since.0));
    [problem.severity.as_str(), &since, &problem.summary, &problem.cause, &problem.remedy].map(Value::from).into()
}

fn define(generator: &mut schemars::SchemaGenerator, name: &str, description: &str) {
    let text = |description: &str| json!({"type": "string", "description": description});
    let time = |description: &str| json!({"type": "string", "format": "date-time", "description": description});
    let count = |description: &str| json!({"type": "integer", "format": "int64", "description": description});
    let record =
        |description: &str, fields| json!({"type": "object", "description": description, "properties": fields});
    let list = |description: &str, items| json!({"type": "array", "description": description, "items": items});
    let object_name = |description: &str| {
        let kind = text("The kind of an object, or Master or Cluster.");
        record(description, json!({"kind": kind, "namespace": text("Its namespace."), "name": text("Its name.")}))
    };
    let affected = json!({"object": object_name("The affected object."), "reason": text("Its symptom.")});
    let event = json!({
        "time": time("When it last occurred."),
        "object": object_name("What it was about."),
        "reason": text("Its reason."),
        "message": text("Its message."),
    });
    let metadata = format!("#/components/schemas/{}", schema::OBJECT_META);
    let fields = json!({
        "apiVersion": text("The version of this schema."),
        "kind": text("The kind of this object."),
        "metadata": {"allOf": [{"$ref": metadata}], "description": "Standard object's metadata."},
        "severity": text("Notice, Warning or Critical."),
        "reason": text("The kind of problem, as one word such as NodeDown."),
        "object": object_name("What is broken."),
        "summary": text("One line that describes the problem."),
        "cause": text("The root cause."),
        "remedy": text("What helps, with its command."),
        "since": time("When it started."),
        "ended": time("When it ended. Only a PastProblem has this."),
        "silencedUntil": time("No message announces the problem before this time."),
        "affected": list("The first 50 objects that suffer from it.", record("An affected object.", affected)),
        "affectedCount": count("The number of all affected objects."),
        "events": list("The latest warnings about the object.", record("The copy of an Event.", event)),
        "isCopy": {"type": "boolean", "description": "This is a namespace's part of a problem in kube-system."},
        "announcement": count("Rises whenever a message is due. It is 0 if none has been."),
    });
    generator.definitions_mut().insert(name.into(), record(description, fields));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::{Affected, KeptEvent, Time};

    #[test]
    fn the_schema_has_every_field() {
        let problem = Problem {
            ended: Some(Time::default()),
            silenced_until: Some(Time::default()),
            affected: vec![Affected::default()],
            events: vec![KeptEvent::default()],
            is_copy: true,
            ..Problem::default()
        };
        assert_eq!(schema::schemas().check(PAST_SCHEMA, &problem.to_object()), schema::Findings::default());
    }
}
