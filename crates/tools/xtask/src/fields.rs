//! `cargo xtask api-fields CHECKOUTS`: regenerates `crates/base/objects/src/fields.txt`.
//!
//! The directory holds checkouts of `api`, `apimachinery`, `apiextensions-apiserver` and `kube-aggregator` from
//! github.com/kubernetes, at the served release. Field numbers, types and list markers are read from `generated.proto`,
//! and JSON names from `types.go`.
//! `objects::fields` describes the output format.

use crate::root;
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;

const OUTPUT: &str = "crates/base/objects/src/fields.txt";
/// The API groups whose v1 types the table holds.
const GROUPS: [&str; 19] = [
    "admissionregistration",
    "certificates",
    "flowcontrol",
    "node",
    "resource",
    "apps",
    "authentication",
    "authorization",
    "autoscaling",
    "batch",
    "coordination",
    "core",
    "discovery",
    "events",
    "networking",
    "policy",
    "rbac",
    "scheduling",
    "storage",
];

/// The other packages, with the prefix of their types in the table.
const OTHERS: [(&str, &str); 4] = [
    ("autoscaling2", "api/autoscaling/v2"),
    ("meta", "apimachinery/pkg/apis/meta/v1"),
    ("apiextensions", "apiextensions-apiserver/pkg/apis/apiextensions/v1"),
    ("apiregistration", "kube-aggregator/pkg/apis/apiregistration/v1"),
];

pub(crate) fn run(checkouts: &str) -> Result<()> {
    let groups = GROUPS.iter().map(|group| (*group, Path::new(checkouts).join("api").join(group).join("v1")));
    let mut lines = Vec::new();
    for (group, directory) in groups.chain(OTHERS.map(|(group, path)| (group, Path::new(checkouts).join(path)))) {
        let read = |name: &str| {
            let path = directory.join(name);
            std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
        };
        let go = read("types.go")? + &read("types_jsonschema.go").unwrap_or_default();
        lines.extend(table(group, &read("generated.proto")?, &go));
    }
    lines.sort();
    std::fs::write(root().join(OUTPUT), lines.join("\n") + "\n")?;
    println!("wrote {} types to {OUTPUT}", lines.len());
    Ok(())
}

/// The value of one key in a Go struct tag.
fn tag<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split_once(&format!("{key}:\""))?.1.split('"').next()
}

/// How Go's declaration of a field affects its JSON.
#[derive(Clone, Copy)]
struct Declaration<'a> {
    /// `^` for an embedded struct.
    json_name: &'a str,
    is_pointer: bool,
    omits_empty: bool,
    omits_zero: bool,
}

impl Declaration<'_> {
    /// The fact about an unset field. `omitempty` has no effect on a struct.
    fn when_unset(self, is_struct: bool) -> &'static str {
        match (self.is_pointer, self.omits_empty) {
            _ if self.json_name == "^" || self.omits_zero => "",
            (true, true) => "",
            (true, false) => ":null",
            (false, true) if !is_struct => ":omit",
            (false, _) => ":always",
        }
    }
}

/// By struct and lower-case Go field name.
fn declarations(go: &str) -> BTreeMap<(&str, String), Declaration<'_>> {
    let (mut names, mut current) = (BTreeMap::new(), "");
    for line in go.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        if let Some(rest) = line.strip_prefix("type ") {
            current = rest.split(' ').next().unwrap_or_default();
        } else if let Some(json) = tag(line, "json") {
            let first = line.split_whitespace().next().unwrap_or_default();
            let mut field = first.rsplit('.').next().unwrap_or(first).to_lowercase();
            let name = json.split(',').next().filter(|name| !name.is_empty()).unwrap_or("^");
            let is_pointer = line.split_whitespace().nth(1).is_some_and(|ty| ty.starts_with('*'));
            let entry = Declaration {
                json_name: name,
                is_pointer,
                omits_empty: json.contains(",omitempty"),
                omits_zero: json.contains(",omitzero"),
            };
            names.insert((current, field.clone()), entry);
            // The protobuf name is usually the Go name or the JSON name, and sometimes neither.
            if let Some(own) =
                tag(line, "protobuf").and_then(|tag| tag.split(',').find_map(|p| p.strip_prefix("name=")))
            {
                field = own.to_lowercase();
            }
            names.entry((current, field)).or_insert(entry);
            names.entry((current, name.to_lowercase())).or_insert(entry);
        }
    }
    names
}

