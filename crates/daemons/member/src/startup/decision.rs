//! Decides whether a member is still what it was, and may start. Pure.

use super::record::{LastStart, Record};
use crate::files::Identity;
use authz::Role;
use std::path::PathBuf;

/// What a member finds before it changes anything.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) role: Role,
    /// The data directory, as it is configured and without links.
    pub(super) dir: PathBuf,
    pub(super) resolved: PathBuf,
    pub(super) is_dangling_link: bool,
    pub(super) is_read_only: bool,
    /// Where the file system that holds the data directory is mounted.
    pub(super) mount_point: PathBuf,
    pub(super) identity: Option<Identity>,
    /// A master that `init`, a join or `rejoin` has set up, and that has not completed a start since.
    pub(super) is_joining: bool,
    /// The entries that are somebody else's, if the directory has never been a member's.
    pub(super) foreign: Vec<String>,
    pub(super) last_start: Option<LastStart>,
    pub(super) record_path: PathBuf,
    pub(super) record: Recorded,
    /// An earlier path of a worker's data, under which pods or a worker are still running.
    pub(super) in_use_at: Option<PathBuf>,
    pub(super) machine: Option<String>,
    pub(super) is_clock_plausible: bool,
    /// The configured address, if the host does not have it.
    pub(super) missing_address: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) enum Recorded {
    Nothing,
    Damaged,
    Start { record: Record, is_mounted: bool },
}

/// Why a member does not start. Nothing has been changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error(
        "{dir} was on the file system at {point}, which is not mounted. Mount it, and start again. If that disk is \
         permanently lost, delete {record}"
    )]
    NotMounted { dir: PathBuf, point: PathBuf, record: PathBuf },
    #[error("{dir} is a link to a directory that does not exist; mount its disk, or correct the link")]
    DanglingLink { dir: PathBuf },
    #[error(
        "{dir} is empty, and {record} is damaged, so the directory's disk may be missing. Mount the disk if there is \
         one, and delete that file"
    )]
    DamagedRecord { dir: PathBuf, record: PathBuf },
    #[error("{dir} is read-only. Check the disk for errors (`dmesg`), mount it for writing, and start again")]
    ReadOnly { dir: PathBuf },
    #[error(
        "{dir} holds other data ({names}), which Balsa could overwrite or delete; specify an empty directory, such as \
         {dir}/balsa"
    )]
    OtherData { dir: PathBuf, names: String },
    #[error(
        "{dir} belongs to cluster {found}, but this member last ran in cluster {expected}. Put its own data back. To \
         move it to the other cluster, delete {record}"
    )]
    OtherCluster { dir: PathBuf, found: String, expected: String, record: PathBuf },
    #[error(
        "{dir} is an older copy, from before this master's last start, so it lacks votes and entries that were \
         acknowledged. Put the newer data back, or run `balsa rejoin --config FILE`. If no quorum has newer data, run \
         `balsa recover`; on the only master, delete {record}"
    )]
    OlderCopy { dir: PathBuf, record: PathBuf },
    #[error(
        "the data in {dir} was moved or copied from {from}, under which this worker or its pods are still running, so \
         they would run twice. Restart the host, or move the data back and stop the pods first"
    )]
    Moved { dir: PathBuf, from: PathBuf },
    #[error(
        "this worker last ran on another machine, so this host may be a clone, and would run the same pods twice. If \
         it is a clone, empty {dir}. If it replaces that machine, delete {record}"
    )]
    OtherMachine { dir: PathBuf, record: PathBuf },
    #[error("the clock is before the year 2020, so no certificate is valid. Set it, and enable time synchronization")]
    Clock,
    #[error(
        "this host does not have the address {0}. Give it back to the host, or see \"Another address\" in \
         docs/operations/runbooks.md. If this host is a clone, empty its data directory"
    )]
    Address(String),
}

/// What a member that may start must take into account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// No identity: the member joins.
    Nothing,
    Current,
    /// A worker's stored pods and volumes are from before its last start.
    OlderCopy,
}

fn other_data(dir: &std::path::Path, foreign: &[String]) -> Result<(), Rejection> {
    const NAMES_MAX: usize = 3;
    if foreign.is_empty() {
        return Ok(());
    }
    let more = if foreign.len() > NAMES_MAX { ", ..." } else { "" };
    let names: Vec<String> = foreign.iter().take(NAMES_MAX).map(|name| format!("{name:?}")).collect();
    Err(Rejection::OtherData { dir: dir.into(), names: names.join(", ") + more })
}

