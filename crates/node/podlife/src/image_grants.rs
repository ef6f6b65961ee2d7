//! Which pods may use a cached image that was pulled with credentials.
//!
//! Rules: kubernetes.io/docs/concepts/containers/images#ensureimagepullcredentialverification, with the policy
//! `NeverVerifyPreloadedImages`. An image without a record is open to every pod.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The oldest grants of an image are forgotten. Their pods then pull it again.
const GRANTS_MAX: usize = 200;

/// What a registry has accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Grant {
    /// No credentials, or those of the node.
    Everyone,
    /// The digest of a login.
    Login(String),
    /// The UID of a Secret. Its pods keep the image when its login is replaced.
    Secret(String),
}

/// An image in the runtime's store.
#[derive(Clone, Copy, Debug)]
pub struct Cached<'a> {
    pub id: &'a str,
    /// Its tags and digests, in full.
    pub names: &'a [String],
}

/// A pull with credentials whose result is not recorded yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Intent {
    /// The full name.
    pub name: String,
    /// The image that had this name before the pull.
    pub earlier_id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Grants {
    /// By image ID, and then by repository.
    images: BTreeMap<String, BTreeMap<String, Vec<Grant>>>,
    intents: Vec<Intent>,
}

/// A full name without its tag and digest.
pub fn repository(name: &str) -> &str {
    let tagged = name.split_once('@').map_or(name, |(tagged, _)| tagged);
    tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(tagged, |(path, _)| path)
}

impl Grants {
    /// `name` is the full name that the pod asks for, and `held` are the grants that its credentials stand for.
    pub fn allow(&self, name: &str, image: Cached, held: &[Grant]) -> bool {
        let Some(by_repository) = self.images.get(image.id) else {
            let is_being_pulled = |intent: &Intent| {
                intent.earlier_id.as_deref() != Some(image.id)
                    && image.names.iter().any(|known| repository(known) == repository(&intent.name))
            };
            return !self.intents.iter().any(is_being_pulled);
        };
        if !by_repository.is_empty() && by_repository.values().all(|granted| granted.contains(&Grant::Everyone)) {
            return true;
        }
        // A runtime also finds an image by its ID, so a repository without a record grants nothing.
        let granted = by_repository.get(repository(name)).map_or(&[][..], Vec::as_slice);
        granted.iter().any(|grant| *grant == Grant::Everyone || held.contains(grant))
    }

    /// It must be stored before the pull starts, because the image can arrive while the worker is down.
    pub fn start(&mut self, intent: Intent) {
        self.intents.push(intent);
    }

    pub fn finish(&mut self, intent: &Intent) {
        if let Some(position) = self.intents.iter().position(|known| known == intent) {
            self.intents.remove(position);
        }
    }

    /// Records that a pull of `name` has resulted in the image `id`.
    pub fn grant(&mut self, name: &str, id: &str, new: &[Grant]) {
        let granted = self.images.entry(id.into()).or_default().entry(repository(name).into()).or_default();
        if !granted.contains(&Grant::Everyone) {
            granted.retain(|grant| !new.contains(grant));
            granted.extend_from_slice(new);
            granted.drain(..granted.len().saturating_sub(GRANTS_MAX));
        }
    }

    /// Restricts the images that interrupted pulls may have left, and forgets those that are gone. No pull may be running.
    pub fn settle<'a>(&mut self, images: impl Iterator<Item = Cached<'a>>) {
        let mut kept = BTreeMap::new();
        for image in images {
            let is_in_doubt = !self.images.contains_key(image.id) && !self.allow("", image, &[]);
            let record = if is_in_doubt { Some(BTreeMap::new()) } else { self.images.remove(image.id) };
            kept.extend(record.map(|record| (image.id.to_string(), record)));
        }
        *self = Grants { images: kept, intents: Vec::new() };
    }

    /// The state after the record was lost. Each image that has come from a registry must be pulled again.
    pub fn of_unknown<'a>(pulled_ids: impl Iterator<Item = &'a str>) -> Grants {
        Grants { images: pulled_ids.map(|id| (id.to_string(), BTreeMap::new())).collect(), intents: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "r.example:5000/shop/app:1";

    #[test]
    fn a_private_image_needs_a_login_that_has_pulled_it() {
        let names = [NAME.to_string()];
        let image = Cached { id: "new", names: &names };
        let own = [Grant::Login("a".into()), Grant::Secret("s".into())];
        let mut grants = Grants::default();
        assert!(grants.allow(NAME, image, &[]), "a preloaded image");
        grants.grant(NAME, "new", &own);
        let held = [vec![], vec![Grant::Login("b".into())], own[..1].to_vec(), own[1..].to_vec()];
        assert_eq!(held.map(|held| grants.allow(NAME, image, &held)), [false, false, true, true]);
        assert!(!grants.allow("docker.io/library/new:latest", image, &[]), "by its ID");
        grants.grant("other.example/copy:1", "new", &[Grant::Everyone]);
        assert!(!grants.allow(NAME, image, &[]));
        grants.grant(NAME, "new", &[Grant::Everyone]);
        assert!(grants.allow("r.example:5000/shop/app@sha256:1", image, &[]));
    }

    #[test]
    fn an_unfinished_pull_restricts_only_what_it_can_have_brought() {
        let names = [NAME.to_string()];
        let images = ["old", "new"].map(|id| Cached { id, names: &names });
        let intent = Intent { name: NAME.into(), earlier_id: Some("old".into()) };
        let mut grants = Grants::default();
        grants.start(intent.clone());
        let mut failed = grants.clone();
        failed.finish(&intent);
        assert_eq!(failed, Grants::default());
        assert_eq!(images.map(|image| grants.allow(NAME, image, &[])), [true, false]);
        grants.settle(images.into_iter());
        assert_eq!(images.map(|image| grants.allow(NAME, image, &[])), [true, false]);
        grants.settle(std::iter::empty());
        assert_eq!(grants, Grants::default());
    }
}
