//! Lists: selectors, pages, and what a resourceVersion asks for.
//!
//! Rules: kubernetes.io/docs/reference/using-api/api-concepts (resource versions, retrieving large
//! results in chunks).

use crate::read::in_served_form;
use crate::{Reply, Request, Step};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use objects::selector::{FieldSelector, Selector};
use objects::{Key, Kind, Record, Revision, Served, Status};
use state::{ListError, View};
use std::ops::ControlFlow;
use std::sync::Arc;

/// A page of objects. Items are the stored bytes, never re-encoded.
#[derive(Debug, Clone)]
pub struct ListReply {
    pub served: Served,
    pub revision: Revision,
    pub items: Vec<Bytes>,
    pub continue_token: String,
    pub remaining: Option<u64>,
    /// Of the deletions, if the items were deleted.
    pub warnings: Vec<String>,
}

/// Which objects of a kind a list or watch is about.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter {
    pub(crate) namespace: String,
    pub(crate) labels: Selector,
    pub(crate) fields: FieldSelector,
}

impl Filter {
    pub(crate) fn of(request: &Request) -> Result<Filter, Status> {
        let wrong = |option: &'static str| move |why: String| Status::bad_request(why).at(option);
        let labels = Selector::parse(&request.options.label_selector).map_err(wrong("labelSelector"))?;
        let mut selector = request.options.field_selector.clone();
        if request.served.group == "events.k8s.io" {
            selector = objects::kinds::core::stored_event_selector(&selector);
        }
        let mut fields =
            FieldSelector::parse(&selector, request.served.kind.selectable).map_err(wrong("fieldSelector"))?;
        // The request was authorized for this name only.
        let name = request.target_name();
        if !name.is_empty() {
            fields = fields.and_name(&name);
        }
        Ok(Filter { namespace: request.namespace.clone(), labels, fields })
    }

    /// Whether it is about all of its namespace, or of all namespaces.
    fn is_whole(&self) -> bool {
        self.labels.0.is_empty() && self.fields.is_empty()
    }

    /// The one node whose pods it is about.
    fn node(&self, kind: &Kind) -> Option<&str> {
        self.fields.node_name().filter(|node| kind.id == objects::registry::POD && !node.is_empty())
    }

    pub(crate) fn matches(&self, record: &Record) -> bool {
        (self.namespace.is_empty() || record.key.namespace == self.namespace)
            && self.labels.matches(&record.header.labels)
            && self.fields.matches(record)
    }
}

pub(crate) fn expired(error: ListError) -> Status {
    match error {
        ListError::Compacted { asked, oldest } => Status::expired(asked.0, oldest.0),
        ListError::Future { asked, current } => Status {
            retry_after_s: Some(1),
            ..Status::timeout(format!("Too large resource version: {asked}, current: {current}"))
        },
    }
}

/// In a continue token: the list goes on at whichever revision is current.
const CURRENT: Revision = Revision(0);

fn token(revision: Revision, last: &Key) -> String {
    URL_SAFE_NO_PAD.encode(format!("{revision}\n{}\n{}", last.namespace, last.name))
}

fn parse_token(token: &str, request: &Request) -> Result<(Revision, Key), Status> {
    let invalid = || Status::bad_request("continue key is not valid: it was not issued by this server").at("continue");
    let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| invalid())?;
    let text = String::from_utf8(bytes).map_err(|_| invalid())?;
    let mut parts = text.splitn(3, '\n');
    let (Some(revision), Some(namespace), Some(name)) = (parts.next(), parts.next(), parts.next()) else {
        return Err(invalid());
    };
    let revision = revision.parse().map_err(|_| invalid())?;
    Ok((Revision(revision), Key::new(request.served.kind.id, namespace, name)))
}

/// The revision at which a list goes on, if its continue token is one.
pub fn continues_at(request: &Request) -> Option<Revision> {
    parse_token(&request.options.continue_token, request).ok().map(|(revision, _)| revision).filter(|at| *at != CURRENT)
}

