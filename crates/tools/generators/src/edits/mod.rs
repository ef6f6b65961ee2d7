//! Generates the weeks after a first deploy: seeded sequences of edits to two small projects, and what each deploy must leave.
//!
//! `project` describes a project and writes its files, and `edit` changes it. `sequence` deploys the result to a `World`, and
//! `tracked` checks it. There are three worlds: the plan alone, a real cluster, and Docker Compose, which checks the expectations.

mod edit;
mod project;
mod sequence;
mod tracked;
mod world;

pub use project::{Entrance, Fault, Project, Role, STOCK_TAGS, Service, write_image};
pub use sequence::Sequence;
pub use world::{Event, Messages, Outcome, Run, Setting, World};
