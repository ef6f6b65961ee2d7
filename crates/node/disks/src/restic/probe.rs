//! Asks the storage itself whether a repository exists. restic 0.14 reports a rejected read as a missing repository.

use anyhow::{Context, Result, bail};
use objects::volumes::protocol::Texts;
use s3_client::{Bucket, Connector, Credentials, DEFAULT_REGION, Error, Location};
use std::time::Duration;

const REQUEST_MAX: Duration = Duration::from_secs(20);
/// Each interrupted `restic init` leaves one key.
const KEYS_MAX: usize = 100;

pub(super) struct Probe(Bucket);

/// restic decodes the path of its URL, and resolves `.`, `..` and repeated slashes.
fn location(repository: &str) -> Result<Location> {
    let url = repository.strip_prefix("s3:").unwrap_or("");
    let location = Location::parse(url).context("RESTIC_REPOSITORY")?;
    let decoded = percent_encoding::percent_decode_str(&location.prefix).decode_utf8_lossy();
    let mut parts = Vec::new();
    for part in decoded.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop().context("the path of RESTIC_REPOSITORY leaves its bucket")?),
            _ => parts.push(part),
        }
    }
    let prefix = parts.iter().flat_map(|part| [*part, "/"]).collect();
    Ok(Location { prefix, ..location.clone() })
}

impl Probe {
    pub(super) fn new(settings: &Texts, connector: Connector) -> Result<Probe> {
        let setting = |key: &str| settings.get(key).map_or("", String::as_str);
        let (key, secret) = (setting("AWS_ACCESS_KEY_ID"), setting("AWS_SECRET_ACCESS_KEY"));
        let credentials = match setting("AWS_SESSION_TOKEN") {
            "" => Credentials::new(key, secret),
            token => Credentials::new_with_token(key, secret, token),
        };
        let trust = match setting("ca.crt") {
            "" => None,
            bundle => Some(outbound::Trust::bundle(bundle.as_bytes()).context("ca.crt")?),
        };
        let region = match setting("AWS_DEFAULT_REGION") {
            "" => DEFAULT_REGION.into(),
            region => region.into(),
        };
        let call = outbound::Call { trust, ..outbound::Call::within(REQUEST_MAX) };
        let location = location(setting("RESTIC_REPOSITORY"))?;
        Ok(Probe(Bucket { location, region, credentials, call, connector, pool: Default::default(), n_retries: 0 }))
    }

    /// The bucket, addressed in its region, and whether it has the repository's `config`.
    async fn look(&self) -> Result<(Bucket, bool), Error> {
        match self.0.has("config").await {
            Err(Error::Rejected { region: Some(region), .. }) if region != self.0.region => {
                let moved = self.0.in_region(&region);
                moved.has("config").await.map(|has| (moved.clone(), has))
            }
            has => has.map(|has| (self.0.clone(), has)),
        }
    }

    /// `false` only if the storage reports that there is no such key.
    pub(super) async fn has_config(&self) -> Result<bool> {
        Ok(self.look().await.context("cannot read the repository")?.1)
    }

    /// Checks that nothing would be lost, and removes the keys that an interrupted `restic init` has left. restic
    /// would try such a key first, and fail to decrypt the new repository.
    pub(super) async fn prepare_creation(&self) -> Result<()> {
        let (bucket, has_config) = self.look().await.context("cannot read the repository")?;
        if has_config {
            bail!("another process has just created the repository");
        }
        prepare_creation(&bucket, "").await
    }
}

/// The same for the repository in the directory `start`, which has no `config`.
pub async fn prepare_creation(bucket: &Bucket, start: &str) -> Result<()> {
    for directory in ["snapshots/", "index/", "data/"] {
        match bucket.has_any(&format!("{start}{directory}")).await {
            Ok(false) => {}
            Ok(true) => bail!("the repository has data but no file `config`; restore that file, or use another path"),
            Err(Error::Rejected { code, .. }) if code == "NoSuchBucket" => return Ok(()),
            Err(error) => return Err(error).context("cannot list the repository"),
        }
    }
    let keys = format!("{start}keys/");
    for key in bucket.list(&keys, KEYS_MAX).await.context("cannot list the repository")? {
        let id = key.strip_prefix(&keys).unwrap_or("");
        if id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            bucket.delete(&key).await.context("cannot remove the key of an unfinished repository")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_the_one_that_restic_uses() {
        let prefix = |path: &str| location(&format!("s3:https://s3.test/bucket{path}")).map(|found| found.prefix).ok();
        for (path, expected) in [("", ""), ("/", ""), ("/a//b/", "a/b/"), ("/a%20b/./c/../d", "a b/d/")] {
            assert_eq!(prefix(path).as_deref(), Some(expected));
        }
        assert_eq!(prefix("/../other"), None);
    }
}