/// The first step of a list, which is the only one of a short one.
pub(crate) fn list(request: &Request, view: &View) -> Result<Step, Status> {
    let (kind, options) = (request.served.kind, &request.options);
    let filter = Filter::of(request)?;
    let (view, start) = if options.continue_token.is_empty() {
        match (options.resource_version, options.resource_version_match.as_str()) {
            (Some(revision), "Exact") if revision > 0 => (view.at(kind.id, Revision(revision)).map_err(expired)?, None),
            (None, "Exact" | "NotOlderThan") => {
                let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
                return Err(request.verb.invalid_option("resourceVersionMatch", why.into()));
            }
            (Some(0), "Exact") => {
                let why = "resourceVersionMatch \"Exact\" is forbidden for resourceVersion \"0\"";
                return Err(request.verb.invalid_option("resourceVersionMatch", why.into()));
            }
            _ => (view.clone(), None),
        }
    } else {
        let (revision, key) = parse_token(&options.continue_token, request)?;
        let gone = |error: ListError| match expired(error) {
            status if status.code == 410 => Status { continue_token: Some(token(CURRENT, &key).into()), ..status },
            status => status,
        };
        let view = if revision == CURRENT { view.clone() } else { view.at(kind.id, revision).map_err(gone)? };
        (view, Some(key))
    };
    let limit = if options.limit == 0 { usize::MAX } else { options.limit };
    let (served, items) = (request.served, Vec::new());
    Ok(Listing { served, view, filter, limit, seen: start, items, last: None, n_beyond: 0 }.go_on())
}

/// Records that one step of a list looks at: a quarter of a millisecond where none of them is in the processor's cache.
const STEP_RECORDS: usize = 256;
/// And that it counts, behind a page that is full: for that the tree is walked, and no record read.
const STEP_COUNTED: usize = 16 * STEP_RECORDS;

/// A list in the making. It is made in steps, between which its shell lets others work, and all of one view.
#[derive(Debug)]
pub struct Listing {
    served: Served,
    view: View,
    filter: Filter,
    limit: usize,
    /// The last record that was looked at, here or for an earlier page.
    seen: Option<Key>,
    items: Vec<Bytes>,
    /// The last of a page that is full.
    last: Option<Key>,
    /// Matches behind that one.
    n_beyond: u64,
}

impl Listing {
    /// The next step: the answer, or this again.
    pub fn go_on(mut self) -> Step {
        match self.gather() {
            ControlFlow::Continue(()) => Step::List(Box::new(self)),
            ControlFlow::Break(()) => Step::Answer(Reply::List(self.reply())),
        }
    }

