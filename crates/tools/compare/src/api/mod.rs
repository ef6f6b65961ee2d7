//! Generates cases for the API.

pub(crate) mod admission;
mod apply;
mod custom;
mod fields;
mod resource;
mod samples;
mod schemas;
mod subresources;
mod types;
mod verbs;

use crate::case::{Case, Part};
use crate::coverage::{Goal, Measure};
use anyhow::Result;
use reference::client::Client;
use resource::Resource;
use std::collections::BTreeSet;
use stdx::Rng;

/// Of this many consecutive seeds, `FIELD_CASES` take the next field each, and two take the next kind.
const CYCLE: u64 = 12;
const FIELD_CASES: u64 = 8;

pub(crate) struct Generator {
    resources: Vec<Resource>,
    types: types::Types,
    fields: fields::Fields,
}

impl Generator {
    /// The reference tells which fields it knows, and the values of enumerations.
    pub(crate) async fn load(reference: &Client) -> Result<Generator> {
        let (resources, types) = (samples::load()?, types::Types::load(reference).await?);
        Ok(Generator { fields: fields::Fields::index(&resources, &types), resources, types })
    }

    pub(crate) fn case(&self, seed: u64) -> Case {
        let (rng, round, turn) = (&mut Rng::new(seed), seed / CYCLE, seed % CYCLE);
        let resource = &self.resources[round as usize % self.resources.len()];
        let (about, steps) = match turn.checked_sub(FIELD_CASES) {
            None => self.fields.case(round * FIELD_CASES + turn, &self.resources, &self.types, rng),
            Some(0) => (format!("verbs {}", resource.kind), verbs::steps(resource, rng)),
            Some(1) if !resource.subresources.is_empty() => {
                (format!("subresources {}", resource.kind), subresources::steps(resource, rng))
            }
            Some(1 | 2) => apply::case(&self.resources, &self.types, rng),
            Some(_) => custom::case(&self.types, rng),
        };
        Case { part: Part::Api, seed, about, steps, observe: Vec::new() }
    }

    /// Everything that Balsa serves, including fields that the reference lacks.
    pub(crate) fn goals(&self) -> BTreeSet<Goal> {
        let mut goals: BTreeSet<Goal> = self.resources.iter().flat_map(Resource::goals).collect();
        for field in types::served_fields(self.resources.iter().map(|resource| resource.schema)) {
            goals.extend([Measure::Fields.of(&field), Measure::AcceptedFields.of(&field)]);
        }
        goals
    }
}
