//! What belongs to the cluster as a whole: the backups of its state, its registry, CA, extensions and receivers.

use super::{Context, describe, masters};
use crate::facts::Facts;
use crate::finding::{self, Finding, Found, HOUR_MS, MINUTE_MS, topic};
use crate::notifications::{self, Progress};
use objects::problem::{ObjectName, Severity};
use objects::views::{APIService, Namespace};
use objects::{Key, Record, registry};

const DAY_MS: i64 = 24 * HOUR_MS;
const REGISTRY_PERCENT_MAX: u64 = 90;

fn state_backups(facts: &Facts) -> Option<Finding> {
    let backups = facts.state_backups.as_ref()?;
    let about =
        |reason, summary| Finding::of_cluster("backups", reason, summary).after_ms(masters::BACKUP_RETRY_HOLD_MS);
    if !backups.failure.is_empty() {
        let finding = about("StateBackupFailed", "The cluster's state has no current backup").cause(&backups.failure);
        return Some(finding.remedy("Fix the cause, and check with `balsa backup list`."));
    }
    if backups.is_overdue {
        let finding = about("StateBackupOverdue", "The cluster's state has no current backup");
        let remedy = "Check that every master has the `backup` section. If you have removed it on purpose, delete the \
                      ConfigMap kube-system/balsa-backups.";
        return Some(finding.cause("the last one is older than twice the interval").remedy(remedy));
    }
    let finding = about("BackupsNotPruned", "Old backups are not deleted").cause(&backups.untidied);
    (!backups.untidied.is_empty()).then(|| finding.remedy("Allow the masters to delete files at the destination."))
}

fn images(facts: &Facts) -> Option<Finding> {
    let layers = facts.registry;
    let about = |reason, summary| Finding::of_cluster("registry", reason, summary);
    let finding = if layers.n_missing > 0 {
        about("ImageLayersMissing", "The registry lacks image layers")
            .cause("no reachable master has them")
            .remedy("Start the masters that are down, or push again the images that `balsa image list -A` marks.")
            .explained_by(masters::absent(facts))
    } else if layers.n_under_replicated > 0 {
        about("ImageLayersAtRisk", "Image layers have too few copies")
            .cause("they are not on a majority of the masters")
            .remedy("Check the masters' disks. `balsa image list -A` shows the copies.")
            .after_ms(10 * MINUTE_MS)
            .explained_by(masters::absent(facts))
    } else if layers.bytes_max > 0 && layers.bytes / REGISTRY_PERCENT_MAX >= layers.bytes_max / 100 {
        about("RegistryFilling", "The registry will soon reject pushes")
            .cause(format!("it holds over {REGISTRY_PERCENT_MAX}% of `limits.registrySize`"))
            .remedy("Run `balsa app prune`, or raise the limit in master.yaml.")
    } else {
        return None;
    };
    Some(finding)
}

fn authority(context: &Context) -> Option<Finding> {
    let expiry = crate::certificates::ca_expiry(context.view)?;
    let severity = match expiry.since_ms(context.now) / DAY_MS {
        ..30 => Severity::Critical,
        30..180 => Severity::Warning,
        180..365 => Severity::Notice,
        _ => return None,
    };
    let finding = Finding::of_cluster("ca", "CAExpiring", "The cluster's CA expires soon");
    Some(
        finding
            .cause(format!("it expires at {}", expiry.rfc3339()))
            .remedy("Run `balsa ca rotate`.")
            .severity(severity),
    )
}

fn receivers(context: &Context) -> impl Iterator<Item = Finding> {
    notifications::secrets(context.view).filter_map(|secret| {
        let name = notifications::name_of(&secret.key);
        let error =
            notifications::Receiver::of(secret).err().unwrap_or_else(|| Progress::of(secret, context.view).error);
        let finding =
            Finding::new("receiver", ObjectName::new("Receiver", "", name), "NotificationsFailing", "gets no messages")
                .remedy(format!("Check the receiver, and run `balsa notify test {name}`."));
        (!error.is_empty()).then(|| finding.cause(error).after_ms(MINUTE_MS))
    })
}

pub(super) fn examine(context: &Context, found: &mut Found) {
    found.add(state_backups(context.facts));
    found.add(images(context.facts));
    found.add(authority(context));
    found.add(receivers(context));
}

pub(super) fn of_namespace(record: &Record, context: &Context) -> Option<Finding> {
    if context.now.since_ms(record.header.deletion?) < 10 * MINUTE_MS {
        return None;
    }
    let conditions = record.view::<Namespace>().status().conditions();
    let causes = conditions.iter().filter(|one| one.status().as_str() == "True").map(|one| one.message());
    let finding = Finding::about("namespace", &record.key, "NamespaceStuck", "cannot be deleted");
    Some(finding.cause(Vec::from_iter(causes).join("; ")).remedy(format!("Run {}.", describe(&record.key))))
}

pub(super) fn of_api_service(record: &Record) -> Option<Finding> {
    let api_service = record.view::<APIService>();
    let conditions = api_service.status().conditions();
    let service = api_service.spec().service();
    let root = finding::id_of(topic::SERVICE, &Key::new(registry::SERVICE, service.namespace(), service.name()));
    let finding = Finding::about("apiservice", &record.key, "APIServiceUnavailable", "is not available")
        .cause(conditions.find("Available").message())
        .remedy("Repair its server, or delete the APIService.");
    conditions.is_false("Available").then(|| finding.after_ms(2 * MINUTE_MS).explained_by([root]))
}
