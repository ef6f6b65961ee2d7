//! The few calls to S3-compatible storage that backups need.
//!
//! An object is absent only if the storage says so. Every other failure is an error.

mod xml;

pub use rusty_s3::Credentials;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Uri, header};
use md5::{Digest, Md5};
use rusty_s3::{S3Action, UrlStyle};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

pub const DEFAULT_REGION: &str = "us-east-1";
const PART_BYTES: u64 = 16 << 20;
/// How long a signature is valid, which allows for clocks that differ.
const SIGNED_FOR: Duration = Duration::from_secs(3_600);
/// A page has up to 1,000 names.
const PAGES_MAX: usize = 100;

/// No error has a URL, because that contains a signature.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the URL is not of the form https://HOST/BUCKET/PATH")]
    Url,
    #[error("cannot reach the storage: {0}")]
    Unreachable(io::Error),
    /// `region` is the bucket's region, if the response names it.
    #[error("the storage responded with {status} {code}")]
    Rejected { status: StatusCode, code: String, region: Option<String> },
    #[error("the storage sent no valid {0}")]
    Malformed(&'static str),
    #[error("cannot read the file: {0}")]
    File(io::Error),
}

/// A directory in a bucket.
#[derive(Clone, Debug, PartialEq)]
pub struct Location {
    /// `https://HOST`.
    pub endpoint: String,
    pub bucket: String,
    /// Empty, or it ends with `/`.
    pub prefix: String,
}

/// Opens the connection for a URL.
pub type Connector = Arc<dyn Fn(Uri) -> BoxFuture<'static, io::Result<TcpStream>> + Send + Sync>;

#[derive(Clone)]
pub struct Bucket {
    pub location: Location,
    pub region: String,
    pub credentials: Credentials,
    pub call: outbound::Call,
    pub connector: Connector,
}

struct Page {
    /// Without the location's prefix.
    names: Vec<String>,
    next: Option<String>,
}

pub fn direct() -> Connector {
    Arc::new(|uri| Box::pin(async move { outbound::connect(&uri).await }))
}

impl Location {
    pub fn parse(url: &str) -> Result<Location, Error> {
        let url = outbound::parse_url(url).map_err(|_| Error::Url)?;
        let (scheme, host) = url.scheme_str().zip(url.authority()).ok_or(Error::Url)?;
        let path = url.path().trim_matches('/');
        let (bucket, prefix) = match path.split_once('/') {
            Some((bucket, rest)) => (bucket, format!("{rest}/")),
            None => (path, String::new()),
        };
        if bucket.is_empty() {
            return Err(Error::Url);
        }
        Ok(Location { endpoint: format!("{scheme}://{host}"), bucket: bucket.into(), prefix })
    }
}

/// The server chooses this text, and it appears in events and in host names.
fn word(text: &str) -> String {
    text.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '-').take(80).collect()
}

fn rejection(response: &Response<Bytes>) -> Option<Error> {
    // The completion of an upload can fail after its status was sent.
    let body = xml::Document::parse(response.body(), "Error");
    if response.status().is_success() && body.is_none() {
        return None;
    }
    let field = |path: &str| body.as_ref()?.first(path).map(word);
    let in_header = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok()).map(word);
    let (code, region) = (field("Code").unwrap_or_default(), in_header.or(field("Region")));
    Some(Error::Rejected { status: response.status(), code, region })
}

fn parse_page(body: &[u8], prefix: &str) -> Option<Page> {
    let document = xml::Document::parse(body, "ListBucketResult")?;
    let is_encoded = document.first("EncodingType") == Some("url");
    let name = |key: &str| {
        if !is_encoded {
            return key.strip_prefix(prefix).map(String::from);
        }
        let key = key.replace('+', " ");
        percent_encoding::percent_decode_str(&key).decode_utf8_lossy().strip_prefix(prefix).map(String::from)
    };
    let names = document.all("Contents/Key").map(name).collect::<Option<_>>()?;
    let next = document.first("NextContinuationToken").filter(|token| !token.is_empty()).map(String::from);
    Some(Page { names, next })
}

