//! One YAML file of a project, with the places of its `!reset` and `!override` tags.

use anyhow::{Context, Result, anyhow, ensure};
use cli_support::manifests::decode;
use objects::{Map, Value, json};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Tagged;
use std::path::Path;

#[derive(Default)]
pub(super) struct Document {
    /// Without the values that are reset.
    pub(super) value: Value,
    /// The paths at which nothing of an earlier file remains.
    replaced: Vec<Vec<String>>,
}

struct Reader;

impl Document {
    /// For Compose, `no` is text, as in YAML 1.2, but an unquoted `022` is the octal number 18.
    pub(super) fn read(file: &Path) -> Result<Document> {
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false }, strict_booleans: true, with_snippet: false,
            legacy_octal_numbers: true,
        };
        ensure!(file.is_file(), "{} is not a file; remote files are not supported", file.display());
        let text = std::fs::read(file).map_err(Into::into).and_then(|bytes| decode(&bytes));
        let parsed = text
            .and_then(|text| serde_saphyr::from_str_with_options(&text, options).map_err(|error| anyhow!("{error}")));
        let mut document: Document = parsed.with_context(|| file.display().to_string())?;
        if document.value.is_null() {
            document.value = json!({});
        }
        ensure!(document.value.is_object(), "{} must be a mapping", file.display());
        Ok(document)
    }

    /// `earlier` is the value at `place`.
    pub(super) fn remove_replaced(&self, earlier: &mut Value, place: &[&str]) {
        for path in &self.replaced {
            let path = Vec::from_iter(path.iter().map(String::as_str));
            let Some((key, above)) = path.strip_prefix(place).and_then(<[&str]>::split_last) else { continue };
            if let Some(Value::Object(parent)) = above.iter().try_fold(&mut *earlier, |value, key| value.get_mut(key))
                && !parent.contains_key(super::merge::AS_LIST)
            {
                parent.remove(*key);
            }
        }
    }
}

fn plain<E>(value: impl Into<Value>) -> Result<Document, E> {
    Ok(Document { value: value.into(), replaced: Vec::new() })
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Document, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

impl<'de> Visitor<'de> for Reader {
    type Value = Document;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Document, A::Error> {
        let (mut map, mut replaced) = (Map::new(), Vec::new());
        while let Some((key, Tagged(inner, tag))) = access.next_entry::<String, Tagged<Document>>()? {
            replaced.extend(inner.replaced.into_iter().map(|below| [vec![key.clone()], below].concat()));
            if matches!(tag.as_deref(), Some("!reset" | "!override")) {
                replaced.push(vec![key.clone()]);
            }
            if tag.as_deref() != Some("!reset") {
                map.insert(key, inner.value);
            }
        }
        Ok(Document { value: map.into(), replaced })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<Document, A::Error> {
        plain(Value::deserialize(SeqAccessDeserializer::new(access))?)
    }

    fn visit_str<E>(self, text: &str) -> Result<Document, E> {
        plain(text)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Document, E> {
        plain(flag)
    }

    fn visit_i64<E>(self, number: i64) -> Result<Document, E> {
        plain(number)
    }

    fn visit_u64<E>(self, number: u64) -> Result<Document, E> {
        plain(number)
    }

    fn visit_f64<E>(self, number: f64) -> Result<Document, E> {
        plain(number)
    }

    fn visit_unit<E>(self) -> Result<Document, E> {
        plain(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Document, E> {
        plain(Value::Null)
    }
}
