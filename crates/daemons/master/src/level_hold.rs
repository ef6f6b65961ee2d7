//! Keeps the feature level from rising while `balsa upgrade` can still roll back.

use anyhow::{Context, Result};
use member::files::{DataDir, LEVEL_HOLD};
use raft_node::Node;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Reports this build's feature level to the leader, but no more than the level in the hold file while that exists.
pub(crate) fn serve(node: &Node, dir: &DataDir) -> Result<()> {
    let Some(text) = dir.read(LEVEL_HOLD)? else {
        node.serve();
        return Ok(());
    };
    let path = dir.path(LEVEL_HOLD);
    let level: u32 = text.trim().parse().with_context(|| format!("{} must contain a feature level", path.display()))?;
    tracing::info!(level, "holding the feature level until `balsa upgrade finish`");
    if level < state::FEATURE_LEVEL_MIN {
        tracing::error!(file = %path.display(), "this version cannot serve at the held level; delete the file to let it rise");
    }
    node.serve_up_to(level);
    let node = node.clone();
    tokio::spawn(async move {
        while tokio::fs::try_exists(&path).await.unwrap_or(true) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        node.serve();
    });
    Ok(())
}
