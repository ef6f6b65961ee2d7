//! Serves version 2 of restic's REST protocol from the bucket. A job can add files, but cannot replace or delete any.
//!
//! Protocol: restic.readthedocs.io/en/stable/100_references.html#rest-backend.

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use backup_store::{OBJECT_BYTES_MAX, OBJECTS_MAX, Store, layout};
use bytes::Bytes;
use fairness::{Turn, Turns};
use http::{HeaderMap, StatusCode, header};
use objects::{Status, Value, json};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;

/// Each request holds one file in memory, and restic's have about 16 MiB. One job uses five connections.
const REQUESTS_MAX: usize = 15;
const REQUESTS_PER_NAMESPACE: usize = 5;
const UPLOAD_MAX: Duration = Duration::from_secs(600);
const ERRORS_MAX: usize = 1_000;
const DIRECTORIES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];

pub(in crate::backup) struct Gateway {
    turns: Turns,
    /// One request at a time for each job.
    pub(super) recording: Turns,
    /// By the UID of a job's subject.
    errors: Mutex<BTreeMap<String, String>>,
}

#[derive(Clone, Copy)]
pub(super) struct Repository<'a> {
    pub(super) store: &'a Store,
    pub(super) name: &'a str,
    pub(super) may_add: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Target<'a> {
    Root,
    Config,
    Directory(&'a str),
    File { directory: &'a str, id: &'a str },
}

/// A response keeps its turn until it is sent.
struct Held {
    bytes: Bytes,
    _turn: Turn,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for Gateway {
    fn default() -> Gateway {
        Gateway {
            turns: Turns::new(REQUESTS_MAX, REQUESTS_PER_NAMESPACE),
            recording: Turns::new(REQUESTS_MAX, 1),
            errors: Mutex::default(),
        }
    }
}

impl Target<'_> {
    fn parse(path: &str) -> Option<Target<'_>> {
        let is_id = |id: &str| id.len() == 64 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match path.split_once('/').unwrap_or((path, "")) {
            ("", "") => Some(Target::Root),
            ("config", "") => Some(Target::Config),
            (directory, _) if !DIRECTORIES.contains(&directory) => None,
            (directory, "") => Some(Target::Directory(directory)),
            (directory, id) => is_id(id).then_some(Target::File { directory, id }),
        }
    }

    /// In the layout of restic's S3 backend, so that plain restic can read the bucket.
    fn name(self, repository: &str) -> String {
        let start = layout::repository(repository);
        match self {
            Target::Root => start,
            Target::Config => format!("{start}config"),
            Target::Directory(directory) => format!("{start}{directory}/"),
            Target::File { directory: "data", id } => format!("{start}data/{id:.2}/{id}"),
            Target::File { directory, id } => format!("{start}{directory}/{id}"),
        }
    }
}

fn forbidden(why: &str) -> Status {
    Status::new(403, "Forbidden", why)
}

/// restic gives up at once after a 403, and repeats any other request for minutes.
fn of_storage(error: s3_client::Error) -> Status {
    let is_lasting = matches!(&error, s3_client::Error::Rejected { .. }) && !error.is_temporary();
    Status::new(if is_lasting { 403 } else { 502 }, "BackupFailed", error.to_string())
}

