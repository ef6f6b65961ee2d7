//! Generates `docs/reference/configuration.md` from the configuration types and their doc comments.

use std::collections::BTreeMap;

const SOURCE: &str = concat!(include_str!("config.rs"), include_str!("api_config.rs"), include_str!("encryption.rs"));

const INTRODUCTION: &str = "# Configuration reference

A master and a worker each read one YAML file, given with `--config`. Unknown keys are rejected. Restart the process to
apply a change. [cluster-configs/](../../cluster-configs/) has examples.

A test generates this page from the types in `crates/daemons/member`.
";

struct Field {
    key: String,
    ty: &'static str,
    doc: String,
}

fn camel_case(name: &str) -> String {
    let word = |(i, word): (usize, &str)| if i == 0 { word.into() } else { word[..1].to_uppercase() + &word[1..] };
    name.split('_').enumerate().map(word).collect()
}

/// The fields of each struct.
fn structs() -> BTreeMap<&'static str, Vec<Field>> {
    let (mut structs, mut current, mut doc) = (BTreeMap::<_, Vec<Field>>::new(), "", Vec::new());
    for line in SOURCE.lines().map(str::trim).filter(|line| !line.starts_with("#[")) {
        if let Some(text) = line.strip_prefix("///") {
            doc.push(text.trim());
            continue;
        }
        if let Some(rest) = line.strip_prefix("pub struct ") {
            current = rest.trim_end_matches(" {");
        } else if let Some((name, ty)) =
            line.strip_prefix("pub ").and_then(|field| field.strip_suffix(',')?.split_once(": "))
        {
            structs.entry(current).or_default().push(Field { key: camel_case(name), ty, doc: doc.join(" ") });
        }
        doc.clear();
    }
    structs
}

fn rows(structs: &BTreeMap<&str, Vec<Field>>, name: &str, prefix: &str) -> String {
    let row = |Field { key, ty, doc }: &Field| {
        assert!(!doc.is_empty(), "{name}.{key} needs a doc comment");
        let inner = ty.rsplit('<').next().unwrap_or(ty).trim_end_matches('>');
        let is_list = ty.starts_with("Vec<");
        let shown = match inner {
            _ if is_list => "list",
            "String" | "IpAddr" | "CloudProvider" | "PublicAddress" => "string",
            "PathBuf" => "path",
            "bool" => "boolean",
            "u8" | "u16" | "u32" | "u64" | "usize" | "i64" => "integer",
            _ => "map",
        };
        let nested = rows(structs, inner, &format!("{prefix}{key}{}.", if is_list { "[]" } else { "" }));
        format!("| `{prefix}{key}` | {shown} | {doc} |\n{nested}")
    };
    structs.get(name).into_iter().flatten().map(row).collect()
}

#[test]
fn the_configuration_reference_is_current() {
    let (structs, mut page) = (structs(), INTRODUCTION.to_string());
    for (title, name) in [("Master", "MasterConfig"), ("Worker", "WorkerConfig")] {
        page +=
            &format!("\n## {title}\n\n| Key | Type | Description |\n| --- | --- | --- |\n{}", rows(&structs, name, ""));
    }
    expect_test::expect_file!["../../../../docs/reference/configuration.md"].assert_eq(&page);
}
