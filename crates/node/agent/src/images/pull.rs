//! One pull of an image: tries each login, and fails only if the download stops making progress.

use super::logins::Credential;
use podlife::image_grants::Grant;
use runtime::Runtime;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(30);
/// 20 checks are ten minutes. Unpacking a layer shows no progress, and a large one can take several minutes.
const IDLE_CHECKS_MAX: u32 = 20;

/// Returns the grants that the pull has earned.
pub(crate) async fn with_logins(
    runtime: &dyn Runtime,
    image: &str,
    logins: &[Credential],
) -> Result<Vec<Grant>, String> {
    let mut result = Ok(vec![Grant::Everyone]);
    if logins.is_empty() {
        runtime.pull_image(image, None).await.map_err(|error| error.to_string())?;
    }
    for credential in logins {
        result = runtime.pull_image(image, Some(&credential.login)).await.map(|()| credential.grants.clone());
        if result.is_ok() {
            break;
        }
    }
    result.map_err(|error| error.to_string())
}

/// Runs `pull` for as long as the number that `progress` returns keeps changing.
pub(crate) async fn unless_stalled<T, F: Future<Output = u64>>(
    pull: impl Future<Output = Result<T, String>>,
    progress: impl Fn() -> F,
) -> Result<T, String> {
    let stalled = async {
        let (mut last, mut idle) = (0, 0);
        while idle < IDLE_CHECKS_MAX {
            tokio::time::sleep(CHECK_EVERY).await;
            let now = progress().await;
            idle = if std::mem::replace(&mut last, now) == now { idle + 1 } else { 0 };
        }
    };
    tokio::select! {
        biased;
        result = pull => result,
        () = stalled => Err(format!("the pull made no progress for {} s", (CHECK_EVERY * IDLE_CHECKS_MAX).as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_pull_without_progress_times_out() {
        let pull = || async {
            tokio::time::sleep(Duration::from_secs(7_200)).await;
            Ok(())
        };
        let start = tokio::time::Instant::now();
        assert_eq!(unless_stalled(pull(), || async { start.elapsed().as_secs() }).await, Ok(()));
        assert_eq!(unless_stalled(pull(), || async { 7 }).await, Err("the pull made no progress for 600 s".into()));
    }
}