/// The table's notation for a protobuf type; `None` for a type that has no JSON form of the same shape.
fn type_code(group: &str, ty: &str) -> Option<String> {
    let parts: Vec<&str> = ty.split('.').collect();
    let code = match *parts.last()? {
        "string" => "s",
        "bytes" => "b",
        "int32" | "int64" | "uint32" | "uint64" => "i",
        "bool" => "t",
        "double" => "d",
        "Quantity" => "Q",
        "Time" => "T",
        "MicroTime" => "M",
        "IntOrString" => "I",
        "FieldsV1" | "RawExtension" | "JSON" => "F",
        "ExtraValue" | "Verbs" | "Duration" => return None,
        name => return Some(format!("{}.{name}", parts.len().checked_sub(3).map_or(group, |at| parts[at]))),
    };
    Some(code.into())
}

fn is_atomic(markers: &[&str]) -> bool {
    markers.iter().any(|marker| ["structType=atomic", "mapType=atomic"].contains(marker))
}

/// The list facts that the comment markers of a field state.
fn facts(markers: &[&str]) -> String {
    let values = |key: &'static str| markers.iter().filter_map(move |marker| marker.strip_prefix(key));
    let mut facts: Vec<String> = Vec::new();
    facts.extend(values("listType=").map(|ty| format!("list={ty}")));
    facts.extend(values("listMapKey=").map(|key| format!("key={key}")));
    facts.extend(values("patchStrategy=").map(|strategy| format!("patch={}", strategy.replace(',', "+"))));
    facts.extend(values("patchMergeKey=").map(|key| format!("by={key}")));
    facts.extend(values("default=\"").filter_map(|rest| {
        Some(format!("default={}", rest.strip_suffix('"').filter(|text| !text.contains([' ', ':']))?))
    }));
    facts.extend(is_atomic(markers).then(|| "atomic".into()));
    facts.extend(markers.contains(&"structType=granular").then(|| "granular".into()));
    facts.iter().map(|fact| format!(":{fact}")).collect()
}

/// One line for each message of a group.
fn table(group: &str, proto: &str, go: &str) -> Vec<String> {
    let declarations = declarations(go);
    let (mut lines, mut markers, mut message) = (Vec::<String>::new(), Vec::new(), "");
    for line in proto.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("//") {
            markers.extend(comment.trim().strip_prefix('+'));
            continue;
        }
        let words: Vec<&str> = line.trim_end_matches(';').split_whitespace().collect();
        let field = match words[..] {
            ["message", name, ..] => {
                message = name;
                lines.push(format!("{group}.{name}{}", if is_atomic(&markers) { " atomic" } else { "" }));
                None
            }
            ["optional", ty, name, "=", number] => Some(("", ty, name, number)),
            ["repeated", ty, name, "=", number] => Some(("*", ty, name, number)),
            ["map<string,", ty, name, "=", number] => Some(("%", ty.trim_end_matches('>'), name, number)),
            _ => None,
        };
        if let (Some((shape, ty, name, number)), Some(last)) = (field, lines.last_mut())
            && let Some(code) = type_code(group, ty)
        {
            let declaration = declarations.get(&(message, name.to_lowercase()));
            let json = declaration.map_or(name, |declaration| declaration.json_name);
            let is_struct = shape.is_empty() && !"sbitd".contains(&code);
            let unset = declaration.map_or("", |declaration| declaration.when_unset(is_struct));
            last.push_str(&format!(" {number}:{json}:{shape}{code}{}{unset}", facts(&markers)));
        }
        markers.clear();
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_becomes_one_line() {
        let proto = "message Spec {
              // +patchMergeKey=port
              // +patchStrategy=merge,retainKeys
              // +listType=map
              // +listMapKey=port
              repeated Port ports = 1;
              map<string, .k8s.io.apimachinery.pkg.api.resource.Quantity> limits = 2;
              optional .k8s.io.api.core.v1.Common common = 3;
            }";
        let go = "type Spec struct {
              Ports []Port `json:\"ports,omitempty\" protobuf:\"bytes,1,rep,name=ports\"`
              Limits List `json:\"max\"`
              v1.Common `json:\",inline\" protobuf:\"bytes,3,opt,name=common\"`
            }";
        let line = "apps.Spec 1:ports:*apps.Port:list=map:key=port:patch=merge+retainKeys:by=port:omit 2:max:%Q:always 3:^:core.Common";
        assert_eq!(table("apps", proto, go), [line]);
    }
}
