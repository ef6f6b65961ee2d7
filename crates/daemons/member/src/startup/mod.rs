//! Checks, before a member changes anything, that its host and its data directory are what they were.

mod contents;
mod decision;
mod record;

pub use decision::{Found, Rejection};
pub use record::{LAST_START, record_path};

use crate::config::{MasterConfig, WorkerConfig};
use crate::files::{BOOTSTRAP, DataDir, Identity, JOINING, RuntimeNames};
use anyhow::{Context, Result};
use authz::Role;
use decision::{Facts, Recorded};
use record::{LastStart, Record};
use runtime::mounts::Table;
use std::io;
use std::path::{Path, PathBuf};

/// A member, as its configuration file describes it.
#[derive(Clone, Debug)]
pub struct Site {
    role: Role,
    name: String,
    address: String,
    dir: DataDir,
    record_path: PathBuf,
    /// The paths that the configuration names, and its own.
    configured: Vec<PathBuf>,
}

fn paths_in(value: &serde_json::Value, paths: &mut Vec<PathBuf>) {
    match value {
        serde_json::Value::String(text) => paths.extend(std::path::absolute(text)),
        serde_json::Value::Object(fields) => fields.values().for_each(|field| paths_in(field, paths)),
        _ => {}
    }
}

/// Where the file system is mounted that holds a path, or would hold it.
fn mount_point_of(path: &Path, table: &Table) -> PathBuf {
    let existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    existing.and_then(|path| table.provider(&path)).map_or_else(|| "/".into(), |mount| mount.point.clone())
}

impl Site {
    pub fn of_master(path: &Path, config: &MasterConfig) -> Result<Site> {
        Site::new(path, Role::Master, (&config.name, &config.address, &config.data_dir), config)
    }

    pub fn of_worker(path: &Path, config: &WorkerConfig) -> Result<Site> {
        Site::new(path, Role::Worker, (&config.name, &config.address, &config.data_dir), config)
    }

    fn new(
        path: &Path,
        role: Role,
        (name, address, data_dir): (&str, &str, &Path),
        config: &impl serde::Serialize,
    ) -> Result<Site> {
        let path = std::path::absolute(path)?;
        let mut configured = vec![record_path(&path), path.clone()];
        paths_in(&serde_json::to_value(config)?, &mut configured);
        let dir = DataDir(std::path::absolute(data_dir)?);
        Ok(Site { role, name: name.into(), address: address.into(), dir, record_path: record_path(&path), configured })
    }

    fn foreign(&self) -> Result<Vec<String>> {
        let dir = &self.dir.0;
        let mut names =
            contents::foreign(dir, &self.configured).with_context(|| format!("reading {}", dir.display()))?;
        if self.role == Role::Worker && self.last_cluster().is_some() {
            names.retain(|name| !contents::is_left_by_worker(dir, name));
        }
        Ok(names)
    }

    /// For a command that sets the member up or repairs it: the disk is mounted, and holds no other data.
    pub fn check_place(&self) -> Result<()> {
        Ok(decision::check_place(&self.facts(self.dir.identity().ok().flatten())?)?)
    }

    /// Forgets the earlier starts, after a command has set the member up again.
    pub fn reset(&self) {
        if let Err(error) = std::fs::remove_file(&self.record_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            eprintln!("warning: cannot remove {}: {error}", self.record_path.display());
        }
    }

