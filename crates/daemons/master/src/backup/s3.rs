//! Copies scheduled backups to S3-compatible storage, and deletes old copies.

use anyhow::{Context, Result};
use member::config::S3;
use s3_client::{Bucket, Credentials, DEFAULT_REGION, Location};
use std::path::Path;
use std::time::Duration;

const REQUEST_MAX: Duration = Duration::from_secs(300);
const NAMES_MAX: usize = 100_000;

fn credentials(text: &str) -> Option<Credentials> {
    let value = |wanted: &str| {
        let mut pairs = text.lines().filter_map(|line| line.trim_start_matches('\u{feff}').split_once('='));
        let (_, value) =
            pairs.find(|(key, _)| key.trim().trim_start_matches("export ").eq_ignore_ascii_case(wanted))?;
        Some(value.trim().trim_matches(['"', '\'']))
    };
    Some(Credentials::new(value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?))
}

async fn open(config: &S3) -> Result<Bucket> {
    let text =
        tokio::fs::read_to_string(&config.credentials_file).await.context("cannot read backup.s3.credentialsFile")?;
    let credentials =
        credentials(&text).context("backup.s3.credentialsFile lacks AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY")?;
    Ok(Bucket {
        location: Location::parse(&config.url).context("backup.s3.url")?,
        region: config.region.clone().unwrap_or_else(|| DEFAULT_REGION.into()),
        credentials,
        call: outbound::Call::within(REQUEST_MAX),
        connector: s3_client::direct(),
        pool: outbound::Pool::default(),
        n_retries: 2,
    })
}

pub(super) async fn upload(config: &S3, path: &Path) -> Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    open(config).await?.upload(&name, path).await.context("backup.s3.url")
}

/// `select` receives the names of all backups, and returns those to delete.
pub(super) async fn delete(config: &S3, select: impl FnOnce(Vec<String>) -> Vec<String>) -> Result<()> {
    let bucket = open(config).await?;
    for name in select(bucket.list("balsa-", NAMES_MAX).await.context("cannot list the copies")?) {
        bucket.delete(&name).await.with_context(|| format!("cannot delete the copy {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_from_environment_and_profile_files() {
        for text in [
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b=\n",
            "\u{feff}export AWS_ACCESS_KEY_ID=\"a\"\r\nexport AWS_SECRET_ACCESS_KEY='b='\r\n",
            "[default]\naws_access_key_id = a\naws_secret_access_key = b=",
        ] {
            let read = credentials(text).unwrap();
            assert_eq!((read.key(), read.secret()), ("a", "b="), "{text}");
        }
        assert!(credentials("AWS_ACCESS_KEY_ID=a").is_none());
    }
}
