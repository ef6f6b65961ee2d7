//! Writes an object of any size. It appears completely or not at all.
//!
//! S3 allows 10,000 parts of at least 5 MiB. Some stores also require that all parts but the last have the same size.

use crate::{Bucket, Error, SIGNED_FOR, xml};
use bytes::Bytes;
use http::{Method, header};
use rusty_s3::S3Action;
use std::path::Path;
use tokio::io::AsyncReadExt;

/// Enough for an object of 156 GiB.
pub const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u16 = 10_000;

/// After an error, `abort` must follow, or the storage keeps the parts.
pub struct Upload<'a> {
    bucket: &'a Bucket,
    name: &'a str,
    /// `None` until the first part, because an object of one part needs only one request.
    id: Option<String>,
    tags: Vec<String>,
}

impl Bucket {
    pub fn start_upload<'a>(&'a self, name: &'a str) -> Upload<'a> {
        Upload { bucket: self, name, id: None, tags: Vec::new() }
    }

    pub async fn upload(&self, name: &str, path: &Path) -> Result<(), Error> {
        let mut upload = self.start_upload(name);
        let sent = upload.send_file(path).await;
        if sent.is_err() {
            upload.abort().await;
        }
        sent
    }
}

impl Upload<'_> {
    async fn send_file(&mut self, path: &Path) -> Result<(), Error> {
        let mut file = tokio::fs::File::open(path).await.map_err(Error::File)?;
        let size = file.metadata().await.map_err(Error::File)?.len();
        let part_bytes = PART_BYTES.max(size.div_ceil(PARTS_MAX.into()));
        loop {
            let mut part = Vec::new();
            let n_bytes = (&mut file).take(part_bytes).read_to_end(&mut part).await.map_err(Error::File)?;
            if (n_bytes as u64) < part_bytes {
                return self.finish(part.into()).await;
            }
            self.add_part(part.into()).await?;
        }
    }

    async fn id(&mut self) -> Result<String, Error> {
        if let Some(id) = &self.id {
            return Ok(id.clone());
        }
        let bucket = self.bucket;
        let key = bucket.key(self.name);
        let url = bucket.signer()?.create_multipart_upload(Some(&bucket.credentials), &key).sign(SIGNED_FOR);
        let created = bucket.send(Method::POST, url, Bytes::new()).await?;
        // S3 appends `Result` to this name, and rclone does not.
        let created = xml::Document::parse(created.body(), "InitiateMultipartUpload");
        let id = created.as_ref().and_then(|created| created.first("UploadId")).ok_or(Error::Malformed("UploadId"))?;
        Ok(self.id.insert(id.into()).clone())
    }

    pub async fn add_part(&mut self, part: Bytes) -> Result<(), Error> {
        let number = u16::try_from(self.tags.len() + 1).ok().filter(|number| *number <= PARTS_MAX);
        let number = number.ok_or(Error::File(std::io::ErrorKind::FileTooLarge.into()))?;
        let id = self.id().await?;
        let bucket = self.bucket;
        let key = bucket.key(self.name);
        let url = bucket.signer()?.upload_part(Some(&bucket.credentials), &key, number, &id).sign(SIGNED_FOR);
        let sent = bucket.send(Method::PUT, url, part).await?;
        let tag = sent.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok());
        self.tags.push(tag.ok_or(Error::Malformed("ETag"))?.into());
        Ok(())
    }

    /// `rest` can be empty.
    pub async fn finish(&mut self, rest: Bytes) -> Result<(), Error> {
        let bucket = self.bucket;
        let Some(id) = self.id.clone() else { return bucket.put(self.name, rest).await.map(drop) };
        if !rest.is_empty() {
            self.add_part(rest).await?;
        }
        let signer = bucket.signer()?;
        let key = bucket.key(self.name);
        let tags = self.tags.iter().map(String::as_str);
        let completion = signer.complete_multipart_upload(Some(&bucket.credentials), &key, &id, tags);
        let url = completion.sign(SIGNED_FOR);
        let body = completion.body().map_err(|_| Error::Malformed("ETag"))?;
        bucket.send(Method::POST, url, body.into()).await.map(drop)
    }

    pub async fn abort(self) {
        let bucket = self.bucket;
        let (Some(id), Ok(signer)) = (self.id, bucket.signer()) else { return };
        let url =
            signer.abort_multipart_upload(Some(&bucket.credentials), &bucket.key(self.name), &id).sign(SIGNED_FOR);
        // The error of the upload is the one to report.
        drop(bucket.send(Method::DELETE, url, Bytes::new()).await);
    }
}
