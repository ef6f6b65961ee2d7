//! What a request does, and the access that it needs. Authorization, audit and execution all read these values.

use crate::{Request, Verb};
use authz::{Attributes, Verdict};
use objects::Status;
use objects::selector::FieldSelector;
use state::View;

/// The handler of a verb on a subresource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    GetScale,
    List,
    Watch,
    Create,
    Update,
    Delete,
    DeleteCollection,
    Bind,
    Evict,
    IssueToken,
    Log,
    /// `exec` and `attach`.
    Exec,
    PortForward,
    Proxy,
    Metrics,
}

const UPDATES: &[Verb] = &[Verb::Update, Verb::Patch];
/// WebSocket clients open a stream with GET, and SPDY clients with POST.
const OPENS: &[Verb] = &[Verb::Get, Verb::Create];

/// The subresource, its verbs, and their handler. Each kind lists the subresources that it has.
const OPERATIONS: &[(&str, &[Verb], Operation)] = &[
    ("", &[Verb::Get], Operation::Get),
    ("", &[Verb::List], Operation::List),
    ("", &[Verb::Watch], Operation::Watch),
    ("", &[Verb::Create], Operation::Create),
    ("", UPDATES, Operation::Update),
    ("", &[Verb::Delete], Operation::Delete),
    ("", &[Verb::DeleteCollection], Operation::DeleteCollection),
    ("status", &[Verb::Get], Operation::Get),
    ("status", UPDATES, Operation::Update),
    ("scale", &[Verb::Get], Operation::GetScale),
    ("scale", UPDATES, Operation::Update),
    ("approval", &[Verb::Get], Operation::Get),
    ("approval", UPDATES, Operation::Update),
    ("ephemeralcontainers", &[Verb::Get], Operation::Get),
    ("ephemeralcontainers", UPDATES, Operation::Update),
    ("resize", &[Verb::Get], Operation::Get),
    ("resize", UPDATES, Operation::Update),
    ("finalize", UPDATES, Operation::Update),
    ("binding", &[Verb::Create], Operation::Bind),
    ("eviction", &[Verb::Create], Operation::Evict),
    ("token", &[Verb::Create], Operation::IssueToken),
    ("log", &[Verb::Get], Operation::Log),
    ("exec", OPENS, Operation::Exec),
    ("attach", OPENS, Operation::Exec),
    ("portforward", OPENS, Operation::PortForward),
    ("proxy", &[Verb::Get, Verb::Create, Verb::Update, Verb::Patch, Verb::Delete], Operation::Proxy),
    ("metrics", &[Verb::Get], Operation::Metrics),
    ("stats", &[Verb::Get], Operation::Metrics),
];

impl Operation {
    pub(crate) fn of(request: &Request) -> Option<Operation> {
        let row =
            OPERATIONS.iter().find(|(name, verbs, _)| *name == request.subresource && verbs.contains(&request.verb));
        row.map(|(.., operation)| *operation)
    }

    /// Whether admission reviews it as a CONNECT.
    pub(crate) fn connects(self) -> bool {
        matches!(self, Operation::Exec | Operation::PortForward | Operation::Proxy)
    }
}

impl Request {
    /// The only object that the request can read or change, or an empty name if there can be several. A list or a
    /// watch is restricted to this name, whichever way the client gave it.
    pub fn target_name(&self) -> String {
        if !self.name.is_empty() || !matches!(self.verb, Verb::List | Verb::Watch) {
            return self.name.clone();
        }
        match FieldSelector::parse(&self.options.field_selector, self.served.kind.selectable) {
            Ok(fields) => fields.name().unwrap_or("").into(),
            // The request fails later.
            Err(_) => String::new(),
        }
    }
}

/// Checks the rights that do not depend on the body. A face calls this before it reads the body.
pub fn authorize(request: &Request, view: &View) -> Result<(), Status> {
    require(request, request.verb, view)?;
    // A stream into a container is opened by a GET too, but running a command is not a read.
    if request.verb == Verb::Get && matches!(Operation::of(request), Some(Operation::Exec | Operation::PortForward)) {
        require(request, Verb::Create, view)?;
    }
    Ok(())
}

/// Checks the right to use `verb` on the target of the request.
pub(crate) fn require(request: &Request, verb: Verb, view: &View) -> Result<(), Status> {
    let kind = request.served.kind;
    let resource = match request.subresource.as_str() {
        "" => kind.plural.to_string(),
        subresource => format!("{}/{subresource}", kind.plural),
    };
    // The RoleBindings in a namespace can grant reading the Namespace itself.
    let reads_namespace = kind.id == objects::registry::NAMESPACE && verb == Verb::Get;
    let attributes = Attributes {
        verb: verb.name(),
        group: request.served.group,
        resource,
        namespace: if reads_namespace { &request.name } else { &request.namespace },
        name: &request.target_name(),
        path: "",
    };
    match authz::authorize(view, &request.identity, &attributes) {
        Verdict::Yes(_) => Ok(()),
        Verdict::No(why) => Err(Status::forbidden(kind, &request.name, &why)),
    }
}