/// Whether the directory is the one that was meant.
pub(super) fn check_place(facts: &Facts) -> Result<(), Rejection> {
    let (dir, record_path) = (facts.dir.clone(), facts.record_path.clone());
    match &facts.record {
        Recorded::Start { record, is_mounted: false } => {
            // Data that was moved onto a disk often leaves its first copy below the mount point.
            let is_uncovered = record.resolved == facts.resolved && record.mount_point.starts_with(&facts.mount_point);
            if facts.identity.is_none() || is_uncovered {
                return Err(Rejection::NotMounted { dir, point: record.mount_point.clone(), record: record_path });
            }
        }
        Recorded::Damaged if facts.identity.is_none() => {
            return Err(Rejection::DamagedRecord { dir, record: record_path });
        }
        Recorded::Start { .. } | Recorded::Damaged | Recorded::Nothing => {}
    }
    if facts.is_dangling_link {
        return Err(Rejection::DanglingLink { dir });
    }
    other_data(&dir, &facts.foreign)
}

fn check_disk(facts: &Facts) -> Result<(), Rejection> {
    check_place(facts)?;
    // A worker can still stop its pods, and report why it is not ready.
    let needs_writes = facts.role == Role::Master || facts.identity.is_none();
    if facts.is_read_only && needs_writes { Err(Rejection::ReadOnly { dir: facts.dir.clone() }) } else { Ok(()) }
}

fn check_history(facts: &Facts) -> Result<Found, Rejection> {
    let Some(identity) = &facts.identity else { return Ok(Found::Nothing) };
    let Recorded::Start { record, .. } = &facts.record else { return Ok(Found::Current) };
    let (dir, record_path) = (facts.dir.clone(), facts.record_path.clone());
    if identity.cluster_id != record.cluster_id && !facts.is_joining {
        let (found, expected) = (identity.cluster_id.clone(), record.cluster_id.clone());
        return Err(Rejection::OtherCluster { dir, found, expected, record: record_path });
    }
    let is_other_machine =
        facts.machine.as_ref().zip(record.machine.as_ref()).is_some_and(|(now, before)| now != before);
    if facts.role == Role::Worker && is_other_machine {
        return Err(Rejection::OtherMachine { dir, record: record_path });
    }
    let is_same_member = (identity.node_id, identity.epoch) == (record.node_id, record.epoch);
    if !is_same_member || facts.last_start.as_ref().is_none_or(|last| last.n_starts >= record.n_starts) {
        return Ok(Found::Current);
    }
    if facts.role == Role::Master {
        Err(Rejection::OlderCopy { dir, record: record_path })
    } else {
        Ok(Found::OlderCopy)
    }
}

