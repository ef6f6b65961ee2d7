//! Copies scheduled backups to S3-compatible storage, and deletes old copies.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::{Method, Request, Response};
use member::config::S3;
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Credentials, S3Action, UrlStyle};
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncReadExt;

const PART_BYTES: u64 = 16 << 20;
const REQUEST_MAX: Duration = Duration::from_secs(300);
/// How long a signature is valid, which allows for clocks that differ.
const SIGNED_FOR: Duration = Duration::from_secs(3_600);

pub(super) struct Bucket {
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    /// Empty, or it ends with `/`.
    prefix: String,
}

fn credentials(text: &str) -> Option<Credentials> {
    let value = |wanted: &str| {
        let mut pairs = text.lines().filter_map(|line| line.trim_start_matches('\u{feff}').split_once('='));
        let (_, value) =
            pairs.find(|(key, _)| key.trim().trim_start_matches("export ").eq_ignore_ascii_case(wanted))?;
        Some(value.trim().trim_matches(['"', '\'']))
    };
    Some(Credentials::new(value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?))
}

/// The error has no URL, because that contains a signature.
async fn send(method: Method, url: impl AsRef<str>, body: impl Into<Bytes>) -> Result<Response<Bytes>> {
    let request = Request::builder().method(method).uri(url.as_ref()).body(body.into())?;
    let response = outbound::Call::within(REQUEST_MAX).send(request).await.context("cannot reach backup.s3.url")?;
    let text = String::from_utf8_lossy(response.body());
    // The completion of an upload can fail after its status was sent.
    if !response.status().is_success() || text.contains("<Error>") {
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')).map_or("", |(code, _)| code);
        bail!("backup.s3.url responded with {} {code:.80}", response.status());
    }
    Ok(response)
}

impl Bucket {
    async fn open(config: &S3) -> Result<Bucket> {
        let text = tokio::fs::read_to_string(&config.credentials_file)
            .await
            .context("cannot read backup.s3.credentialsFile")?;
        let credentials =
            credentials(&text).context("backup.s3.credentialsFile lacks AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY")?;
        let url = outbound::parse_url(&config.url)?;
        let path = url.path().trim_matches('/');
        let (name, prefix) =
            path.split_once('/').map_or((path, String::new()), |(name, rest)| (name, format!("{rest}/")));
        let endpoint =
            format!("{}://{}", url.scheme_str().unwrap_or(""), url.authority().map_or("", |host| host.as_str()));
        let region = config.region.clone().unwrap_or_else(|| "us-east-1".into());
        let bucket = rusty_s3::Bucket::new(endpoint.parse()?, UrlStyle::Path, name.to_string(), region)?;
        Ok(Bucket { bucket, credentials, prefix })
    }

    async fn send_parts(&self, key: &str, id: &str, path: &Path) -> Result<()> {
        let (mut file, mut tags, credentials) =
            (tokio::fs::File::open(path).await?, Vec::new(), Some(&self.credentials));
        for number in 1..=u16::MAX {
            let mut part = Vec::new();
            if (&mut file).take(PART_BYTES).read_to_end(&mut part).await? == 0 {
                break;
            }
            let sent =
                send(Method::PUT, self.bucket.upload_part(credentials, key, number, id).sign(SIGNED_FOR), part).await?;
            tags.push(sent.headers().get("etag").context("the storage sent no ETag")?.to_str()?.to_string());
        }
        let completion = self.bucket.complete_multipart_upload(credentials, key, id, tags.iter().map(String::as_str));
        send(Method::POST, completion.sign(SIGNED_FOR), completion.body()).await.map(drop)
    }

    /// `select` receives the names of all files, and returns those to delete.
    pub(super) async fn delete_from(&self, select: impl FnOnce(Vec<String>) -> Vec<String>) -> Result<()> {
        let (mut names, mut next, credentials) = (Vec::new(), None::<String>, Some(&self.credentials));
        loop {
            let mut list = self.bucket.list_objects_v2(credentials);
            list.with_prefix(format!("{}balsa-", self.prefix));
            next.take().into_iter().for_each(|token| list.with_continuation_token(token));
            let response = send(Method::GET, list.sign(SIGNED_FOR), "").await?;
            let page = ListObjectsV2::parse_response(str::from_utf8(response.body())?)?;
            // A key may be percent-encoded. The name of a backup has nothing that would be.
            names.extend(
                page.contents.iter().filter_map(|object| Some(object.key[object.key.rfind("balsa-")?..].to_string())),
            );
            next = page.next_continuation_token.filter(|token| !token.is_empty());
            if next.is_none() {
                break;
            }
        }
        for name in select(names) {
            let url = self.bucket.delete_object(credentials, &format!("{}{name}", self.prefix)).sign(SIGNED_FOR);
            send(Method::DELETE, url, "").await.with_context(|| format!("cannot delete the copy {name}"))?;
        }
        Ok(())
    }
}

/// The copy appears completely or not at all.
pub(super) async fn upload(config: &S3, path: &Path) -> Result<Bucket> {
    let own = Bucket::open(config).await?;
    let (key, credentials) =
        (format!("{}{}", own.prefix, path.file_name().unwrap_or_default().display()), Some(&own.credentials));
    let created =
        send(Method::POST, own.bucket.create_multipart_upload(credentials, &key).sign(SIGNED_FOR), "").await?;
    let created = CreateMultipartUpload::parse_response(str::from_utf8(created.body())?)?;
    if let Err(error) = own.send_parts(&key, created.upload_id(), path).await {
        let abort = own.bucket.abort_multipart_upload(credentials, &key, created.upload_id()).sign(SIGNED_FOR);
        drop(send(Method::DELETE, abort, "").await);
        return Err(error);
    }
    Ok(own)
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
