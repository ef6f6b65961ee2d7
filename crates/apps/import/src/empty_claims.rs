//! Keeps workloads from starting on claims whose data is still in the source.

use crate::report::Report;
use inventory::entry::{Action, Category, Entry};
use inventory::volume::{Location, Volume};
use inventory::{Inventory, hold, pods};
use objects::Value;
use objects::views::PersistentVolumeClaim;
use std::collections::BTreeSet;

/// Whether a pod or a copy has used the claim in the target.
pub(crate) fn is_bound(volume: &Volume, cluster: &Inventory) -> bool {
    let present = cluster.get("PersistentVolumeClaim", &volume.namespace, &volume.claim);
    present.is_some_and(|claim| !PersistentVolumeClaim::of(claim).spec().volume_name().is_empty())
}

/// What cannot be read counts as data.
fn leaves_data(volume: &Volume) -> bool {
    let Location::Directory { path, is_copied, .. } = &volume.location else { return true };
    let is_empty = match std::fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    !is_copied && !is_empty
}

fn mounts(workload: &Value, volume: &Volume) -> bool {
    !pods::claims_beside(workload, &volume.claim).is_empty()
}

/// Returns the namespaces whose new workloads must be held: the clients of a database must not start before it.
/// A change that gives a running workload such a claim is left out, because holding that workload would stop it.
pub(crate) fn guard(report: &mut Report, cluster: &Inventory) -> BTreeSet<String> {
    let mut held = BTreeSet::new();
    for volume in report.volumes.iter().filter(|volume| !is_bound(volume, cluster) && leaves_data(volume)) {
        let is_user = |entry: &&mut Entry| {
            entry.namespace == volume.namespace && entry.object.as_ref().is_some_and(|object| mounts(object, volume))
        };
        for entry in report.entries.iter_mut().filter(is_user) {
            let present = entry.replaces.first().or(cluster.get(&entry.kind, &entry.namespace, &entry.name));
            if entry.action == Some(Action::Create) {
                held.insert(entry.namespace.clone());
            } else if matches!(entry.action, Some(Action::Update | Action::Replace))
                && !present.is_some_and(|present| hold::is_held(present) || mounts(present, volume))
            {
                let remedy = "pass --stopped and copy it, or pass --empty-volumes";
                let note =
                    format!("it would start on the claim {}, whose data is in the source; {remedy}", volume.claim);
                entry.note(Category::Unsupported, note);
            }
        }
    }
    held
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn workload(claims: &[&str]) -> Value {
        let volumes = Value::from_iter(claims.iter().map(|name| json!({"persistentVolumeClaim": {"claimName": name}})));
        let metadata = json!({"name": "db", "namespace": "shop"});
        json!({"kind": "Deployment", "metadata": metadata, "spec": {"template": {"spec": {"volumes": volumes}}}})
    }

    /// Whether the namespace is held, and whether the workload is left out.
    fn outcome(location: Location, action: Action, present: Vec<Value>) -> (bool, bool) {
        let entries = vec![Entry { action: Some(action), ..Entry::of(workload(&["rows"])) }];
        let volumes = vec![Volume { namespace: "shop".into(), claim: "rows".into(), location }];
        let mut report = Report { entries, volumes, ..Report::default() };
        let held = guard(&mut report, &Inventory::from_iter(present));
        (held.contains("shop"), report.entries[0].category == Category::Unsupported)
    }

    #[test]
    fn nothing_starts_on_a_claim_whose_data_is_in_the_source() {
        let named = || Location::DockerVolume("shop_rows".into());
        let metadata = json!({"name": "rows", "namespace": "shop"});
        let bound = json!({"kind": "PersistentVolumeClaim", "metadata": metadata, "spec": {"volumeName": "v"}});
        assert_eq!(outcome(named(), Action::Create, vec![]), (true, false));
        assert_eq!(outcome(named(), Action::Create, vec![bound]), (false, false));
        assert_eq!(outcome(named(), Action::Update, vec![workload(&[])]), (false, true));
        assert_eq!(outcome(named(), Action::Update, vec![workload(&["rows"])]), (false, false));
    }

    #[test]
    fn a_missing_empty_or_copied_directory_holds_nothing_back() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("empty")).unwrap();
        for (name, is_copied, is_held) in
            [("", false, true), ("", true, false), ("empty", false, false), ("none", false, false)]
        {
            let location = Location::Directory { written: name.into(), path: dir.path().join(name), is_copied };
            assert_eq!(outcome(location, Action::Create, vec![]).0, is_held, "{name:?} {is_copied}");
        }
    }
}