impl Bucket {
    fn signer(&self) -> Result<rusty_s3::Bucket, Error> {
        let endpoint = self.location.endpoint.parse().map_err(|_| Error::Url)?;
        rusty_s3::Bucket::new(endpoint, UrlStyle::Path, self.location.bucket.clone(), self.region.clone())
            .map_err(|_| Error::Url)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.location.prefix)
    }

    async fn send(&self, method: Method, url: impl AsRef<str>, body: Bytes) -> Result<Response<Bytes>, Error> {
        let mut request = Request::builder().uri(url.as_ref());
        if [Method::POST, Method::PUT].contains(&method) {
            // Some stores require the length of an empty body, and a bucket with object lock requires a checksum.
            request = request.header(header::CONTENT_LENGTH, body.len());
            if !body.is_empty() {
                request = request.header("content-md5", BASE64_STANDARD.encode(Md5::digest(&body)));
            }
        }
        let request = request.method(method).body(body).map_err(|_| Error::Url)?;
        let connection = (self.connector)(request.uri().clone());
        let response = self.call.send_over(connection, request).await.map_err(Error::Unreachable)?;
        rejection(&response).map_or(Ok(response), Err)
    }

    /// The same bucket, addressed in the region that an error has named.
    pub fn in_region(&self, region: &str) -> Bucket {
        let mut moved = Bucket { region: region.into(), ..self.clone() };
        if let Some(scheme) = self.location.endpoint.strip_suffix("://s3.amazonaws.com") {
            moved.location.endpoint = format!("{scheme}://s3.{region}.amazonaws.com");
        }
        moved
    }

    /// Whether a small object exists. It is read, because the response to `HEAD` has no error code.
    pub async fn has(&self, name: &str) -> Result<bool, Error> {
        let url = self.signer()?.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        match self.send(Method::GET, url, Bytes::new()).await {
            Ok(_) => Ok(true),
            Err(Error::Rejected { status: StatusCode::NOT_FOUND, code, .. })
                if ["NoSuchKey", "NoSuchBucket"].contains(&code.as_str()) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn page(&self, start: &str, token: Option<String>) -> Result<Page, Error> {
        let signer = self.signer()?;
        let mut list = signer.list_objects_v2(Some(&self.credentials));
        list.with_prefix(self.key(start));
        if let Some(token) = token {
            list.with_continuation_token(token);
        }
        let response = self.send(Method::GET, list.sign(SIGNED_FOR), Bytes::new()).await?;
        parse_page(response.body(), &self.location.prefix).ok_or(Error::Malformed("list of objects"))
    }

    /// Whether any name starts with `start`.
    pub async fn has_any(&self, start: &str) -> Result<bool, Error> {
        let page = self.page(start, None).await?;
        Ok(!page.names.is_empty() || page.next.is_some())
    }

    /// The names that start with `start`. More than `names_max` are an error.
    pub async fn list(&self, start: &str, names_max: usize) -> Result<Vec<String>, Error> {
        let (mut names, mut token) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let page = self.page(start, token).await?;
            names.extend(page.names);
            if names.len() > names_max {
                break;
            }
            token = page.next;
            if token.is_none() {
                return Ok(names);
            }
        }
        Err(Error::Malformed("list of objects; it is too long"))
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let url = self.signer()?.delete_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        self.send(Method::DELETE, url, Bytes::new()).await.map(drop)
    }

    /// The copy appears completely or not at all.
    pub async fn upload(&self, name: &str, path: &Path) -> Result<(), Error> {
        let (signer, key, credentials) = (self.signer()?, self.key(name), Some(&self.credentials));
        let file = tokio::fs::File::open(path).await.map_err(Error::File)?;
        let url = signer.create_multipart_upload(credentials, &key).sign(SIGNED_FOR);
        let created = self.send(Method::POST, url, Bytes::new()).await?;
        let created = xml::Document::parse(created.body(), "InitiateMultipartUploadResult");
        let id = created.as_ref().and_then(|created| created.first("UploadId")).ok_or(Error::Malformed("UploadId"))?;
        let sent = self.send_parts(&key, id, file).await;
        if sent.is_err() {
            let url = signer.abort_multipart_upload(credentials, &key, id).sign(SIGNED_FOR);
            drop(self.send(Method::DELETE, url, Bytes::new()).await);
        }
        sent
    }

    async fn send_parts(&self, key: &str, id: &str, mut file: tokio::fs::File) -> Result<(), Error> {
        let (signer, credentials, mut tags) = (self.signer()?, Some(&self.credentials), Vec::new());
        for number in 1..=u16::MAX {
            let mut part = Vec::new();
            if (&mut file).take(PART_BYTES).read_to_end(&mut part).await.map_err(Error::File)? == 0 {
                break;
            }
            let url = signer.upload_part(credentials, key, number, id).sign(SIGNED_FOR);
            let sent = self.send(Method::PUT, url, part.into()).await?;
            let tag = sent.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok());
            tags.push(tag.ok_or(Error::Malformed("ETag"))?.to_string());
        }
        let completion = signer.complete_multipart_upload(credentials, key, id, tags.iter().map(String::as_str));
        let url = completion.sign(SIGNED_FOR);
        let body = completion.body().map_err(|_| Error::Malformed("ETag"))?;
        self.send(Method::POST, url, body.into()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Reply = (u16, &'static str);

    async fn bucket(reply: impl Fn(&http::request::Parts) -> Reply + Clone + Send + Sync + 'static) -> Bucket {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let location = Location::parse(&format!("http://{}/bucket/r", listener.local_addr().unwrap())).unwrap();
        let router = axum::Router::new().fallback(move |head: http::request::Parts, _: Bytes| {
            let (status, body) = reply(&head);
            std::future::ready((StatusCode::from_u16(status).unwrap(), [(header::ETAG, "e")], body))
        });
        tokio::spawn(axum::serve(listener, router).into_future());
        let (credentials, call) = (Credentials::new("a", "b"), outbound::Call::within(Duration::from_secs(60)));
        Bucket { location, region: DEFAULT_REGION.into(), credentials, call, connector: direct() }
    }

    #[tokio::test]
    async fn an_object_is_absent_only_if_the_storage_says_so() {
        for (reply, expected) in [
            ((200, "contents"), Some(true)),
            ((404, "<Error><Code>NoSuchKey</Code></Error>"), Some(false)),
            ((404, "<html>a proxy's page</html>"), None),
            ((403, "<Error><Code>AccessDenied</Code></Error>"), None),
            ((500, "<Error><Code>NoSuchKey</Code></Error>"), None),
            ((200, "<Error><Code>InternalError</Code></Error>"), None),
        ] {
            assert_eq!(bucket(move |_| reply).await.has("config").await.ok(), expected, "{reply:?}");
        }
    }

    #[tokio::test]
    async fn a_list_that_cannot_be_read_is_not_empty() {
        const ENDLESS: &str = "<ListBucketResult><NextContinuationToken>t</NextContinuationToken></ListBucketResult>";
        for body in ["", "<html/>", "<ListBucketResult><Contents>", ENDLESS] {
            bucket(move |_| (200, body)).await.list("", 10).await.unwrap_err();
        }
    }

    #[test]
    fn keys_are_decoded_if_the_storage_has_encoded_them() {
        let names = |encoding: &str, key: &str| {
            let body = format!("<ListBucketResult>{encoding}<Contents><Key>{key}</Key></Contents></ListBucketResult>");
            parse_page(body.as_bytes(), "a b/").map(|page| page.names)
        };
        assert_eq!(names("<EncodingType>url</EncodingType>", "a+b%2Fc%2B").unwrap(), ["c+"]);
        assert_eq!(names("", "a b/c+%41&amp;").unwrap(), ["c+%41&"]);
        assert_eq!(names("", "other/c"), None);
    }

    #[tokio::test]
    async fn an_upload_has_lengths_and_checksums_and_needs_no_namespace() {
        let strict = |head: &http::request::Parts| {
            if !head.headers.contains_key(header::CONTENT_LENGTH) {
                return (411, "");
            }
            if head.method == Method::PUT && head.headers["content-md5"] != "kAFQmDzST7DWlj99KOF/cg==" {
                return (400, "");
            }
            (200, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>")
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "abc").unwrap();
        bucket(strict).await.upload("file", file.path()).await.unwrap();
    }

    #[tokio::test]
    async fn an_error_names_the_region_of_the_bucket() {
        let mut bucket = bucket(|_| (400, "<Error><Code>Wrong</Code><Region>eu-west-1.evil</Region></Error>")).await;
        let Err(Error::Rejected { region: Some(region), .. }) = bucket.has("config").await else { panic!() };
        bucket.location.endpoint = "https://s3.amazonaws.com".into();
        assert_eq!(bucket.in_region(&region).location.endpoint, "https://s3.eu-west-1.amazonaws.com");
    }
}
