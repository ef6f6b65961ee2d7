//! A policy that reports its variables in the message of its denial.

use objects::{Value, ValueExt, json};

/// The policy denies each request of this user.
pub(crate) const USER: &str = "probe";
const START: &str = "denied request: variables|";

/// An expression that lists two levels of a variable, as `NAME>KEY>KEY=VALUE|...`. `show` gives the text of a value.
fn listing(name: &str, show: fn(&str) -> String) -> String {
    let (outer, inner) = (format!("dyn({name})[k]"), format!("dyn({name})[k][j]"));
    let members = format!("{outer}.map(j, '{name}>' + k + '>' + j + '=' + {}).join('|')", show(&inner));
    let member =
        format!("type({outer}) == map && size({outer}) > 0 ? {members} : '{name}>' + k + '=' + {}", show(&outer));
    format!("(dyn({name}) == null ? '{name}=null' : dyn({name}).map(k, {member}).join('|'))")
}

pub(super) fn policy(rules: &Value) -> Value {
    // The webhooks report the values in objects, and a message can have only 5 KiB.
    let presence = |value: &str| format!("({value} == null ? 'null' : 'set')");
    let mut listings = Vec::from(["object", "oldObject", "namespaceObject"].map(|name| listing(name, presence)));
    listings.push(listing("request", |value| format!("'%s'.format([{value}])")));
    let message = format!("'variables|' + {}", listings.join(" + '|' + "));
    json!({"metadata": {"name": "compare"}, "spec": {
        "matchConstraints": {"resourceRules": rules},
        "matchConditions": [{"name": "probe", "expression": format!("request.userInfo.username == '{USER}'")}],
        "validations": [{"expression": "false", "messageExpression": message}],
    }})
}

/// The variables that a denial lists.
pub(crate) fn variables(status: &Value) -> Option<Value> {
    let mut variables = json!({});
    for (path, text) in status.text("message").split_once(START)?.1.split('|').filter_map(|one| one.split_once('=')) {
        let place = path.split('>').fold(&mut variables, |place, key| &mut place[key]);
        *place = if text == "null" { Value::Null } else { text.into() };
    }
    // Kubernetes does not declare these fields, so only this policy can see them.
    for path in
        ["request.uid", "request.object", "request.oldObject", "namespaceObject.apiVersion", "namespaceObject.kind"]
    {
        variables.remove_at(path);
    }
    if !variables.at("object.metadata.generateName").is_null() && variables.text("request.name").starts_with("a-") {
        variables.set("request.name", "<generated>");
    }
    Some(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_reads_back_as_a_tree() {
        let status =
            json!({"message": "a: denied request: variables|object>data>a.b=set|oldObject=null|request>name=x=y"});
        let expected = json!({"object": {"data": {"a.b": "set"}}, "oldObject": null, "request": {"name": "x=y"}});
        assert_eq!(variables(&status), Some(expected));
        assert_eq!(variables(&json!({"message": "denied request: failed expression"})), None);
    }
}
