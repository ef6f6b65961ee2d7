//! Runs the costly work of a request at a low priority, so that it does not delay the node's other requests and pods.

use fairness::Turn;
use stdx::contain::{self, Unit};
use tokio::sync::oneshot;

const NICENESS: i32 = 5;

/// `None` if the work panics, or no thread can be started. The turn is held until the work ends.
///
/// It uses a new thread, because raising a thread's priority again needs privileges.
pub(super) async fn run<T: Send + 'static>(turn: Turn, work: impl FnOnce() -> T + Send + 'static) -> Option<(T, Turn)> {
    let (sender, receiver) = oneshot::channel();
    let in_thread = move || {
        // On Linux this affects only the calling thread. It fails if the priority is lower already.
        let _ = rustix::process::setpriority_process(None, NICENESS);
        drop(sender.send(contain::run(Unit::Connection, work).ok().map(|result| (result, turn))));
    };
    std::thread::Builder::new().name("ingress-work".into()).spawn(in_thread).ok()?;
    receiver.await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_work_has_a_low_priority() {
        let turn = fairness::Turns::new(1, 1).take("n").await;
        let (niceness, _) = run(turn, || rustix::process::getpriority_process(None).unwrap()).await.unwrap();
        assert!(niceness >= NICENESS);
    }
}
