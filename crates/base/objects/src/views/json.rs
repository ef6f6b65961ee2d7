//! The untyped value below every view.

use super::FromJson;
use super::cursor::{Children, Cursor, Index};
use crate::passes::Pass;
use crate::{Record, Value};
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;

/// A borrowed value in a tree or in the bytes of a record. An absent value is null.
#[derive(Clone, Copy)]
pub struct Json<'a>(Source<'a>);

#[derive(Clone, Copy)]
enum Source<'a> {
    Tree(&'a Value),
    Stored(Cursor<'a>),
}

/// A record with the positions of its fields, for a reader of more than a few of them.
pub struct Indexed<'a> {
    record: &'a Record,
    index: Index,
}

/// The items of an array.
#[derive(Clone)]
pub struct Items<'a> {
    tree: std::slice::Iter<'a, Value>,
    stored: Option<Children<'a>>,
}

impl Indexed<'_> {
    pub fn new(record: &Record) -> Indexed<'_> {
        Pass::Skim.count();
        Indexed { record, index: Index::of(&record.json) }
    }

    pub fn view<'a, T: FromJson<'a>>(&'a self) -> T {
        T::from_json(Json(Source::Stored(Cursor::new(self.record, Some(&self.index)))))
    }
}

impl<'a> Json<'a> {
    pub fn of(value: &'a Value) -> Json<'a> {
        Json(Source::Tree(value))
    }

    pub fn stored(record: &'a Record) -> Json<'a> {
        Json(Source::Stored(Cursor::new(record, None)))
    }

    /// The member of an object. The name is not a path, and can contain dots.
    pub fn member(self, name: &str) -> Json<'a> {
        let found = match self.0 {
            Source::Tree(value) => crate::json::child(value, name).map(Source::Tree),
            Source::Stored(cursor) => cursor.get(name).map(Source::Stored),
        };
        found.map(Json).unwrap_or_default()
    }

    /// Whether the value is present and not null.
    pub fn is_set(self) -> bool {
        match self.0 {
            Source::Tree(value) => !value.is_null(),
            Source::Stored(cursor) => cursor.first_byte() != b'n',
        }
    }

    pub fn is_object(self) -> bool {
        match self.0 {
            Source::Tree(value) => value.is_object(),
            Source::Stored(cursor) => cursor.first_byte() == b'{',
        }
    }

    pub fn as_str(self) -> Option<&'a str> {
        match self.0 {
            Source::Tree(value) => value.as_str(),
            Source::Stored(cursor) => cursor.as_str(),
        }
    }

    pub fn as_i64(self) -> Option<i64> {
        match self.0 {
            Source::Tree(value) => value.as_i64(),
            Source::Stored(cursor) => str::from_utf8(cursor.bytes()).ok()?.parse().ok(),
        }
    }

    pub fn as_bool(self) -> Option<bool> {
        match self.0 {
            Source::Tree(value) => value.as_bool(),
            Source::Stored(cursor) => str::from_utf8(cursor.bytes()).ok()?.parse().ok(),
        }
    }

    /// The items of an array. Any other value has none.
    pub fn elements(self) -> Items<'a> {
        match self.0 {
            Source::Tree(Value::Array(items)) => Items { tree: items.iter(), stored: None },
            Source::Stored(cursor) if cursor.first_byte() == b'[' => {
                Items { tree: [].iter(), stored: Some(cursor.children()) }
            }
            _ => Items { tree: [].iter(), stored: None },
        }
    }

    /// The members of an object. Any other value has none.
    pub fn members(self) -> impl Iterator<Item = (&'a str, Json<'a>)> + Clone {
        let (mut tree, mut stored) = match self.0 {
            Source::Tree(Value::Object(members)) => (Some(members.iter()), None),
            Source::Stored(cursor) if self.is_object() => (None, Some(cursor.children())),
            _ => (None, None),
        };
        std::iter::from_fn(move || match &mut stored {
            Some(children) => Some((children.next()?.as_str()?, Json(Source::Stored(children.next()?)))),
            None => tree.as_mut()?.next().map(|(name, value)| (name.as_str(), Json::of(value))),
        })
    }

    /// Calls `visit` with each string in this value, including the keys.
    pub fn each_string(self, visit: &mut dyn FnMut(&str)) {
        if let Source::Stored(cursor) = self.0 {
            return cursor.each_string(visit);
        }
        self.as_str().into_iter().for_each(&mut *visit);
        self.elements().for_each(|item| item.each_string(visit));
        for (name, member) in self.members() {
            visit(name);
            member.each_string(visit);
        }
    }

    /// The value for code that needs a tree. Of stored bytes, it parses only this part.
    pub fn tree(self) -> Cow<'a, Value> {
        match self.0 {
            Source::Tree(value) => Cow::Borrowed(value),
            Source::Stored(cursor) => {
                if cursor.is_root() {
                    Pass::Tree.count();
                }
                Cow::Owned(serde_json::from_slice(cursor.bytes()).expect("stored JSON was parsed when it was sealed"))
            }
        }
    }

    /// Reads the same value as another type, such as an `Object` whose kind is known.
    pub fn cast<T: FromJson<'a>>(self) -> T {
        T::from_json(self)
    }

    pub fn decode<T: serde::de::DeserializeOwned>(self) -> Result<T, serde_json::Error> {
        match self.0 {
            Source::Tree(value) => T::deserialize(value),
            Source::Stored(cursor) => serde_json::from_slice(cursor.bytes()),
        }
    }

    pub fn to_value(self) -> Value {
        self.tree().into_owned()
    }

    /// The serialized value.
    pub fn encoded(self) -> Cow<'a, [u8]> {
        match self.0 {
            Source::Tree(Value::Null) => Cow::Borrowed(b"null"),
            Source::Tree(value) => Cow::Owned(value.to_string().into()),
            Source::Stored(cursor) => Cow::Borrowed(cursor.bytes()),
        }
    }
}

impl Default for Json<'_> {
    fn default() -> Self {
        Json::of(&Value::Null)
    }
}

impl PartialEq for Json<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self.0, other.0) {
            // Equal values have the same stored form.
            (Source::Stored(a), Source::Stored(b)) => a.bytes() == b.bytes(),
            _ => self.is_set() == other.is_set() && self.tree() == other.tree(),
        }
    }
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.tree().serialize(serializer)
    }
}

impl fmt::Debug for Json<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.tree(), f)
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Json<'a>;

    fn next(&mut self) -> Option<Json<'a>> {
        self.nth(0)
    }

    fn nth(&mut self, n: usize) -> Option<Json<'a>> {
        match &mut self.stored {
            Some(children) => children.nth(n).map(Source::Stored).map(Json),
            None => self.tree.nth(n).map(Json::of),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.tree.len(), None)
    }

    fn count(self) -> usize {
        self.stored.map_or(self.tree.len(), Iterator::count)
    }
}
