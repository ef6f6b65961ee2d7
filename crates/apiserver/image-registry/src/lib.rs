//! The built-in image registry.

mod catalog;
mod error;

pub use catalog::Catalog;
pub use error::Error;
