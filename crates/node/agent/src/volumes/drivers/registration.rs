//! Prepares the kubelet's directory for drivers, and tells the masters which drivers run here.

use crate::Options;
use crate::volumes::State;
use crate::volumes::calls::call;
use nix::mount::{MsFlags, mount};
use objects::Event;
use objects::volumes::protocol::{Call, NodeInfo};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

const RETRY: Duration = Duration::from_secs(2);
/// A driver that has not registered this long after the start of the worker has gone away.
const REGISTRATION_MAX: Duration = Duration::from_secs(30);

/// A driver mounts in its container, and the mount must appear on the host.
pub(super) fn prepare(options: &Options, root: &Path) -> io::Result<()> {
    options.host.drivers.add(objects::volumes::SIZED_DRIVER, disks::driver(disks::Store::in_data_dir(&options.dir)));
    for name in [plugins::STAGES, plugins::PODS] {
        crate::volumes::create_dir(&root.join(name), 0o750)?;
    }
    if !runtime::mounts::Table::read()?.containing(&root.canonicalize()?).is_some_and(|mount| mount.is_shared) {
        mount(Some(root), root, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
        mount(None::<&str>, root, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?;
    }
    Ok(())
}

fn node_info(info: &plugins::api::csi::Info) -> NodeInfo {
    let topology = info.accessible_topology.iter().flat_map(|topology| topology.segments.clone()).collect();
    NodeInfo { node_id: info.node_id.clone(), volumes_max: info.max_volumes_per_node, topology }
}

pub(crate) async fn keep(state: &State) {
    let (mut drivers, mut sessions) =
        (state.options.host.drivers.0.subscribe(), state.volume_calls.sessions.subscribe());
    // What this session has told the masters about each driver that has ever registered.
    let mut told: BTreeMap<String, Option<Option<NodeInfo>>> = BTreeMap::new();
    let mut reported = String::new();
    let withdraw_at = tokio::time::Instant::now() + REGISTRATION_MAX;
    let mut must_withdraw = state.options.host.kubelet_dir.is_some();
    loop {
        let current: BTreeMap<String, NodeInfo> = drivers
            .borrow_and_update()
            .iter()
            .filter_map(|(name, one)| Some((name.clone(), node_info(one.info.as_ref()?))))
            .collect();
        for name in current.keys() {
            told.entry(name.clone()).or_default();
        }
        let mut has_failed = false;
        for (name, known) in &mut told {
            let info = current.get(name).cloned();
            if known.as_ref() == Some(&info) {
                continue;
            }
            match call(state, Call::Register { driver: name.clone(), info: info.clone() }).await {
                Ok(()) => *known = Some(info),
                Err(why) => {
                    has_failed = true;
                    if std::mem::replace(&mut reported, why.clone()) != why {
                        state
                            .events
                            .about_node(Event::warning("DriverNotRegistered", format!("CSI driver {name}: {why}")));
                    }
                }
            }
        }
        tokio::select! {
            biased;
            // The Node may have been created again.
            _ = sessions.changed() => {
                told.values_mut().for_each(|known| *known = None);
                must_withdraw = state.options.host.kubelet_dir.is_some();
            }
            _ = drivers.changed() => {}
            () = tokio::time::sleep_until(withdraw_at), if must_withdraw => {
                must_withdraw = false;
                if let Err(why) = call::<()>(state, Call::RetainDrivers(current.into_keys().collect())).await {
                    tracing::debug!(why, "cannot withdraw the drivers that have gone away");
                }
            }
            () = tokio::time::sleep(RETRY), if has_failed => {}
        }
    }
}
