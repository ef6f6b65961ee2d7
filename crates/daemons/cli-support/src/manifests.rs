//! Reads manifests as kubectl does: YAML 1.1 or JSON, with several documents in a file, from files and directories.

use anyhow::{Context, Result, anyhow, bail};
use objects::views::Object;
use objects::{Value, ValueExt};
use serde_saphyr::options::DuplicateKeyPolicy;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The text that aliases can add to a file: two objects of the size that the API accepts.
const ALIASED_BYTES_MAX: usize = 6 << 20;
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

/// An object of a manifest, and where it is written.
#[derive(Debug)]
pub struct Located {
    /// As in `app.yaml, document 2`. Empty documents are not counted.
    pub place: String,
    pub object: Value,
}

impl Located {
    /// Checks the fields by which an object is identified.
    pub fn check(&self) -> Result<()> {
        let Located { place, object } = self;
        if !object.is_object() {
            bail!("{place}: must be an object with apiVersion, kind and metadata");
        }
        let name = if Object::of(object).metadata().generate_name().unwrap_or_default().is_empty() {
            "metadata.name"
        } else {
            "metadata.generateName"
        };
        for field in ["kind", name] {
            match object.at(field) {
                Value::String(text) if !text.is_empty() => {}
                Value::Null | Value::String(_) => bail!("{place}: {field} is missing"),
                other => bail!("{place}: {field} must be a string; put {other} in quotes"),
            }
        }
        Ok(())
    }
}

/// The objects of all paths, in order. `-` is standard input. Subdirectories are not read.
pub fn read(paths: &[PathBuf]) -> Result<Vec<Value>> {
    Ok(read_located(paths)?.into_iter().map(|located| located.object).collect())
}

/// As [`read`], with the place of each object.
pub fn read_located(paths: &[PathBuf]) -> Result<Vec<Located>> {
    let mut objects = Vec::new();
    for path in paths {
        for file in files(path)? {
            let mut bytes = Vec::new();
            let read = match file.as_os_str() == "-" {
                true => std::io::stdin().read_to_end(&mut bytes),
                false => std::fs::File::open(&file).and_then(|mut opened| opened.read_to_end(&mut bytes)),
            };
            read.with_context(|| format!("reading {}", file.display()))?;
            let name = if file.as_os_str() == "-" { "standard input".into() } else { file.display().to_string() };
            let documents = documents(&bytes).with_context(|| format!("{} is not valid YAML", file.display()))?;
            for (number, items) in (1..).zip(documents) {
                let is_list = items.len() > 1;
                for (item, object) in (1..).zip(items) {
                    let item = if is_list { format!(", item {item}") } else { String::new() };
                    objects.push(Located { place: format!("{name}, document {number}{item}"), object });
                }
            }
        }
    }
    Ok(objects)
}

fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }
    let entries = std::fs::read_dir(path).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let mut files: Vec<PathBuf> =
        entries.with_context(|| format!("reading {}", path.display()))?.iter().map(|entry| entry.path()).collect();
    files.retain(|file| {
        file.is_file() && file.extension().is_some_and(|end| EXTENSIONS.iter().any(|known| end == *known))
    });
    if files.is_empty() {
        bail!("{} has no .json, .yaml or .yml file; subdirectories are not read", path.display());
    }
    files.sort();
    Ok(files)
}

/// The manifest files of a directory and its subdirectories, in name order. Links are followed, each directory is
/// read once, and hidden entries are skipped.
pub fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let (mut pending, mut files) = (vec![directory.to_path_buf()], Vec::new());
    let (mut seen, mut links) = (BTreeSet::new(), BTreeSet::new());
    // A directory that also has a link keeps its own name, and so its place in the order.
    while let Some(directory) = pending.pop().or_else(|| links.pop_first()) {
        if !seen.insert(directory.canonicalize().with_context(|| format!("reading {}", directory.display()))?) {
            continue;
        }
        for entry in std::fs::read_dir(&directory).with_context(|| format!("reading {}", directory.display()))? {
            let entry = entry?;
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }
            if entry.file_type()?.is_dir() {
                pending.push(path);
            } else if path.is_dir() {
                links.insert(path);
            } else if path.is_file() && path.extension().is_some_and(|end| EXTENSIONS.iter().any(|known| end == *known))
            {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it.
pub fn decode(bytes: &[u8]) -> Result<String> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        bail!("the text is not valid UTF-8 or UTF-16; save the file as UTF-8");
    }
    Ok(text.into_owned())
}

