//! The few calls to S3-compatible storage that backups need.
//!
//! An object is absent only if the storage says so. Every other failure is an error.

mod upload;
mod xml;

pub use rusty_s3::Credentials;
pub use upload::{PART_BYTES, Upload};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Uri, header};
use md5::{Digest, Md5};
use rusty_s3::{S3Action, UrlStyle};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;

pub const DEFAULT_REGION: &str = "us-east-1";
/// How long a signature is valid, which allows for clocks that differ.
const SIGNED_FOR: Duration = Duration::from_secs(3_600);
/// S3 can return a page without names before the last one.
const EMPTY_PAGES_MAX: usize = 100;
/// Doubles with each retry.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// No error has a URL, because that contains a signature.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the URL is not of the form https://HOST/BUCKET/PATH")]
    Url,
    #[error("cannot reach the storage: {0}")]
    Unreachable(io::Error),
    /// `region` is the bucket's region, if the response names it.
    #[error("the storage responded with {status} {code}{}", remedy(*status, code))]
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
    pub pool: outbound::Pool,
    /// How often a request is repeated after a failure that S3 documents as temporary.
    pub n_retries: u32,
}

/// An entry of a list.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// Without the location's prefix.
    pub name: String,
    pub bytes: u64,
}

struct Page {
    objects: Vec<Object>,
    next: Option<String>,
}

fn remedy(status: StatusCode, code: &str) -> &'static str {
    match code {
        "NoSuchBucket" => "; create the bucket, or correct the URL",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "; check the access key, its secret and the region",
        "AccessDenied" => {
            "; the access key must be allowed to list, read, write and delete, and the clock must be correct"
        }
        "RequestTimeTooSkewed" => "; correct this host's clock",
        _ if status == StatusCode::INSUFFICIENT_STORAGE || code.ends_with("QuotaExceeded") => "; the storage is full",
        _ => "",
    }
}

impl Error {
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Unreachable(_) => true,
            Error::Rejected { status, code, .. } => {
                [429, 500, 502, 503, 504].contains(&status.as_u16())
                    || ["InternalError", "RequestTimeout", "SlowDown"].contains(&code.as_str())
            }
            Error::Url | Error::Malformed(_) | Error::File(_) => false,
        }
    }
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
    let names: Vec<String> = document.all("Contents/Key").map(name).collect::<Option<_>>()?;
    let sizes: Vec<u64> = document.all("Contents/Size").map(|size| size.parse().ok()).collect::<Option<_>>()?;
    let next = match document.first("IsTruncated") {
        Some("true") => Some(document.first("NextContinuationToken")?),
        Some(_) => None,
        None => document.first("NextContinuationToken"),
    };
    if names.len() != sizes.len() {
        return None;
    }
    let objects = names.into_iter().zip(sizes).map(|(name, bytes)| Object { name, bytes }).collect();
    Some(Page { objects, next: next.map(String::from) })
}

