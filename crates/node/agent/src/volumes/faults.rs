//! Lets a test stop or fail a step of an operation on a volume.
//!
//! `BALSA_DEV_VOLUME_FAULTS` names a directory. The file `STEP.before` or `STEP.after` there applies once. With the text
//! `hold`, the step waits until the file is gone. With a number, it fails with that `errno`. The worker renames the file to
//! `reached` when it gets there.

use anyhow::Result;
use disks::Cancel;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;
use volume_moves::steps::Step;

static DIRECTORY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("BALSA_DEV_VOLUME_FAULTS").map(Into::into));

async fn pass(step: Step, moment: &str, cancel: &Cancel) -> Result<()> {
    let Some(directory) = &*DIRECTORY else { return Ok(()) };
    let reached = directory.join("reached");
    if std::fs::rename(directory.join(format!("{step:?}.{moment}")), &reached).is_err() {
        return Ok(());
    }
    if let Ok(number) = std::fs::read_to_string(&reached)?.trim().parse() {
        return Err(std::io::Error::from_raw_os_error(number).into());
    }
    while reached.exists() && (step.is_cleanup() || cancel.check().is_ok()) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

pub(super) async fn around<T>(step: Step, cancel: &Cancel, work: impl Future<Output = Result<T>>) -> Result<T> {
    pass(step, "before", cancel).await?;
    let value = work.await?;
    pass(step, "after", cancel).await.map(|()| value)
}
