//! Typed changes to a tree or a draft, such as `Pod::edit(&mut pod).spec().node_name().set("a")`.

use super::{Amount, Entries, Json, List};
use crate::{Timestamp, Value, ValueExt};
use std::marker::PhantomData;

/// More than the longest chain of structs in a kind.
const DEPTH_MAX: usize = 12;

pub(super) type Path = [&'static str];

/// An object that can be changed.
pub(super) trait Target {
    /// Creates the objects that lead to the field.
    fn put(&mut self, path: &Path, value: Value);
    fn take(&mut self, path: &Path) -> Option<Value>;
    fn find_mut(&mut self, path: &Path) -> Option<&mut Value>;
}

impl Target for Value {
    fn put(&mut self, path: &Path, value: Value) {
        let Some((name, rest)) = path.split_first() else { return *self = value };
        match self.get_mut(name) {
            Some(member) => member.put(rest, value),
            None => self.object("").entry(*name).or_insert(Value::Null).put(rest, value),
        }
    }

    fn take(&mut self, path: &Path) -> Option<Value> {
        let (name, parent) = path.split_last()?;
        self.find_mut(parent)?.as_object_mut()?.remove(*name)
    }

    fn find_mut(&mut self, path: &Path) -> Option<&mut Value> {
        path.iter().try_fold(self, |value, name| value.get_mut(name))
    }
}

/// A field of type `T`. Selecting a field creates nothing.
#[must_use]
pub struct Edit<'e, T> {
    target: &'e mut dyn Target,
    names: [&'static str; DEPTH_MAX],
    depth: usize,
    ty: PhantomData<T>,
}

/// The type of a field that can be set to a `V`.
pub trait Accepts<V> {
    fn encode(value: V) -> Value;
}

/// Any field can be copied from another object, or built with `json!`.
impl<T> Accepts<Value> for T {
    fn encode(value: Value) -> Value {
        value
    }
}

macro_rules! accepts {
    ($($field:ty: $($value:ty),+;)*) => {$($(
        impl Accepts<$value> for $field {
            fn encode(value: $value) -> Value {
                serde_json::json!(value)
            }
        }
    )+)*};
}

accepts! {
    &str: &str, &String, String;
    Option<&str>: &str, &String, String;
    Amount<'_>: &str, String;
    Option<i64>: i32, i64, u16, u32, u64, usize;
    Json<'_>: i32, i64, &str;
    bool: bool;
    Option<bool>: bool;
}

impl Accepts<Timestamp> for Option<Timestamp> {
    fn encode(time: Timestamp) -> Value {
        time.rfc3339().into()
    }
}

impl<T: Accepts<V>, V> Accepts<Vec<V>> for List<'_, T> {
    fn encode(items: Vec<V>) -> Value {
        items.into_iter().map(T::encode).collect()
    }
}

impl<'e, T> Edit<'e, T> {
    pub(super) fn new(target: &'e mut dyn Target) -> Edit<'e, T> {
        Edit { target, names: [""; DEPTH_MAX], depth: 0, ty: PhantomData }
    }

    pub(super) fn select<F>(self, name: &'static str) -> Edit<'e, F> {
        let mut names = self.names;
        names[self.depth] = name;
        Edit { target: self.target, names, depth: self.depth + 1, ty: PhantomData }
    }

    /// Borrows this edit, so that it can be used again.
    pub fn by_ref(&mut self) -> Edit<'_, T> {
        Edit { target: self.target, ..*self }
    }

    pub fn set<V>(self, value: V)
    where
        T: Accepts<V>,
    {
        self.target.put(&self.names[..self.depth], T::encode(value));
    }

    /// Sets the field if it is absent or null.
    pub fn set_default<V>(mut self, value: V)
    where
        T: Accepts<V>,
    {
        if self.by_ref().get_mut().is_none_or(|present| present.is_null()) {
            self.set(value);
        }
    }

    pub fn set_or_remove<V>(self, value: Option<V>)
    where
        T: Accepts<V>,
    {
        match value {
            Some(value) => self.set(value),
            None => self.remove(),
        }
    }

    pub fn take(self) -> Option<Value> {
        self.target.take(&self.names[..self.depth])
    }

    pub fn remove(self) {
        self.take();
    }

    pub fn get_mut(self) -> Option<&'e mut Value> {
        self.target.find_mut(&self.names[..self.depth])
    }

    /// The members of a struct or a map, which is created if it is absent.
    pub fn members_mut(mut self) -> &'e mut crate::Map<String, Value> {
        self.by_ref().set_default(Value::Object(crate::Map::new()));
        self.get_mut().expect("it was just set").object("")
    }
}

impl<'e, T> Edit<'e, List<'_, T>> {
    pub fn push<V>(mut self, item: V)
    where
        T: Accepts<V>,
    {
        match self.by_ref().get_mut() {
            Some(Value::Array(items)) => items.push(T::encode(item)),
            _ => self.set(vec![item]),
        }
    }

    pub fn iter_mut(self) -> impl Iterator<Item = &'e mut Value> {
        self.get_mut().and_then(Value::as_array_mut).into_iter().flatten()
    }
}

impl<T> Edit<'_, Entries<'_, T>> {
    pub fn insert<V>(self, key: &str, value: V)
    where
        T: Accepts<V>,
    {
        self.members_mut().insert(key.into(), T::encode(value));
    }

    pub fn remove_key(self, key: &str) -> Option<Value> {
        self.get_mut()?.as_object_mut()?.remove(key)
    }
}
