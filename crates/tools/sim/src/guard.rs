//! The fence guard of a simulated machine. Like the real one, it outlives the worker but not a reboot.

use crate::Twin;
use crate::cluster::Cluster;
use crate::hollow::Machine;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Guard {
    pub(crate) machine: Arc<Machine>,
    pub(crate) cluster: Weak<Cluster>,
    pub(crate) worker: usize,
    pub(crate) started: Instant,
}

impl Guard {
    async fn enforce(self, uid: String) {
        loop {
            let Some(until_ms) = self.machine.leases.lock().get(&uid).copied() else { return };
            let Some(cluster) = self.cluster.upgrade().filter(|cluster| cluster.twin != Some(Twin::Unguarded)) else {
                return;
            };
            if until_ms <= runtime::guard::Guard::now_ms(&self) {
                self.machine.kill_pod(&uid, cluster.workers.now(self.worker));
            }
            drop(cluster);
            sleep(CHECK_EVERY).await;
        }
    }
}

impl runtime::guard::Guard for Guard {
    fn now_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }

    fn leases(&self) -> std::io::Result<BTreeMap<String, i64>> {
        Ok(self.machine.leases.lock().clone())
    }

    fn set(&self, uid: &str, until_ms: i64) -> std::io::Result<()> {
        if self.machine.leases.lock().insert(uid.into(), until_ms).is_none() {
            tokio::spawn(self.clone().enforce(uid.into()));
        }
        Ok(())
    }

    fn clear(&self, uid: &str) {
        self.machine.leases.lock().remove(uid);
    }
}
