//! Keeps a panic in the edge process within one connection, request or query.

use stdx::contain::{self, Unit};

/// The work, which ends at a panic. The shared state of the servers is replaced whole, so nothing is left half changed.
pub async fn contained(work: impl Future) {
    drop(contain::future(Unit::Connection, work).await);
}

/// Starts a task with a boundary.
pub fn spawn(work: impl Future + Send + 'static) {
    // Each level of a nested future would hold another copy of a large one.
    tokio::spawn(contained(Box::pin(work)));
}

/// Starts the tasks of HTTP/2 connections.
#[derive(Clone, Copy)]
pub struct Executor;

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, work: F) {
        spawn(work);
    }
}
