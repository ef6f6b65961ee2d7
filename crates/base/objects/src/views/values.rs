//! The types of fields: scalars, lists and maps. A value of the wrong JSON type reads as absent.

use super::{Items, Json};
use crate::{Quantity, Timestamp, Value};
use serde::{Serialize, Serializer};
use std::marker::PhantomData;
use std::ops::Deref;

/// A type as which a field can be read.
pub trait FromJson<'a>: Copy {
    fn from_json(json: Json<'a>) -> Self;
}

macro_rules! scalars {
    ($($ty:ty = |$json:ident| $read:expr;)*) => {$(
        impl<'a> FromJson<'a> for $ty {
            fn from_json($json: Json<'a>) -> Self {
                $read
            }
        }
    )*};
}

scalars! {
    Json<'a> = |json| json;
    &'a str = |json| json.as_str().unwrap_or_default();
    Option<&'a str> = |json| json.as_str();
    Option<i64> = |json| json.as_i64();
    bool = |json| json.as_bool() == Some(true);
    Option<bool> = |json| json.as_bool();
    Option<Timestamp> = |json| Timestamp::parse(json.as_str()?);
    Amount<'a> = |json| Amount(json);
}

/// A quantity as it is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Amount<'a>(Json<'a>);

impl Amount<'_> {
    /// `None` if it is absent or malformed.
    pub fn quantity(self) -> Option<Quantity> {
        match self.as_str() {
            Some(text) => Quantity::parse(text),
            None => Quantity::parse(&self.tree().as_number()?.to_string()),
        }
    }
}

impl<'a> Deref for Amount<'a> {
    type Target = Json<'a>;

    fn deref(&self) -> &Json<'a> {
        &self.0
    }
}

macro_rules! collection {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub struct $name<'a, T>(Json<'a>, PhantomData<T>);

        impl<'a, T> $name<'a, T> {
            pub fn of(value: &'a Value) -> Self {
                Self(Json::of(value), PhantomData)
            }
        }

        impl<'a, T: Copy> FromJson<'a> for $name<'a, T> {
            fn from_json(json: Json<'a>) -> Self {
                Self(json, PhantomData)
            }
        }

        impl<'a, T> Deref for $name<'a, T> {
            type Target = Json<'a>;

            fn deref(&self) -> &Json<'a> {
                &self.0
            }
        }

        impl<T> Serialize for $name<'_, T> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.0.serialize(serializer)
            }
        }
    };
}

collection! {
    /// A list. Over stored bytes, `len` and `get` scan it.
    List
}

collection! {
    /// A map with string keys. Over stored bytes, `get` scans the keys.
    Entries
}

impl<'a, T: FromJson<'a>> List<'a, T> {
    pub fn iter(self) -> <Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    pub fn is_empty(self) -> bool {
        self.first().is_none()
    }

    pub fn len(self) -> usize {
        self.elements().count()
    }

    pub fn first(self) -> Option<T> {
        self.get(0)
    }

    pub fn get(self, i: usize) -> Option<T> {
        self.elements().nth(i).map(T::from_json)
    }

    pub fn to_vec(self) -> Vec<Value> {
        self.elements().map(Json::to_value).collect()
    }
}

impl<'a> List<'a, &'a str> {
    pub fn contains(self, text: &str) -> bool {
        self.iter().any(|item| item == text)
    }
}

impl<'a, T: FromJson<'a>> IntoIterator for List<'a, T> {
    type Item = T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        Iter(self.elements(), PhantomData)
    }
}

/// The items of a `List`.
#[derive(Clone)]
pub struct Iter<'a, T>(Items<'a>, PhantomData<T>);

impl<'a, T: FromJson<'a>> Iterator for Iter<'a, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.0.next().map(T::from_json)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<'a, T: FromJson<'a>> Entries<'a, T> {
    pub fn iter(self) -> impl Iterator<Item = (&'a str, T)> + Clone {
        self.members().map(|(key, value)| (key, T::from_json(value)))
    }

    pub fn keys(self) -> impl Iterator<Item = &'a str> + Clone {
        self.members().map(|(key, _)| key)
    }

    pub fn is_empty(self) -> bool {
        self.members().next().is_none()
    }

    pub fn get(self, key: &str) -> Option<T> {
        let value = self.member(key);
        value.is_set().then(|| T::from_json(value))
    }
}
