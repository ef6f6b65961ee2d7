//! The connection to the masters: the session, its streams, and what is reported over it.

pub(crate) mod epoch;
pub(crate) mod events;
pub(crate) mod frames;
pub(crate) mod inbox;
pub(crate) mod masters;
pub(crate) mod session;
pub(crate) mod streams;
