//! Finds the workloads whose settings name a Service of another namespace. Pure.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::compose::DNS_NAMES;
use objects::views::{ConfigMap, PodTemplateSpec, Workload};
use objects::{Key, KindId, Record, registry};
use protos::observe::ServiceMention;
use state::View;
use std::collections::{BTreeMap, BTreeSet};

const WORKLOADS: [KindId; 5] =
    [registry::DEPLOYMENT, registry::STATEFUL_SET, registry::DAEMON_SET, registry::JOB, registry::CRON_JOB];

struct Search<'a> {
    /// `.NAMESPACE`.
    suffix: String,
    /// The Service behind each name.
    services: BTreeMap<&'a str, &'a str>,
    /// What each Secret and ConfigMap names. Many workloads can share one.
    sources: BTreeMap<Key, BTreeSet<&'a str>>,
    view: &'a View,
}

fn template(record: &Record) -> PodTemplateSpec<'_> {
    let spec = record.view::<Workload>().spec();
    if record.key.kind == registry::CRON_JOB { spec.job_template().spec().template() } else { spec.template() }
}

impl<'a> Search<'a> {
    fn in_text(&self, text: &str) -> BTreeSet<&'a str> {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter));
        let service = |word: &str| {
            let word = word.trim_end_matches('.').to_ascii_lowercase();
            let short = word.strip_suffix(".cluster.local").unwrap_or(&word);
            let name = short.strip_suffix(".svc").unwrap_or(short).strip_suffix(&self.suffix)?;
            self.services.get(name).copied()
        };
        words.filter_map(service).collect()
    }

    fn in_source(&self, key: &Key) -> BTreeSet<&'a str> {
        let Some(record) = self.view.get(key) else { return BTreeSet::new() };
        let object = record.value();
        let in_value = |value: &str| {
            if key.kind != registry::SECRET {
                return self.in_text(value);
            }
            self.in_text(&String::from_utf8_lossy(&BASE64_STANDARD.decode(value).unwrap_or_default()))
        };
        ConfigMap::of(&object).data().iter().flat_map(|(_, value)| in_value(value)).collect()
    }

    fn in_workload(&mut self, record: &Record) -> BTreeSet<&'a str> {
        let spec = template(record).spec();
        let mut found = BTreeSet::new();
        for container in spec.all_containers() {
            let values = container.env().iter().map(|variable| variable.value());
            let texts = container.command().iter().chain(container.args()).chain(values);
            found.extend(texts.flat_map(|text| self.in_text(text)));
        }
        for key in objects::references::configuration(&record.key.namespace, spec) {
            if !self.sources.contains_key(&key) {
                self.sources.insert(key.clone(), self.in_source(&key));
            }
            found.extend(self.sources.get(&key).into_iter().flatten());
        }
        found
    }
}

pub(super) fn of(namespace: &str, view: &View) -> Vec<ServiceMention> {
    let mut services = BTreeMap::new();
    for service in view.list(registry::SERVICE, namespace, None) {
        let name = service.key.name.as_str();
        let further = service.annotation(DNS_NAMES).into_iter().flat_map(|names| names.split(','));
        services.extend(further.chain([name]).map(|written| (written, name)));
    }
    let mut search = Search { suffix: format!(".{namespace}"), services, sources: BTreeMap::new(), view };
    let mut mentions = Vec::new();
    let workloads = WORKLOADS.into_iter().flat_map(|kind| view.list(kind, "", None));
    for record in workloads.filter(|record| record.key.namespace != namespace) {
        // A CronJob stands for its Jobs, which can have older settings.
        if record.key.kind == registry::JOB && !record.view::<Workload>().metadata().owner_references().is_empty() {
            continue;
        }
        for service in search.in_workload(record) {
            let labels = template(record).metadata().labels().iter().map(|(key, value)| (key.into(), value.into()));
            mentions.push(ServiceMention { client: Some(super::peer(record, labels, view)), service: service.into() });
        }
    }
    mentions
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Value, json};

    fn mentioned(value: &str) -> Vec<String> {
        let container = json!({"envFrom": [{"secretRef": {"name": "env"}}]});
        let task = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": {"containers": [container]}}}}}});
        let objects: [(KindId, &str, &str, Value); 3] = [
            (registry::SERVICE, "shop", "my-db", json!({"metadata": {"annotations": {DNS_NAMES: "my_db"}}})),
            (registry::SECRET, "blog", "env", json!({"data": {"URL": BASE64_STANDARD.encode(value)}})),
            (registry::CRON_JOB, "blog", "task", task),
        ];
        let ops = objects.map(|(kind, namespace, name, object)| state::Op::Create {
            key: Key::new(kind, namespace, name),
            object: objects::record::encode(&object),
        });
        let mut state = state::State::default();
        state.apply(Default::default(), &state::Txn { ops: ops.into(), ..Default::default() });
        of("shop", &View::new(state)).into_iter().map(|mention| mention.service).collect()
    }

    #[test]
    fn a_variable_names_a_service_only_by_its_whole_name() {
        for value in ["my-db.shop", "postgres://a:b@my_db.shop:5432/c", "x,MY-DB.shop.svc.cluster.local."] {
            assert_eq!(mentioned(value), ["my-db"], "{value}");
        }
        for value in ["my-db", "my-db.shop.example.com", "other-my-db.shop", "my-db.shopping"] {
            assert_eq!(mentioned(value), [""; 0], "{value}");
        }
    }
}