/// The first and the last byte of `bytes=FIRST-[LAST]`.
fn range(headers: &HeaderMap) -> Option<(u64, u64)> {
    let (first, last) = headers.get(header::RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    let first: u64 = first.parse().ok()?;
    let last = if last.is_empty() { first.checked_add(OBJECT_BYTES_MAX as u64 - 1)? } else { last.parse().ok()? };
    (first <= last).then_some((first, last))
}

impl Repository<'_> {
    async fn read(self, name: &str, headers: HeaderMap, turn: Turn) -> Result<Response, Status> {
        let hold = |bytes| Bytes::from_owner(Held { bytes, _turn: turn });
        let found = match range(&headers) {
            None => self.store.bucket.get(name).await.map_err(of_storage)?.map(|bytes| hold(bytes).into_response()),
            Some((first, last)) => {
                let found = match self.store.bucket.get_range(name, first, last).await {
                    // A file that was cut short is damage, and no failure of the storage.
                    Err(s3_client::Error::Rejected { status: StatusCode::RANGE_NOT_SATISFIABLE, .. }) => None,
                    found => found.map_err(of_storage)?,
                };
                found.map(|(bytes, size)| {
                    let sent = format!("bytes {first}-{}/{size}", (first + bytes.len() as u64).saturating_sub(1));
                    (StatusCode::PARTIAL_CONTENT, [(header::CONTENT_RANGE, sent)], hold(bytes)).into_response()
                })
            }
        };
        Ok(found.unwrap_or_else(|| StatusCode::NOT_FOUND.into_response()))
    }

    async fn list(self, name: &str) -> Result<Response, Status> {
        let objects = self.store.bucket.objects(name, OBJECTS_MAX).await.map_err(of_storage)?;
        let entry = |object: &s3_client::Object| json!({"name": object.name.rsplit('/').next(), "size": object.bytes});
        let body = Value::from_iter(objects.iter().map(entry)).to_string();
        Ok(([(header::CONTENT_TYPE, "application/vnd.x.restic.rest.v2")], body).into_response())
    }

    /// A file's name is its digest, so writing it again changes nothing.
    async fn add(self, target: Target<'_>, request: Request) -> Result<(), Status> {
        let body = tokio::time::timeout(UPLOAD_MAX, axum::body::to_bytes(request.into_body(), OBJECT_BYTES_MAX)).await;
        let body = body.map_err(|_| Status::timeout("the upload took too long"))?;
        let body = body.map_err(|error| Status::bad_request(format!("cannot receive a file: {error}")))?;
        if let Target::File { id, .. } = target {
            let hashed = body.clone();
            let digest = tokio::task::spawn_blocking(move || hex::encode(Sha256::digest(&hashed))).await;
            if !digest.is_ok_and(|digest| digest == id) {
                return Err(Status::bad_request("the name of a file must be its SHA-256"));
            }
        }
        let bucket = &self.store.bucket;
        if matches!(target, Target::Config | Target::File { directory: "keys", .. }) {
            if bucket.get(&Target::Config.name(self.name)).await.map_err(of_storage)?.is_some() {
                return Err(forbidden("the repository exists"));
            }
            if target != Target::Config {
                let prepared = disks::restic::prepare_creation(bucket, &Target::Root.name(self.name)).await;
                prepared.map_err(|error| forbidden(&format!("{error:#}")))?;
            }
        }
        bucket.put(&target.name(self.name), body).await.map(drop).map_err(of_storage)
    }

    async fn serve(self, target: Target<'_>, request: Request, turn: Turn) -> Result<Response, Status> {
        let name = target.name(self.name);
        let bucket = &self.store.bucket;
        match (request.method().as_str(), target) {
            ("GET", Target::Directory(_)) => return self.list(&name).await,
            ("GET", Target::Config | Target::File { .. }) => {
                return self.read(&name, request.into_parts().0.headers, turn).await;
            }
            ("HEAD", Target::Config | Target::File { .. }) => {
                return Ok(match bucket.get_range(&name, 0, 0).await.map_err(of_storage)? {
                    Some((_, size)) => [(header::CONTENT_LENGTH, size)].into_response(),
                    None => StatusCode::NOT_FOUND.into_response(),
                });
            }
            _ if !self.may_add => return Err(forbidden("this job can only read")),
            // A bucket has no directories to create.
            ("POST", Target::Root) => {}
            ("POST", Target::Config | Target::File { .. }) => self.add(target, request).await?,
            ("DELETE", Target::File { directory: "locks", .. }) => bucket.delete(&name).await.map_err(of_storage)?,
            _ => return Err(forbidden("a job can only add files")),
        }
        Ok(StatusCode::OK.into_response())
    }
}

impl Gateway {
    /// For any request to the bucket that a namespace causes.
    pub(super) async fn turn(&self, namespace: &str) -> Turn {
        self.turns.take(namespace).await
    }

    pub(super) fn take_error(&self, job: &str) -> Option<String> {
        self.errors.lock().remove(job)
    }

    pub(super) async fn serve(
        &self,
        namespace: &str,
        job: &str,
        repository: Repository<'_>,
        path: &str,
        request: Request,
    ) -> Result<Response, Status> {
        let target = Target::parse(path).ok_or_else(|| Status::bad_request("this is no path in a repository"))?;
        // After a failed upload, restic tries to delete the file.
        let is_cause = request.method() != http::Method::DELETE;
        let served = repository.serve(target, request, self.turn(namespace).await).await;
        if let (Err(status), true) = (&served, is_cause) {
            let mut errors = self.errors.lock();
            if errors.len() >= ERRORS_MAX {
                errors.pop_first();
            }
            errors.insert(job.into(), status.message.to_string());
        }
        served
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_cannot_delete_or_replace_a_file() {
        let destination = trust::Destination { url: "http://127.0.0.1:1/bucket".into(), ..Default::default() };
        let store = Store::new(destination, backup_store::RecoveryKey::generate()).unwrap();
        let status = async |may_add, method: &str, path: &str| {
            let request = Request::builder().method(method).body("other contents".into()).unwrap();
            let repository = Repository { store: &store, name: "uid", may_add };
            Gateway::default().serve("default", "job", repository, path, request).await.unwrap_err().code
        };
        let id = "ab".repeat(32);
        for directory in DIRECTORIES {
            let path = format!("{directory}/{id}");
            assert_eq!(status(false, "DELETE", &path).await, 403);
            assert_eq!(status(false, "POST", &path).await, 403);
            assert_eq!(status(true, "POST", &path).await, 400);
            if directory != "locks" {
                assert_eq!(status(true, "DELETE", &path).await, 403);
            }
        }
        assert_eq!(status(true, "DELETE", "config").await, 403);
    }

    #[test]
    fn a_path_stays_in_its_repository() {
        let id = "ab".repeat(32);
        let name = |path: &str| Target::parse(path).map(|target| target.name("uid"));
        assert_eq!(name(&format!("data/{id}")), Some(format!("volumes/uid/data/ab/{id}")));
        assert_eq!(name(&format!("locks/{id}")), Some(format!("volumes/uid/locks/{id}")));
        assert_eq!(name("snapshots/").as_deref(), Some("volumes/uid/snapshots/"));
        for path in
            ["../x/config", "data/../../x", "/config", "config/x", "locks/%2e%2e", "catalog/", &format!("data/{id}/")]
        {
            assert_eq!(name(path), None, "{path}");
        }
    }
}