    /// `Err` if it is damaged or unreadable.
    fn read_record(&self) -> io::Result<Option<Record>> {
        match std::fs::read(&self.record_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice::<Record>(&text?)?).filter(|record| record.data_dir == self.dir.0)),
        }
    }

    /// The file only detects accidents, so the member works without it.
    fn last_start(&self) -> Option<LastStart> {
        serde_json::from_str(&self.dir.read(LAST_START).ok()??).ok()
    }

    /// The cluster in which the member last ran.
    pub fn last_cluster(&self) -> Option<String> {
        Some(self.read_record().ok()??.cluster_id)
    }

    /// The other paths under which a worker may have run with this data. A worker of feature level 4 recorded none.
    fn earlier_paths(&self, resolved: &Path) -> Vec<PathBuf> {
        let recorded = self.last_start().map(|last| last.resolved);
        let paths = recorded.into_iter().chain([self.dir.0.clone()]);
        paths.filter(|path| self.role == Role::Worker && path != resolved).collect()
    }

    /// Reading the identity first has made an automounter mount the disk.
    fn facts(&self, identity: Option<Identity>) -> Result<Facts> {
        let (table, resolved) = (Table::read()?, self.dir.resolved()?);
        let record = match self.read_record() {
            Ok(None) => Recorded::Nothing,
            Ok(Some(record)) => {
                let provider = table.provider(&record.mount_point).map_or(Path::new("/"), |mount| &mount.point);
                Recorded::Start { is_mounted: provider == record.mount_point, record }
            }
            Err(_) => Recorded::Damaged,
        };
        let is_in_use = |path: &PathBuf| {
            let is_other_dir = path.canonicalize().is_ok_and(|path| path != resolved);
            !runtime::cgroup::processes(&RuntimeNames::of(path).cgroup).is_empty()
                || is_other_dir && DataDir(path.clone()).is_held_by_worker()
        };
        Ok(Facts {
            role: self.role,
            dir: self.dir.0.clone(),
            is_dangling_link: self.dir.0.ancestors().any(|path| path.is_symlink() && !path.exists()),
            is_read_only: self.dir.is_read_only(),
            mount_point: mount_point_of(&self.dir.0, &table),
            is_joining: [BOOTSTRAP, JOINING].iter().any(|name| self.dir.path(name).exists()),
            identity,
            foreign: self.foreign()?,
            last_start: self.last_start(),
            record_path: self.record_path.clone(),
            record,
            in_use_at: self.earlier_paths(&resolved).into_iter().find(is_in_use),
            machine: record::machine(),
            is_clock_plausible: agent::fitness::is_plausible(cli_support::now()),
            missing_address: agent::fitness::lacks_address(&self.address).then(|| self.address.clone()),
            resolved,
        })
    }

    /// Changes nothing.
    pub fn check(&self) -> Result<Found> {
        Ok(decision::decide(&self.facts(self.dir.identity_of(self.role, &self.name)?)?)?)
    }

    pub fn is_older_copy(&self) -> bool {
        self.check().is_err_and(|error| matches!(error.downcast_ref(), Some(Rejection::OlderCopy { .. })))
    }

    /// Ends the idle runtime of the path from which a worker's data was moved. Its edge process holds ports.
    pub fn end_earlier_runtime(&self) -> Result<()> {
        let resolved = self.dir.resolved()?;
        for path in self.earlier_paths(&resolved) {
            let names = RuntimeNames::of(&path);
            if names.run_dir.exists() {
                tracing::info!(from = %path.display(), "the data directory has moved; stopping its earlier runtime");
                runtime::containerd::clean_up(&names.run_dir, &names.cgroup);
                runtime::tree::remove_if_present(&names.run_dir)?;
            }
        }
        Ok(())
    }

    /// Records a start, after which every copy of the data is an older one.
    pub fn record(&self, identity: &Identity) {
        self.record_starts(identity, 1);
    }

    /// Records a start on data that may be a copy, so that the original is still accepted when it is put back.
    pub fn record_unproven(&self, identity: &Identity) {
        self.record_starts(identity, 0);
    }

    /// A failure only weakens the next check.
    fn record_starts(&self, identity: &Identity, n_more: u64) {
        if let Err(error) = self.write_record(identity, n_more) {
            tracing::warn!(
                error = %format!("{error:#}"),
                "cannot record this start, so the next one may not notice a missing or reverted disk"
            );
        }
    }

    fn write_record(&self, identity: &Identity, n_more: u64) -> Result<()> {
        let counts =
            [self.last_start().map(|last| last.n_starts), self.read_record().ok().flatten().map(|old| old.n_starts)];
        let (resolved, n_starts) =
            (self.dir.resolved()?, counts.into_iter().flatten().max().unwrap_or(0).saturating_add(n_more));
        let written =
            self.dir.write(LAST_START, &serde_json::to_string(&LastStart { resolved: resolved.clone(), n_starts })?);
        let record = Record {
            data_dir: self.dir.0.clone(),
            mount_point: mount_point_of(&resolved, &Table::read()?),
            resolved,
            cluster_id: identity.cluster_id.clone(),
            node_id: identity.node_id,
            epoch: identity.epoch,
            machine: record::machine(),
            // A full disk must not look like an older copy.
            n_starts: self.last_start().map_or(0, |last| last.n_starts),
        };
        runtime::files::replace_durably(&self.record_path, serde_json::to_string_pretty(&record)? + "\n")
            .with_context(|| format!("writing {}", self.record_path.display()))?;
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(home: &Path) -> (Site, Identity) {
        let data = home.join("data");
        let site = Site::new(&home.join("master.yaml"), Role::Master, ("m", "127.0.0.1", &data), &()).unwrap();
        let identity = Identity { cluster_id: "c1".into(), node_id: 1, name: "m".into(), epoch: 1 };
        assert_eq!(site.check().unwrap(), Found::Nothing);
        DataDir::create(&data).unwrap().save_identity(&identity).unwrap();
        site.record(&identity);
        (site, identity)
    }

    fn rejection(site: &Site) -> Rejection {
        site.check().unwrap_err().downcast().unwrap()
    }

    #[test]
    fn a_copy_from_before_the_last_start_is_noticed_until_it_is_undone() {
        let home = tempfile::tempdir().unwrap();
        let (site, identity) = master(home.path());
        let older = site.dir.read(LAST_START).unwrap().unwrap();
        site.record(&identity);
        let newer = site.dir.read(LAST_START).unwrap().unwrap();
        site.dir.write(LAST_START, &older).unwrap();
        assert!(site.is_older_copy());
        site.dir.write(LAST_START, &newer).unwrap();
        assert_eq!(site.check().unwrap(), Found::Current);
    }

    #[test]
    fn a_start_that_the_data_directory_could_not_record_is_no_accident() {
        let home = tempfile::tempdir().unwrap();
        let (site, identity) = master(home.path());
        std::fs::create_dir(site.dir.path("last-start.json.new")).unwrap();
        site.record(&identity);
        assert_eq!(site.check().unwrap(), Found::Current);
    }

    #[test]
    fn a_missing_mount_is_noticed_until_the_member_is_set_up_again() {
        let home = tempfile::tempdir().unwrap();
        let (site, _) = master(home.path());
        let record = Record { mount_point: site.dir.resolved().unwrap(), ..site.read_record().unwrap().unwrap() };
        std::fs::write(&site.record_path, serde_json::to_string(&record).unwrap()).unwrap();
        runtime::tree::empty(&site.dir.0).unwrap();
        assert!(matches!(rejection(&site), Rejection::NotMounted { .. }));
        assert!(site.check_place().unwrap_err().to_string().contains("which is not mounted"));
        site.reset();
        assert_eq!(site.check().unwrap(), Found::Nothing);
    }

    #[test]
    fn the_original_is_accepted_after_an_unproven_start_on_a_copy() {
        let home = tempfile::tempdir().unwrap();
        let (site, identity) = master(home.path());
        let original = site.dir.read(LAST_START).unwrap().unwrap();
        site.record_unproven(&identity);
        site.dir.write(LAST_START, &original).unwrap();
        assert_eq!(site.check().unwrap(), Found::Current);
    }

    #[test]
    fn what_an_emptied_worker_leaves_is_its_own() {
        let home = tempfile::tempdir().unwrap();
        let site = Site { role: Role::Worker, ..master(home.path()).0 };
        runtime::tree::empty(&site.dir.0).unwrap();
        std::fs::create_dir_all(site.dir.path("volumes/00000000-0000-4000-8000-000000000001/token")).unwrap();
        std::fs::write(site.dir.path("write-test"), "").unwrap();
        assert_eq!(site.check().unwrap(), Found::Nothing);
        std::fs::create_dir(site.dir.path("volumes/database")).unwrap();
        assert_eq!(site.foreign().unwrap(), ["volumes"]);
        site.reset();
        assert_eq!(site.foreign().unwrap(), ["volumes", "write-test"]);
    }
}