/// A worker starts with a wrong clock or address, because it keeps its pods running. Its Node reports both.
pub(super) fn decide(facts: &Facts) -> Result<Found, Rejection> {
    check_disk(facts)?;
    let found = check_history(facts)?;
    if let Some(from) = facts.in_use_at.clone() {
        return Err(Rejection::Moved { dir: facts.resolved.clone(), from });
    }
    if facts.role == Role::Master {
        if !facts.is_clock_plausible {
            return Err(Rejection::Clock);
        }
        if let Some(address) = facts.missing_address.clone() {
            return Err(Rejection::Address(address));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member at its eighth start, with its data on a disk at /data.
    fn sound(role: Role) -> Facts {
        let (dir, node_id) = (PathBuf::from("/data/balsa"), u64::from(role == Role::Master));
        let record = Record {
            data_dir: dir.clone(),
            resolved: dir.clone(),
            mount_point: "/data".into(),
            cluster_id: "c1".into(),
            node_id,
            epoch: 1,
            n_starts: 7,
            machine: Some("a".into()),
        };
        Facts {
            role,
            resolved: dir.clone(),
            is_dangling_link: false,
            is_read_only: false,
            mount_point: "/data".into(),
            identity: Some(Identity { cluster_id: "c1".into(), node_id, name: "m".into(), epoch: 1 }),
            is_joining: false,
            foreign: Vec::new(),
            last_start: Some(LastStart { resolved: dir.clone(), n_starts: 7 }),
            record_path: "/etc/m.yaml.last-start".into(),
            record: Recorded::Start { record, is_mounted: true },
            in_use_at: None,
            machine: Some("a".into()),
            is_clock_plausible: true,
            missing_address: None,
            dir,
        }
    }

    fn empty(facts: &mut Facts) {
        (facts.identity, facts.last_start) = (None, None);
    }

    fn unmount(facts: &mut Facts) {
        let Recorded::Start { is_mounted, .. } = &mut facts.record else { return };
        (*is_mounted, facts.mount_point) = (false, "/".into());
    }

    fn revert(facts: &mut Facts) {
        facts.last_start.as_mut().unwrap().n_starts = 6;
    }

    fn identity(facts: &mut Facts) -> &mut Identity {
        facts.identity.as_mut().unwrap()
    }

    type Change = fn(&mut Facts);

    /// (accident, its changes, what a master does, what a worker does)
    const TABLE: &[(&str, &[Change], &str, &str)] = &[
        ("none", &[], "Current", "Current"),
        ("not mounted", &[unmount, empty], "NotMounted", "NotMounted"),
        ("not mounted, over a first copy", &[unmount], "NotMounted", "NotMounted"),
        ("not mounted, behind a link", &[unmount, empty, |f| f.is_dangling_link = true], "NotMounted", "NotMounted"),
        ("a link to nothing", &[empty, |f| f.is_dangling_link = true], "DanglingLink", "DanglingLink"),
        ("emptied, or a new disk", &[empty], "Nothing", "Nothing"),
        ("an older copy", &[revert], "OlderCopy", "OlderCopy"),
        ("an older copy, after `rejoin`", &[revert, |f| identity(f).node_id = 9], "Current", "Current"),
        ("another epoch, which the peers judge", &[revert, |f| identity(f).epoch = 2], "Current", "Current"),
        ("moved to another disk", &[unmount, |f| f.resolved = "/big/balsa".into()], "Current", "Current"),
        ("a disk of its own", &[unmount, |f| f.mount_point = "/data/balsa".into()], "Current", "Current"),
        ("moved while in use", &[|f| f.in_use_at = Some("/old".into())], "Moved", "Moved"),
        ("read-only", &[|f| f.is_read_only = true], "ReadOnly", "Current"),
        ("read-only, and empty", &[empty, |f| f.is_read_only = true], "ReadOnly", "ReadOnly"),
        ("last-start.json lost", &[|f| f.last_start = None], "Current", "Current"),
        ("the record zeroed", &[|f| f.record = Recorded::Damaged], "Current", "Current"),
        (
            "the record zeroed, and no data",
            &[empty, |f| f.record = Recorded::Damaged],
            "DamagedRecord",
            "DamagedRecord",
        ),
        (
            "upgraded from feature level 4",
            &[|f| (f.record, f.last_start) = (Recorded::Nothing, None)],
            "Current",
            "Current",
        ),
        ("of another cluster", &[|f| identity(f).cluster_id = "c2".into()], "OtherCluster", "OtherCluster"),
        (
            "joining another cluster",
            &[|f| identity(f).cluster_id = "c2".into(), |f| f.is_joining = true],
            "Current",
            "Current",
        ),
        ("holding other data", &[empty, |f| f.foreign = vec!["photos".into()]], "OtherData", "OtherData"),
        ("another address, or a clone", &[|f| f.missing_address = Some("10.0.0.1".into())], "Address", "Current"),
        ("a clone", &[|f| f.machine = Some("b".into())], "Current", "OtherMachine"),
        ("a clone that was emptied", &[empty, |f| f.machine = Some("b".into())], "Nothing", "Nothing"),
        ("firmware without an ID", &[|f| f.machine = None], "Current", "Current"),
        ("the clock at 1970", &[|f| f.is_clock_plausible = false], "Clock", "Current"),
    ];

    #[test]
    fn every_accident_has_its_decision() {
        for (accident, changes, of_master, of_worker) in TABLE {
            for (role, expected) in [(Role::Master, of_master), (Role::Worker, of_worker)] {
                let mut facts = sound(role);
                changes.iter().for_each(|change| change(&mut facts));
                let decided =
                    decide(&facts).map_or_else(|rejection| format!("{rejection:?}"), |found| format!("{found:?}"));
                assert!(decided.starts_with(expected), "{accident}, {role:?}: {decided}");
            }
        }
    }

    #[test]
    fn an_older_copy_stops_only_a_master() {
        let decided = |role| {
            let mut facts = sound(role);
            revert(&mut facts);
            decide(&facts)
        };
        assert!(decided(Role::Master).unwrap_err().to_string().contains("balsa rejoin"));
        assert_eq!(decided(Role::Worker), Ok(Found::OlderCopy));
    }
}
