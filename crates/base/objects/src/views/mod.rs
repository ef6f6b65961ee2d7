//! Typed views of Kubernetes objects.

mod cursor;
mod json;
#[cfg(test)]
mod tests;

pub use json::{Indexed, Items, Json};