    /// Looks at the next records; breaks when it has all it needs.
    fn gather(&mut self) -> ControlFlow<()> {
        let is_whole = self.filter.is_whole();
        let mut records = candidates(&self.view, self.served.kind, &self.filter, self.seen.take());
        let n_records_max = match self.last {
            // They are few, and their index is read from its start.
            _ if self.filter.node(self.served.kind).is_some() => usize::MAX,
            Some(_) if is_whole => STEP_COUNTED,
            Some(_) | None => STEP_RECORDS,
        };
        for n in 1..=n_records_max {
            let Some(record) = records.next() else { return ControlFlow::Break(()) };
            if n == n_records_max {
                self.seen = Some(record.key.clone());
            }
            if !is_whole && !self.filter.matches(record) {
                continue;
            }
            if self.last.is_none() {
                self.items.push(in_served_form(&self.served, record));
                self.last = (self.items.len() == self.limit).then(|| record.key.clone());
                continue;
            }
            self.n_beyond += 1;
            // With a selector the rest is not counted, as in Kubernetes.
            if !is_whole {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    fn reply(self) -> ListReply {
        let (revision, goes_on) = (self.view.revision(), self.n_beyond > 0);
        ListReply {
            served: self.served,
            revision,
            items: self.items,
            continue_token: self.last.filter(|_| goes_on).map(|last| token(revision, &last)).unwrap_or_default(),
            remaining: (goes_on && self.filter.is_whole()).then_some(self.n_beyond),
            warnings: Vec::new(),
        }
    }
}

/// The records after `start` that are worth filtering: one by name, a node's pods by index, or a whole range.
fn candidates<'a>(
    view: &'a View,
    kind: &Kind,
    filter: &'a Filter,
    start: Option<Key>,
) -> Box<dyn Iterator<Item = &'a Arc<Record>> + 'a> {
    let after = start.clone();
    let is_after = move |record: &&Arc<Record>| after.as_ref().is_none_or(|start| record.key > *start);
    match (filter.fields.name(), filter.node(kind)) {
        (Some(name), _) if !kind.namespaced || !filter.namespace.is_empty() => {
            let key = Key::new(kind.id, &filter.namespace, name);
            Box::new(view.get(&key).into_iter().filter(is_after))
        }
        (_, Some(node)) => Box::new(view.pods_of_node(node).filter(is_after)),
        _ => Box::new(view.list(kind.id, &filter.namespace, start.as_ref())),
    }
}

/// Bytes of a list that are sent together, at least: enough that a chunk's own cost does not show.
const CHUNK_BYTES: usize = 64 << 10;

impl ListReply {
    /// The list as JSON, piece by piece: the items' bytes with an envelope around them. What a list of a
    /// hundred thousand objects takes beside the stored bytes is one piece.
    pub fn chunks(self) -> impl Iterator<Item = Bytes> {
        self.chunks_with(Vec::extend_from_slice)
    }

    /// The same, with a function that writes each item.
    pub fn chunks_with(self, write: fn(&mut Vec<u8>, &[u8])) -> impl Iterator<Item = Bytes> {
        let mut metadata = objects::json!({"resourceVersion": self.revision.to_string()});
        if !self.continue_token.is_empty() {
            metadata["continue"] = self.continue_token.into();
        }
        if let Some(remaining) = self.remaining {
            metadata["remainingItemCount"] = remaining.into();
        }
        let head = format!(
            "{{\"kind\":\"{}\",\"apiVersion\":\"{}\",\"metadata\":{metadata},\"items\":[",
            if self.served.kind.list_kind.is_empty() {
                format!("{}List", self.served.kind.kind)
            } else {
                self.served.kind.list_kind.into()
            },
            self.served.api_version()
        );
        let (mut items, mut pending, mut first) = (self.items.into_iter(), Some(head.into_bytes()), true);
        std::iter::from_fn(move || {
            let mut out = pending.take()?;
            for item in items.by_ref() {
                if !std::mem::take(&mut first) {
                    out.push(b',');
                }
                write(&mut out, &item);
                if out.len() >= CHUNK_BYTES {
                    // With room for the item that fills it, if that is like this one.
                    pending = Some(Vec::with_capacity(CHUNK_BYTES + 1 + item.len()));
                    return Some(out.into());
                }
            }
            out.extend_from_slice(b"]}");
            Some(out.into())
        })
    }

    /// All of it.
    pub fn to_json(self) -> Bytes {
        self.chunks()
            .fold(Vec::new(), |mut all, chunk| {
                all.extend_from_slice(&chunk);
                all
            })
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::registry;

    fn of(items: Vec<Bytes>) -> ListReply {
        let served = registry::find_served("", "v1", "configmaps").expect("a kind of the core group");
        ListReply {
            served,
            revision: Revision(7),
            items,
            continue_token: String::new(),
            remaining: Some(3),
            warnings: Vec::new(),
        }
    }

    #[test]
    fn a_list_is_the_same_in_one_piece_and_in_many() {
        for n in [0, 1, 2, 200] {
            let item = Bytes::from(format!("{{\"data\":\"{}\"}}", "x".repeat(1000)));
            let list = of(vec![item; n]);
            let chunks: Vec<Bytes> = list.clone().chunks().collect();
            assert_eq!(chunks.len(), 1 + n * 1011 / CHUNK_BYTES, "{n} items");
            let value: objects::Value = serde_json::from_slice(&chunks.concat()).expect("the pieces make JSON");
            assert_eq!(value["items"].as_array().map(Vec::len), Some(n));
            assert_eq!(value["metadata"], objects::json!({"resourceVersion": "7", "remainingItemCount": 3}));
            assert_eq!(list.to_json(), chunks.concat());
        }
    }
}
