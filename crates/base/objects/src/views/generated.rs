//! The views that `build.rs` generates. Each field has a method, named in snake case.

use super::enums::*;
use super::{Amount, Edit, Entries, FromJson, Json, List};
use crate::{Record, Timestamp, Value};

/// A view dereferences to its base, which is `Object` if the type has metadata.
macro_rules! view {
    ($name:ident: $base:ident { $($method:ident $field:literal: $ty:ty,)* }) => {
        #[derive(Clone, Copy, Default, PartialEq)]
        pub struct $name<'a>($base<'a>);

        // Its functions are inlined, so that only the crates that call one compile it.
        impl<'a> $name<'a> {
            #[inline]
            pub fn of(value: &'a Value) -> Self {
                Self($base::of(value))
            }

            /// `None` if the struct is absent.
            #[inline]
            pub fn present(self) -> Option<Self> {
                if self.is_set() { Some(self) } else { None }
            }

            #[inline]
            pub fn edit(value: &mut Value) -> Edit<'_, Self> {
                Edit::new(value)
            }

            $(#[inline]
            pub fn $method(self) -> $ty {
                FromJson::from_json(self.member($field))
            })*
        }

        impl<'e, 'a> Edit<'e, $name<'a>> {
            $(#[inline]
            pub fn $method(self) -> Edit<'e, $ty> {
                self.select($field)
            })*
        }

        impl<'a> FromJson<'a> for $name<'a> {
            #[inline]
            fn from_json(json: Json<'a>) -> Self {
                Self(FromJson::from_json(json))
            }
        }

        impl<'a> std::ops::Deref for $name<'a> {
            type Target = $base<'a>;

            #[inline]
            fn deref(&self) -> &$base<'a> {
                &self.0
            }
        }

        impl serde::Serialize for $name<'_> {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.0.serialize(serializer)
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/views.rs"));

impl Record {
    /// A view of the stored bytes. Each call of one of its methods scans them.
    pub fn view<'a, T: FromJson<'a>>(&'a self) -> T {
        T::from_json(Json::stored(self))
    }
}
