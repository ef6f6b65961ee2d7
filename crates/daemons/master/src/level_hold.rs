//! Keeps the feature level from rising while `balsa upgrade` can still roll back, and until this master has a backup.

use crate::backup::Keeper;
use anyhow::{Context, Result};
use member::files::{DataDir, LEVEL_HOLD};
use raft_node::Node;
use std::sync::Arc;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(5);

/// Returns when this master has a backup of the level in force, or when that is already its own.
async fn back_up(node: &Node, keeper: &Keeper) {
    loop {
        let Ok(view) = node.store().read().await else {
            tokio::time::sleep(CHECK_EVERY).await;
            continue;
        };
        let level = view.state().feature_level();
        drop(view);
        if level >= member::feature_level() {
            return;
        }
        match keeper.save_level(level).await {
            Ok(path) => return tracing::info!(path = %path.display(), "saved a backup before the feature level rises"),
            Err(error) => tracing::error!("the feature level cannot rise, because no backup was saved: {error:#}"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Reports this build's feature level to the leader, but no more than the level in the hold file while that exists.
/// A cluster that `is_new` has no earlier version to return to.
pub(crate) fn serve(node: &Node, dir: &DataDir, keeper: &Arc<Keeper>, is_new: bool) -> Result<()> {
    let path = dir.path(LEVEL_HOLD);
    let held = dir.read(LEVEL_HOLD)?.map(|text| text.trim().parse::<u32>()).transpose();
    let held = held.with_context(|| format!("{} must contain a feature level", path.display()))?;
    let in_force = node.store().view().state().feature_level();
    if held.is_none() && (is_new || in_force >= member::feature_level()) {
        node.serve();
        return Ok(());
    }
    if let Some(level) = held {
        tracing::info!(level, "holding the feature level until `balsa upgrade finish`");
        if level < state::FEATURE_LEVEL_MIN {
            tracing::error!(file = %path.display(), "this version cannot serve at the held level; delete the file to let it rise");
        }
    }
    node.serve_up_to(held.unwrap_or(in_force));
    let node = node.clone();
    let keeper = keeper.clone();
    tokio::spawn(async move {
        // An upgrade that is held can fail long before its end.
        if held.is_some() {
            back_up(&node, &keeper).await;
        }
        while tokio::fs::try_exists(&path).await.unwrap_or(true) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        back_up(&node, &keeper).await;
        node.serve();
    });
    Ok(())
}