fn unless_absent<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Rejected { status: StatusCode::NOT_FOUND, code, .. }) if code == "NoSuchKey" => Ok(None),
        other => other.map(Some),
    }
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
                let hashed = body.clone();
                let digest = tokio::task::spawn_blocking(move || Md5::digest(&hashed)).await;
                let digest = digest.map_err(|error| Error::File(error.into()))?;
                request = request.header("content-md5", BASE64_STANDARD.encode(digest));
            }
        }
        let request = request.method(method).body(body).map_err(|_| Error::Url)?;
        self.exchange(request).await
    }

    /// Every request of this crate can be repeated.
    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let mut n_retries = 0;
        loop {
            let connection = (self.connector)(request.uri().clone());
            let sent = self.pool.send(&self.call, &self.location.endpoint, connection, request.clone()).await;
            let error = match sent {
                Ok(response) => match rejection(&response) {
                    Some(error) => error,
                    None => return Ok(response),
                },
                Err(error) => Error::Unreachable(error),
            };
            if n_retries == self.n_retries || !error.is_temporary() {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE * (1 << n_retries)).await;
            n_retries += 1;
        }
    }

    /// `None` if the storage reports that there is no such object.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let url = self.signer()?.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        Ok(unless_absent(self.send(Method::GET, url, Bytes::new()).await)?.map(Response::into_body))
    }

    /// The bytes from `first` to `last`, or fewer at the end of the object, and the size of the object.
    pub async fn get_range(&self, name: &str, first: u64, last: u64) -> Result<Option<(Bytes, u64)>, Error> {
        let url = self.signer()?.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        let request = Request::get(url.as_str()).header(header::RANGE, format!("bytes={first}-{last}"));
        let request = request.body(Bytes::new()).map_err(|_| Error::Url)?;
        let Some(response) = unless_absent(self.exchange(request).await)? else { return Ok(None) };
        let n_bytes = response.body().len() as u64;
        let range = response.headers().get(header::CONTENT_RANGE).and_then(|value| value.to_str().ok());
        let size = match range {
            Some(range) => range.rsplit_once('/').and_then(|(_, size)| size.parse::<u64>().ok()),
            // The range covers the object.
            None => (first == 0).then_some(n_bytes),
        };
        match size {
            Some(size) if size.min(last.saturating_add(1)).checked_sub(first) == Some(n_bytes) => {
                Ok(Some((response.into_body(), size)))
            }
            _ => Err(Error::Malformed("range of the object")),
        }
    }

    /// Returns the storage's own time, if it sends one.
    pub async fn put(&self, name: &str, body: Bytes) -> Result<Option<SystemTime>, Error> {
        let url = self.signer()?.put_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        let response = self.send(Method::PUT, url, body).await?;
        let date = response.headers().get(header::DATE).and_then(|value| value.to_str().ok());
        Ok(date.and_then(|date| httpdate::parse_http_date(date).ok()))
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
        match self.get(name).await {
            Err(Error::Rejected { status: StatusCode::NOT_FOUND, code, .. }) if code == "NoSuchBucket" => Ok(false),
            found => Ok(found?.is_some()),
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
        Ok(!page.objects.is_empty() || page.next.is_some())
    }

    /// The objects whose names start with `start`. More than `objects_max` are an error.
    pub async fn objects(&self, start: &str, objects_max: usize) -> Result<Vec<Object>, Error> {
        let mut objects = Vec::new();
        let mut token = None;
        let mut n_empty = 0;
        while objects.len() <= objects_max && n_empty < EMPTY_PAGES_MAX {
            let page = self.page(start, token).await?;
            n_empty += usize::from(page.objects.is_empty());
            objects.extend(page.objects);
            token = page.next;
            if token.is_none() && objects.len() <= objects_max {
                return Ok(objects);
            }
        }
        Err(Error::Malformed("list of objects; it is too long"))
    }

    /// The names of those objects.
    pub async fn list(&self, start: &str, names_max: usize) -> Result<Vec<String>, Error> {
        Ok(self.objects(start, names_max).await?.into_iter().map(|object| object.name).collect())
    }

    /// Deleting an object that does not exist is no error.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let url = self.signer()?.delete_object(Some(&self.credentials), &self.key(name)).sign(SIGNED_FOR);
        unless_absent(self.send(Method::DELETE, url, Bytes::new()).await).map(drop)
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
        Bucket {
            location,
            region: DEFAULT_REGION.into(),
            credentials,
            call,
            connector: direct(),
            pool: Default::default(),
            n_retries: 0,
        }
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
        const CUT: &str = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        for body in ["", "<html/>", "<ListBucketResult><Contents>", ENDLESS, CUT] {
            bucket(move |_| (200, body)).await.list("", 10).await.unwrap_err();
        }
    }

    #[test]
    fn keys_are_decoded_if_the_storage_has_encoded_them() {
        let names = |encoding: &str, key: &str| {
            let body = format!(
                "<ListBucketResult>{encoding}<Contents><Key>{key}</Key><Size>1</Size></Contents></ListBucketResult>"
            );
            parse_page(body.as_bytes(), "a b/").map(|page| Vec::from_iter(page.objects.into_iter().map(|one| one.name)))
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
    async fn an_upload_in_parts_accepts_the_root_element_of_rclone() {
        let bucket =
            bucket(|_| (200, "<InitiateMultipartUpload><UploadId>u</UploadId></InitiateMultipartUpload>")).await;
        let mut upload = bucket.start_upload("file");
        upload.add_part("a".into()).await.unwrap();
        upload.finish("b".into()).await.unwrap();
    }

    #[tokio::test]
    async fn only_a_temporary_failure_is_repeated() {
        use std::sync::atomic::{AtomicUsize, Ordering};
        for (status, expected) in [(503, 2), (403, 1)] {
            let n_requests = Arc::new(AtomicUsize::new(0));
            let counted = n_requests.clone();
            let reply =
                move |_: &_| if counted.fetch_add(1, Ordering::Relaxed) == 0 { (status, "") } else { (200, "") };
            let result = Bucket { n_retries: 3, ..bucket(reply).await }.put("file", Bytes::new()).await;
            assert_eq!((result.is_ok(), n_requests.load(Ordering::Relaxed)), (status == 503, expected));
        }
    }

    #[tokio::test]
    async fn a_range_that_the_storage_ignores_is_an_error() {
        let bucket = bucket(|_| (200, "contents")).await;
        assert_eq!(bucket.get_range("file", 0, 99).await.unwrap(), Some(("contents".into(), 8)));
        bucket.get_range("file", 0, 3).await.unwrap_err();
        bucket.get_range("file", 2, 9).await.unwrap_err();
    }

    #[tokio::test]
    async fn an_error_names_the_region_of_the_bucket() {
        let mut bucket = bucket(|_| (400, "<Error><Code>Wrong</Code><Region>eu-west-1.evil</Region></Error>")).await;
        let Err(Error::Rejected { region: Some(region), .. }) = bucket.has("config").await else { panic!() };
        bucket.location.endpoint = "https://s3.amazonaws.com".into();
        assert_eq!(bucket.in_region(&region).location.endpoint, "https://s3.eu-west-1.amazonaws.com");
    }
}
