//! The next version of a record. It parses only the fields that change, and copies the bytes of the others.

use super::edit::{Path, Target};
use super::{Edit, Json};
use crate::{Record, Value};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// A record of type `T` with pending changes.
pub struct Draft<'a, T> {
    record: &'a Record,
    pub(super) root: Part<'a>,
    ty: PhantomData<T>,
}

pub(super) enum Part<'a> {
    Unchanged(Json<'a>),
    /// An object on the path to a change.
    Opened(BTreeMap<&'a str, Part<'a>>),
    Parsed(Value),
}

impl Record {
    pub fn draft<T>(&self) -> Draft<'_, T> {
        Draft { record: self, root: Part::Unchanged(Json::stored(self)), ty: PhantomData }
    }
}

impl<T> Draft<'_, T> {
    pub fn edit(&mut self) -> Edit<'_, T> {
        Edit::new(&mut self.root)
    }

    /// The bytes that `record::encode` returns for the changed object.
    pub fn encode(mut self) -> Bytes {
        self.root.take(&["metadata", "resourceVersion"]);
        let Part::Opened(members) = &mut self.root else { return crate::record::encode(&self.root.into_value()) };
        let metadata = members.remove("metadata").unwrap_or(Part::Opened(BTreeMap::new()));
        let mut out = Vec::with_capacity(self.record.json.len() + 256);
        write_object([(&"metadata", &metadata)].into_iter().chain(&*members), &mut out);
        out.into()
    }
}

fn write_object<'p, 'a: 'p>(members: impl Iterator<Item = (&'p &'a str, &'p Part<'a>)>, out: &mut Vec<u8>) {
    out.push(b'{');
    for (i, (name, part)) in members.enumerate() {
        if i > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, name).expect("a string can be serialized");
        out.push(b':');
        match part {
            Part::Unchanged(json) => out.extend_from_slice(&json.encoded()),
            Part::Opened(members) => write_object(members.iter(), out),
            Part::Parsed(value) => serde_json::to_writer(&mut *out, value).expect("a value can be serialized"),
        }
    }
    out.push(b'}');
}

impl Part<'_> {
    fn into_value(self) -> Value {
        match self {
            Part::Unchanged(json) => json.to_value(),
            Part::Opened(members) => members.into_iter().map(|(name, part)| (name, part.into_value())).collect(),
            Part::Parsed(value) => value,
        }
    }

    /// Splits an unchanged object into its members.
    fn open(&mut self) -> &mut Self {
        if let Part::Unchanged(json) = *self
            && json.is_object()
        {
            let mut members = BTreeMap::new();
            members.extend(json.members().map(|(name, member)| (name, Part::Unchanged(member))));
            *self = Part::Opened(members);
        }
        self
    }

    fn parse(&mut self) -> &mut Value {
        *self = Part::Parsed(std::mem::replace(self, Part::Parsed(Value::Null)).into_value());
        let Part::Parsed(value) = self else { unreachable!("it was just parsed") };
        value
    }
}

impl Target for Part<'_> {
    fn put(&mut self, path: &Path, value: Value) {
        let Some((name, rest)) = path.split_first() else { return *self = Part::Parsed(value) };
        match self.open() {
            Part::Opened(members) => members.entry(name).or_insert(Part::Parsed(Value::Null)).put(rest, value),
            other => other.parse().put(path, value),
        }
    }

    fn take(&mut self, path: &Path) -> Option<Value> {
        match (self.open(), path) {
            (Part::Opened(members), [name]) => members.remove(name).map(Part::into_value),
            (Part::Opened(members), [name, rest @ ..]) => members.get_mut(name)?.take(rest),
            (other, _) => Target::take(other.parse(), path),
        }
    }

    fn find_mut(&mut self, path: &Path) -> Option<&mut Value> {
        let Some((name, rest)) = path.split_first() else { return Some(self.parse()) };
        match self.open() {
            Part::Opened(members) => members.get_mut(name)?.find_mut(rest),
            other => other.parse().find_mut(path),
        }
    }
}
