//! How the catalog is stored: one `ImageRecord` for each entry, named `REPOSITORY@TYPE@DIGEST` or `REPOSITORY@tag@TAG`.

use crate::Error;
use objects::registry::IMAGE_RECORD;
use objects::{Key, Record, Revision, Timestamp, json};
use oci::{Digest, Manifest, Repository};
use serde::{Deserialize, Serialize};
use state::{Check, Op, Txn, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Every transaction rewrites this record of its namespace, so that a decision on an older catalog is rejected.
const VERSION: &str = "version";
/// Of one namespace. Every master holds them in memory.
const RECORDS_MAX: usize = 20_000;
const RECORD_BYTES_MAX: usize = 16 << 20;
/// In one transaction: with the longest names, less than 1 MiB.
pub(crate) const CHANGES_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Layer(Digest),
    Manifest(Digest),
    Tag(String),
    Hold(Digest),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Entry {
    /// The repository may use the file with this digest. An image's configuration counts as a layer.
    Layer {
        digest: Digest,
        size: u64,
    },
    Manifest {
        digest: Digest,
        media_type: String,
        content: String,
        pushed: Timestamp,
    },
    Tag {
        tag: String,
        digest: Digest,
        pushed: Timestamp,
    },
    /// A push in progress needs this layer or manifest.
    Hold {
        digest: Digest,
        until: Timestamp,
    },
}

/// A record as it is kept in memory.
#[derive(Debug)]
pub(crate) struct Parsed {
    pub(crate) entry: Entry,
    pub(crate) manifest: Option<Arc<Manifest>>,
    pub(crate) revision: Revision,
}

/// What one transaction writes to a repository. `None` removes an entry.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Changes(pub(crate) BTreeMap<Name, Option<Entry>>);

impl Changes {
    pub(crate) fn put(&mut self, entry: Entry) {
        let name = match &entry {
            Entry::Layer { digest, .. } => Name::Layer(*digest),
            Entry::Manifest { digest, .. } => Name::Manifest(*digest),
            Entry::Tag { tag, .. } => Name::Tag(tag.clone()),
            Entry::Hold { digest, .. } => Name::Hold(*digest),
        };
        self.0.insert(name, Some(entry));
    }

    pub(crate) fn removing(names: impl IntoIterator<Item = Name>) -> Changes {
        Changes(names.into_iter().map(|name| (name, None)).collect())
    }
}

fn key(repository: &Repository, name: &Name) -> Key {
    let rest = match name {
        Name::Layer(digest) => format!("layer@{digest}"),
        Name::Manifest(digest) => format!("manifest@{digest}"),
        Name::Tag(tag) => format!("tag@{tag}"),
        Name::Hold(digest) => format!("hold@{digest}"),
    };
    Key::new(IMAGE_RECORD, &repository.namespace, &format!("{}@{rest}", repository.name))
}

/// `None` for the version and the push addresses.
pub(crate) fn repository_of(key: &Key) -> Option<Repository> {
    Some(Repository { namespace: key.namespace.to_string(), name: key.name.split_once('@')?.0.into() })
}

pub(crate) fn of_repository<'a>(view: &'a View, repository: &'a Repository) -> impl Iterator<Item = &'a Arc<Record>> {
    let start = Key::new(IMAGE_RECORD, &repository.namespace, &format!("{}@", repository.name));
    let following = view.list(IMAGE_RECORD, &repository.namespace, Some(&start));
    following.take_while(move |record| record.key.name.starts_with(start.name.as_str()))
}

pub(crate) fn parse(record: &Record) -> Result<Arc<Parsed>, Error> {
    #[derive(Deserialize)]
    struct Stored {
        entry: Entry,
    }
    let parsed = record.derived(|| {
        let Stored { entry } = serde_json::from_slice(&record.json).ok()?;
        let manifest = match &entry {
            Entry::Manifest { media_type, content, .. } => {
                Some(Manifest::parse(content.as_bytes(), media_type).ok()?.into())
            }
            _ => None,
        };
        Some(Arc::new(Parsed { entry, manifest, revision: record.header.revision }))
    });
    Option::clone(&parsed).ok_or_else(|| Error::Internal(format!("{} cannot be read", record.key)))
}

pub(crate) fn get(view: &View, repository: &Repository, name: &Name) -> Result<Option<Entry>, Error> {
    view.get(&key(repository, name)).map(|record| Ok(parse(record)?.entry.clone())).transpose()
}

fn write(view: &View, key: Key, entry: Option<&Entry>) -> Op {
    let object =
        objects::record::encode(&json!({"metadata": {"name": key.name, "namespace": key.namespace}, "entry": entry}));
    match view.get(&key) {
        Some(old) => Op::Update { key, assumed: old.header.revision, object },
        None => Op::Create { key, object },
    }
}

/// `view` must be the one on which the changes were decided.
pub(crate) fn transaction(
    view: &View,
    repository: &Repository,
    changes: &Changes,
    now: Timestamp,
) -> Result<Txn, Error> {
    let namespace = repository.namespace.as_str();
    let mut ops = vec![write(view, Key::new(IMAGE_RECORD, namespace, VERSION), None)];
    for (name, entry) in &changes.0 {
        let key = key(repository, name);
        match entry {
            Some(entry) => ops.push(write(view, key, Some(entry))),
            None => ops.extend(view.get(&key).map(|old| Op::Delete { key, assumed: old.header.revision })),
        }
    }
    if ops.iter().any(|op| matches!(op, Op::Create { .. })) {
        let sizes = || view.list(IMAGE_RECORD, namespace, None).map(|record| record.json.len());
        if sizes().count() >= RECORDS_MAX || sizes().sum::<usize>() >= RECORD_BYTES_MAX {
            return Err(Error::TooManyRecords);
        }
    }
    Ok(Txn { ops, checks: vec![Check::NamespaceActive(namespace.into())], stamp: now, ..Txn::default() })
}
