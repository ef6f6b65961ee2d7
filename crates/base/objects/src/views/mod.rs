//! Typed views of Kubernetes objects. A view only borrows its object, so unknown fields survive.
//!
//! | To read | Use |
//! | --- | --- |
//! | A few fields of a record | `record.view::<Pod>()` |
//! | Many fields of a record | `Indexed::new(record).view::<Pod>()` |
//! | A tree | `Pod::of(&value)` |
//!
//! The view of an absent struct has only absent fields, and its `is_set` is false.
//!
//! `Pod::edit(&mut value)` changes a tree, and `record.draft::<Pod>().edit()` changes stored bytes.

mod conditions;
mod cursor;
mod draft;
mod edit;
mod enums;
mod generated;
mod json;
mod shortcuts;
#[cfg(test)]
mod tests;
mod values;

pub use conditions::{Conditions, NewCondition};
pub(crate) use cursor::Sections;
pub use draft::Draft;
pub use edit::{Accepts, Edit};
pub use enums::*;
pub use generated::*;
pub use json::{Indexed, Items, Json};
pub use values::{Amount, Entries, FromJson, Iter, List};
