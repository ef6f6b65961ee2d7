//! What this master's automatic backups share: the recovery key, the bucket, and the settings that hold both.

use super::{Contents, manifest};
use anyhow::{Context, Result, bail};
use backup_store::{RecoveryKey, Store};
use front::Front;
use image_registry::Registry;
use member::config::MasterConfig;
use member::files::{DataDir, Identity};
use parking_lot::Mutex;
use raft_node::Node;
use state::{Outcome, Txn, View};
use std::path::PathBuf;
use std::sync::Arc;
use trust::{Backups, Trust};

/// Of a write that conflicts with others.
const ATTEMPTS_MAX: usize = 10;

pub(crate) struct Keeper {
    pub(super) front: Front,
    pub(super) identity: Identity,
    pub(super) images: Arc<Registry>,
    pub(super) dir: DataDir,
    pub(super) local: super::local::Local,
    pub(super) gateway: super::bucket::gateway::Gateway,
    /// This master saves, verifies and prunes in the bucket one at a time.
    pub(super) bucket_turn: tokio::sync::Mutex<()>,
    node: Node,
    store: Mutex<Option<Arc<Store>>>,
}

impl Keeper {
    pub(crate) fn new(
        config: &MasterConfig,
        identity: &Identity,
        front: &Front,
        node: &Node,
        images: &Arc<Registry>,
    ) -> Arc<Keeper> {
        let key_file: PathBuf =
            config.key_file().path.with_file_name(format!("recovery-{:.8}.key", identity.cluster_id));
        Arc::new(Keeper {
            front: front.clone(),
            identity: identity.clone(),
            images: images.clone(),
            dir: DataDir(config.data_dir.clone()),
            local: super::local::Local::new(key_file),
            gateway: Default::default(),
            bucket_turn: Default::default(),
            node: node.clone(),
            store: Mutex::default(),
        })
    }

    /// The state, without image layers.
    pub(super) fn contents(&self, view: View) -> Contents {
        let manifest = manifest(&self.identity.cluster_id, self.identity.epoch, &self.node, self.front.now());
        Contents { view, manifest, images: None }
    }

    pub(super) fn ancestry(&self, view: &View) -> Vec<u64> {
        Trust::of(view).unwrap_or_default().backups.ancestry(self.identity.epoch)
    }

    /// `None` if the cluster has no bucket.
    pub(super) fn store(&self, view: &View) -> Result<Option<Arc<Store>>> {
        let trust = Trust::of(view).unwrap_or_default();
        let Some(destination) = &trust.backups.destination else { return Ok(None) };
        let mut cached = self.store.lock();
        if cached.as_ref().is_none_or(|store| store.destination != *destination) {
            let key = RecoveryKey::parse(&trust.backups.recovery_key)?;
            *cached = Some(Arc::new(Store::new(destination.clone(), key)?));
        }
        Ok(cached.clone())
    }

    pub(super) fn required_store(&self, view: &View) -> Result<Arc<Store>> {
        self.store(view)?.context(api::backup_policy::NO_BUCKET)
    }

    /// Proposes what `plan` makes of the current state, and plans again after a conflict.
    pub(super) async fn write(&self, plan: impl Fn(&View) -> Result<Txn>) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let txn = plan(&self.front.store.read().await?)?;
            if txn.ops.is_empty() || matches!(self.front.store.propose(txn).await?, Outcome::Applied(_)) {
                return Ok(());
            }
        }
        bail!("the state keeps changing; try again")
    }

    pub(super) async fn change_settings(&self, edit: impl Fn(&mut Backups)) -> Result<()> {
        self.write(|view| {
            let stored = view.get(&trust::key()).context("the cluster is not initialized")?;
            let mut secret = stored.value();
            let before = Trust::read(&secret).backups;
            let mut settings = before.clone();
            edit(&mut settings);
            if settings != before {
                settings.write(&mut secret)?;
            }
            Ok(Txn { ops: Vec::from_iter(api::change(stored, secret)), ..Txn::default() })
        })
        .await
    }

    /// Creates the key in a cluster from before level 7, and records the current epoch.
    pub(super) async fn recovery_key(&self) -> Result<RecoveryKey> {
        self.change_settings(|settings| {
            if settings.recovery_key.is_empty() {
                settings.recovery_key = RecoveryKey::generate().text();
            }
            settings.epochs = settings.ancestry(self.identity.epoch);
        })
        .await?;
        RecoveryKey::parse(&Trust::of(&self.front.store.read().await?).unwrap_or_default().backups.recovery_key)
    }
}
