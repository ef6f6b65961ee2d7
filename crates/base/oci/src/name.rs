//! The parts of `balsa.internal/NAMESPACE/NAME:TAG`.

use crate::{Digest, Error};
use objects::images::DOMAIN;
use std::fmt;
use std::str::FromStr;

/// Clients accept 255 characters with the domain.
const REPOSITORY_BYTES_MAX: usize = 240;
const TAG_BYTES_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Repository {
    pub namespace: String,
    /// It can contain slashes.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference {
    Tag(String),
    Digest(Digest),
}

/// An image of the built-in registry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Image {
    pub repository: Repository,
    pub reference: Reference,
}

/// Lowercase letters and digits, in runs joined by one '.', one or two '_', or any number of '-'.
pub fn is_component(component: &str) -> bool {
    let is_run = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_joint = |joint: &str| matches!(joint, "" | "." | "_" | "__") || joint.chars().all(|c| c == '-');
    component.starts_with(is_run) && component.ends_with(is_run) && component.split(is_run).all(is_joint)
}

pub fn is_tag(tag: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    !tag.is_empty() && tag.len() <= TAG_BYTES_MAX && tag.chars().all(inner) && !tag.starts_with(['.', '-'])
}

impl FromStr for Repository {
    type Err = Error;

    fn from_str(text: &str) -> Result<Repository, Error> {
        if text.len() > REPOSITORY_BYTES_MAX || !text.split('/').all(is_component) {
            return Err(Error::Repository);
        }
        let (namespace, name) = text.split_once('/').ok_or(Error::Repository)?;
        Ok(Repository { namespace: namespace.into(), name: name.into() })
    }
}

impl FromStr for Reference {
    type Err = Error;

    fn from_str(text: &str) -> Result<Reference, Error> {
        if text.contains(':') {
            return text.parse().map(Reference::Digest);
        }
        if is_tag(text) { Ok(Reference::Tag(text.into())) } else { Err(Error::Tag) }
    }
}

impl FromStr for Image {
    type Err = Error;

    /// A digest takes precedence over a tag, and the default tag is `latest`.
    fn from_str(text: &str) -> Result<Image, Error> {
        let path = text.strip_prefix(DOMAIN).and_then(|rest| rest.strip_prefix('/')).ok_or(Error::Domain)?;
        let (tagged, digest) = path.split_once('@').map_or((path, None), |(tagged, digest)| (tagged, Some(digest)));
        let (repository, tag) = tagged.split_once(':').unwrap_or((tagged, "latest"));
        if !is_tag(tag) {
            return Err(Error::Tag);
        }
        let reference = match digest {
            Some(digest) => Reference::Digest(digest.parse()?),
            None => Reference::Tag(tag.into()),
        };
        Ok(Image { repository: repository.parse()?, reference })
    }
}

impl Repository {
    pub fn image(&self, reference: Reference) -> Image {
        Image { repository: self.clone(), reference }
    }
}

impl Image {
    /// The path of its manifest in the registry's API.
    pub fn path(&self) -> String {
        match &self.reference {
            Reference::Tag(tag) => format!("/v2/{}/manifests/{tag}", self.repository),
            Reference::Digest(digest) => format!("/v2/{}/manifests/{digest}", self.repository),
        }
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reference {
            Reference::Tag(tag) => write!(f, "{DOMAIN}/{}:{tag}", self.repository),
            Reference::Digest(digest) => write!(f, "{DOMAIN}/{}@{digest}", self.repository),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_normalized_or_rejected() {
        let parse = |text: &str| text.parse::<Image>().map(|image| image.to_string());
        let digest = Digest::of(b"");
        assert_eq!(parse("balsa.internal/a/b/c").unwrap(), "balsa.internal/a/b/c:latest");
        assert_eq!(parse(&format!("balsa.internal/a/b:1@{digest}")).unwrap(), format!("balsa.internal/a/b@{digest}"));
        for (text, error) in [
            ("balsa.internal/a", Error::Repository),
            ("balsa.internal/a/../b/c", Error::Repository),
            ("balsa.internal/a/b:", Error::Tag),
            ("balsa.internal/a/b@c", Error::Digest),
            ("balsa.internal:443/a/b", Error::Domain),
        ] {
            assert_eq!(parse(text), Err(error), "{text}");
        }
    }
}
