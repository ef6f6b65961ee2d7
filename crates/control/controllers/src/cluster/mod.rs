//! Controllers for nodes, namespaces, storage, garbage collection and default objects.

pub(crate) mod aggregation;
pub(crate) mod defaults;
pub(crate) mod definitions;
pub(crate) mod eviction;
pub(crate) mod extension_auth;
pub(crate) mod fencing;
pub(crate) mod garbage;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod pods;
pub(crate) mod policies;
pub(crate) mod previews;
pub(crate) mod quota;
pub(crate) mod silence;
pub(crate) mod storage;
