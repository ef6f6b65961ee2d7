//! Runs the CPU-heavy parts of requests away from the threads that serve other requests, a few at a time.

use crate::protection::Gates;
use objects::Status;
use std::sync::OnceLock;
use stdx::contain::{self, Unit};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// Work on less JSON than this takes about a millisecond.
const LIGHT_BYTES_MAX: usize = 32 << 10;
/// Work on more JSON than this can take tens of megabytes.
const SLOW_BYTES_MAX: usize = 256 << 10;
/// A master raises its priority for the sake of heartbeats. Large requests must not starve the host's other programs.
const LARGE_NICENESS: i32 = 5;

static PREPARE_THREAD: OnceLock<fn()> = OnceLock::new();

/// Sets the function that each low-priority thread calls first. Only the first call has an effect.
pub fn prepare_low_priority_threads(prepare: fn()) {
    PREPARE_THREAD.get_or_init(|| prepare);
}

/// How much a piece of work can cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    Light,
    /// It can take long, but needs little memory.
    Slow,
    Large,
}

impl Weight {
    /// The weight of parsing and changing this much JSON.
    pub fn of_bytes(n_bytes: usize) -> Weight {
        match n_bytes {
            0..LIGHT_BYTES_MAX => Weight::Light,
            LIGHT_BYTES_MAX..SLOW_BYTES_MAX => Weight::Slow,
            _ => Weight::Large,
        }
    }
}

pub(crate) struct Pool {
    slow: Semaphore,
    large: Semaphore,
    /// The sizes of `slow` and `large`.
    n_slots: [usize; 2],
    /// A user occupies at most half of the slow slots.
    users: Gates,
}

impl Pool {
    pub(crate) fn new() -> Pool {
        let n_cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let n_per_user = (n_cpus / 2).max(1);
        let n_slots = [2 * n_per_user, (n_cpus / 8).max(1)];
        let [slow, large] = n_slots.map(Semaphore::new);
        Pool { slow, large, n_slots, users: Gates::new(n_per_user) }
    }

    pub(crate) async fn run<T: Send>(
        &self,
        weight: Weight,
        user: &str,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, Status> {
        // The simulator has one thread.
        if weight == Weight::Light || Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
            return Ok(work());
        }
        let _turn = crate::finish::unless_abandoned(self.users.wait(user)).await?;
        if weight == Weight::Slow {
            let _slot = self.slow.acquire().await;
            return Ok(in_place(work).await);
        }
        let _slot = self.large.acquire().await;
        in_place(|| at_low_priority(work)).await
    }

    /// Waits for the work that has started or is queued. Later work waits forever.
    pub(crate) async fn drain(&self) {
        for (slots, n_slots) in [&self.slow, &self.large].into_iter().zip(self.n_slots) {
            if let Ok(all) = slots.acquire_many(n_slots as u32).await {
                all.forget();
            }
        }
    }
}

/// Returns on one of the runtime's workers. Until then, the runtime could shut down while the task is being polled, and
/// the task's next timer would panic.
async fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let result = tokio::task::block_in_place(work);
    tokio::task::yield_now().await;
    result
}

/// Uses a new thread, because raising a thread's priority again needs privileges.
fn at_low_priority<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, Status> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("large-request".into()).spawn_scoped(scope, || {
            if let Some(prepare) = PREPARE_THREAD.get() {
                prepare();
            }
            // On Linux this affects only the calling thread. It fails if the priority is lower already.
            let _ = rustix::process::setpriority_process(None, LARGE_NICENESS);
            contain::run(Unit::Request, work)
        });
        let joined = thread.map_err(|error| Status::unavailable(format!("cannot start a thread: {error}")))?.join();
        let result = joined.unwrap_or_else(|payload| std::panic::resume_unwind(payload));
        result.map_err(|panic| Status::internal(panic.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    /// Shuts a runtime down while a request with a deadline does heavy work.
    fn panics_at_shutdown(weight: Weight) -> bool {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
        let (pool, (started, has_started), (release, released)) =
            (Arc::new(Pool::new()), mpsc::channel(), mpsc::channel());
        let own = pool.clone();
        let request = runtime.spawn(async move {
            let work = own.run(weight, "user", move || started.send(()).map(|()| released.recv()));
            tokio::time::timeout(Duration::from_secs(3_600), work).await
        });
        has_started.recv().unwrap();
        runtime.block_on(async {
            let mut drain = std::pin::pin!(pool.drain());
            assert!(futures::poll!(&mut drain).is_pending());
            release.send(()).unwrap();
            drain.await;
        });
        drop(runtime);
        futures::executor::block_on(request).is_err_and(|error| error.is_panic())
    }

    #[test]
    fn a_drained_pool_lets_the_runtime_shut_down() {
        for weight in [Weight::Slow, Weight::Large] {
            assert!(!panics_at_shutdown(weight));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heavy_work_blocks_neither_the_runtime_nor_another_user() {
        for weight in [Weight::Slow, Weight::Large] {
            let (pool, (release, released)) = (Arc::new(Pool::new()), mpsc::channel());
            let (started, has_started) = tokio::sync::oneshot::channel();
            let own = pool.clone();
            let busy = tokio::spawn(async move {
                let work = move || started.send(()).map(|()| released.recv());
                own.run(weight, "busy", work).await
            });
            has_started.await.unwrap();
            tokio::spawn(async move { pool.run(Weight::Slow, "other", move || release.send(7)).await })
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            assert_eq!(busy.await.unwrap().unwrap(), Ok(Ok(7)));
        }
    }
}