/// The objects of one file.
pub fn parse(bytes: &[u8]) -> Result<Vec<Value>> {
    Ok(documents(bytes)?.into_iter().flatten().collect())
}

/// The objects of each document that is not empty.
fn documents(bytes: &[u8]) -> Result<Vec<Vec<Value>>> {
    let text = decode(bytes)?;
    // JSON documents follow one another without a separator.
    let json =
        text.trim_start().starts_with('{').then(|| serde_json::Deserializer::from_str(&text).into_iter().collect());
    let documents: Vec<Value> = match json {
        Some(Ok(documents)) => documents,
        _ => {
            // An alias bomb still meets the limit on replayed events. The other limits grow with the input.
            let size = text.len().saturating_mul(4) + 1_000_000;
            let options = serde_saphyr::options! {
                budget: serde_saphyr::budget! {
                    enforce_alias_anchor_ratio: false, max_documents: size, max_events: size, max_nodes: size,
                    max_aliases: size, max_anchors: size, max_merge_keys: size,
                    max_total_scalar_bytes: 2 * text.len() + ALIASED_BYTES_MAX,
                },
                legacy_octal_numbers: true,
                duplicate_keys: DuplicateKeyPolicy::LastWins,
                with_snippet: false,
            };
            serde_saphyr::from_multiple_with_options(&text, options).map_err(|error| anyhow!("{error}"))?
        }
    };
    let objects_of = |document: Value| {
        let mut objects = Vec::new();
        flatten(document, &mut objects);
        objects.iter_mut().for_each(make_integers);
        objects
    };
    Ok(documents.into_iter().filter(|document| !document.is_null()).map(objects_of).collect())
}

/// kubectl sends `288.0` as `288`.
fn make_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Object(fields) => fields.values_mut().for_each(make_integers),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 1e15) {
                *value = (whole as i64).into();
            }
        }
        _ => {}
    }
}

