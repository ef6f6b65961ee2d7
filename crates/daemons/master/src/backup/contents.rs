//! What a backup contains: the state, and optionally the layers of the image registry.

use image_registry::{Error, Registry, archive};
use state::View;
use state::backup::{Manifest, Pieces};
use std::sync::Arc;

/// Metadata of the call `Backup`.
pub(crate) const WITH_IMAGES: &str = "balsa-images";

#[derive(Clone)]
pub(crate) struct Contents {
    pub(crate) view: View,
    pub(crate) manifest: Manifest,
    pub(crate) images: Option<Arc<Registry>>,
}

impl Contents {
    /// The bytes of the file. This blocks, and so does the iterator.
    pub(super) fn pieces(self) -> impl Iterator<Item = Result<Vec<u8>, Error>> {
        let (layers, failure) = match self.images {
            Some(registry) => match archive::Pieces::of(&registry, &self.view) {
                Ok(layers) => (Some(layers), None),
                Err(error) => (None, Some(Err(error))),
            },
            None => (None, None),
        };
        let state = Pieces::of(self.view, Manifest { has_layers: layers.is_some(), ..self.manifest });
        failure.into_iter().chain(state.map(Ok)).chain(layers.into_iter().flatten())
    }
}

/// `images` have layers that are missing.
pub(super) fn print_incomplete(heading: &str, images: &[String]) {
    if !images.is_empty() {
        println!("{heading}");
        images.iter().for_each(|image| println!("  {image}"));
    }
}
