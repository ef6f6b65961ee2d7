//! The stages of a write, in their order. Nothing else knows that order.
//!
//! `object` implements them for creations, updates, patches, applies, their subresources and the creations of
//! controllers. `bind` and `delete` implement them for bindings, deletions and evictions.

use super::propose::Proposal;
use crate::Stop;

/// A stage that needs a webhook's response stops with `Stop::Call`, and the write starts again with that response.
pub(super) fn run(mut write: impl Stages) -> Result<Proposal, Stop> {
    write.decode()?;
    write.mutate()?;
    write.prepare()?;
    write.validate()?;
    write.admit()?;
    write.allocate()?;
    write.review()?;
    write.commit()
}

pub(super) trait Stages {
    /// Builds the object that the request asks for, and checks its types, its name and its preconditions.
    fn decode(&mut self) -> Result<(), Stop>;

    /// Applies the mutating policies, and calls the mutating webhooks.
    fn mutate(&mut self) -> Result<(), Stop>;

    /// Sets the fields that the server owns, and adds the defaults.
    fn prepare(&mut self) -> Result<(), Stop> {
        Ok(())
    }

    /// Checks the object by the rules of its kind and its types.
    fn validate(&mut self) -> Result<(), Stop> {
        Ok(())
    }

    /// Checks a valid object against the other objects, and against the rights of its writer.
    fn admit(&mut self) -> Result<(), Stop> {
        Ok(())
    }

    /// Draws addresses and ports, and records the generation and the field managers. The object is then final.
    fn allocate(&mut self) -> Result<(), Stop> {
        Ok(())
    }

    /// Evaluates the validating policies, and calls the validating webhooks.
    fn review(&mut self) -> Result<(), Stop>;

    /// Encodes the object as an operation with its preconditions. `propose` adds the claims and the quota charges.
    fn commit(self) -> Result<Proposal, Stop>;
}