/// The items of a typed list, such as a PodList, may leave out their kind.
fn flatten(mut document: Value, objects: &mut Vec<Value>) {
    let Some(kind) =
        Object::of(&document).kind().strip_suffix("List").filter(|_| document.get("items").is_some()).map(String::from)
    else {
        return objects.extend((!document.is_null()).then_some(document));
    };
    let Value::Array(items) = document["items"].take() else { return };
    for mut item in items {
        if item.is_object() && !kind.is_empty() {
            Object::edit(&mut item).kind().set_default(kind.as_str());
            Object::edit(&mut item).api_version().set_default(Object::of(&document).api_version());
        }
        flatten(item, objects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn parsed(text: &str) -> Value {
        json!(parse(text.as_bytes()).unwrap())
    }

    #[test]
    fn yaml_is_read_as_kubectl_reads_it() {
        assert_eq!(
            parsed("{mode: 0440, quoted: '0440', flag: yes}"),
            json!([{"mode": 288, "quoted": "0440", "flag": true}])
        );
        assert_eq!(
            parsed("# only a comment\n---\r\na: 1\r\n--- # next\n---\nb: |\n  x\n  ---\n...\n"),
            json!([{"a": 1}, {"b": "x\n---\n"}])
        );
        assert_eq!(parsed("\u{feff}{\"a\": 1}\n{\"b\": 2}"), json!([{"a": 1}, {"b": 2}]));
        assert_eq!(
            parsed("{kind: PodList, apiVersion: v1, items: [{}]}"),
            json!([{"kind": "Pod", "apiVersion": "v1"}])
        );
        assert_eq!(parsed("{kind: AllowList, mode: 288.0}"), json!([{"kind": "AllowList", "mode": 288}]));
        let utf16: Vec<u8> = "\u{feff}a: \u{e9}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse(&utf16).unwrap(), [json!({"a": "\u{e9}"})]);
    }

    #[test]
    fn text_is_decoded_exactly_or_rejected() {
        assert_eq!(decode(b"\xfe\xff\0a\0\xe9").unwrap(), "a\u{e9}");
        // Latin-1, and UTF-16 that ends within a character.
        for bytes in [&b"caf\xe9"[..], b"\xff\xfea\0b"] {
            assert!(decode(bytes).unwrap_err().to_string().ends_with("save the file as UTF-8"));
        }
    }

    #[test]
    fn an_anchor_can_be_used_often_and_an_alias_bomb_is_rejected() {
        let list = format!("kind: List\nitems:\n- labels: &l {{app: x}}\n{}", "- labels: *l\n".repeat(149));
        assert_eq!(parsed(&list), json!(vec![json!({"labels": {"app": "x"}}); 150]));
        let level = |n: usize| format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 9].join(","));
        let bomb = format!("a0: &a0 [x]\n{}", (1..12).map(level).collect::<String>());
        assert_eq!(parse(bomb.as_bytes()).unwrap_err().to_string().lines().count(), 1);
    }

    #[test]
    fn an_incomplete_object_is_reported_with_its_place_and_field() {
        let dir = tempfile::tempdir().unwrap();
        let text = "{kind: Pod, metadata: {name: a}}\n---\nmetadata: {name: b}\n---\n\
                    {kind: PodList, items: [{metadata: {name: 5}}, {}]}\n---\ntext";
        std::fs::write(dir.path().join("a.yaml"), text).unwrap();
        let errors = read_located(&[dir.path().into()]).unwrap().into_iter().filter_map(|one| one.check().err());
        let errors = Vec::from_iter(errors.map(|error| error.to_string().rsplit('/').next().unwrap().to_string()));
        assert_eq!(
            errors,
            [
                "a.yaml, document 2: kind is missing",
                "a.yaml, document 3, item 1: metadata.name must be a string; put 5 in quotes",
                "a.yaml, document 3, item 2: metadata.name is missing",
                "a.yaml, document 4: must be an object with apiVersion, kind and metadata",
            ]
        );
    }

    #[test]
    fn a_directory_gives_its_manifests_in_name_order() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(&[dir.path().into()]).unwrap_err().to_string().contains("has no .json, .yaml or .yml file"));
        for (name, text) in [("b.yml", "b: 1"), ("a.json", "{\"a\": 1}"), ("README.md", ": :")] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        assert_eq!(read(&[dir.path().into()]).unwrap(), [json!({"a": 1}), json!({"b": 1})]);
    }

    #[test]
    fn aliases_cannot_multiply_a_long_text() {
        let text = format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), ["*a"; 20].join(","));
        assert!(parse(text.as_bytes()).is_err());
    }

    #[test]
    fn linked_directories_are_read_once() {
        let (dir, checkout) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(checkout.path().join("a.yaml"), "").unwrap();
        std::os::unix::fs::symlink(checkout.path(), dir.path().join("app")).unwrap();
        std::os::unix::fs::symlink(dir.path(), checkout.path().join("back")).unwrap();
        assert_eq!(files_below(dir.path()).unwrap(), [dir.path().join("app/a.yaml")]);
        std::fs::create_dir(dir.path().join("m")).unwrap();
        std::fs::write(dir.path().join("m/b.yaml"), "").unwrap();
        for link in ["b", "c", "y", "z"] {
            std::os::unix::fs::symlink("m", dir.path().join(link)).unwrap();
        }
        assert_eq!(files_below(dir.path()).unwrap(), ["app/a.yaml", "m/b.yaml"].map(|name| dir.path().join(name)));
    }
}
