//! The problems that an object does not show by itself: crashing pods, missing endpoints and missing Secrets. Pure.

use crate::rows::Row;
use crate::summary::{Summary, Tone};
use objects::kinds::ingress_class;
use objects::selector::Labels;
use objects::strategy::Objects;
use objects::views::{Deployment, Ingress, Object};
use objects::{Key, KindId, Record, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The groups and resources that the summaries of a resource depend on.
pub(crate) fn needed_by(group: &str, resource: &str) -> &'static [(&'static str, &'static str)] {
    match (group, resource) {
        ("apps", "deployments" | "statefulsets" | "daemonsets") => &[("", "pods")],
        ("", "services") => &[("discovery.k8s.io", "endpointslices")],
        ("networking.k8s.io", "ingresses") => &[("", "secrets"), ("networking.k8s.io", "ingressclasses")],
        _ => &[],
    }
}

type LabeledPod = (Arc<Labels>, Option<Summary>);

/// A resource that could not be read is unknown, and causes no problem.
#[derive(Default)]
pub(crate) struct Related {
    /// The pods that have not ended, by namespace, each with its fault.
    pods: BTreeMap<String, Vec<LabeledPod>>,
    /// The Services that have an endpoint.
    served: Option<BTreeSet<(String, String)>>,
    /// Secrets and IngressClasses.
    records: BTreeMap<Key, Arc<Record>>,
    knows_secrets: bool,
}

impl Objects for Related {
    fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        self.records.get(key)
    }

    fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
        Box::new(
            self.records
                .range(Key::new(kind, "", "")..)
                .map(|(_, one)| one)
                .take_while(move |one| one.key.kind == kind),
        )
    }
}

impl Related {
    pub(crate) fn add<'a>(&mut self, resource: &str, rows: impl Iterator<Item = &'a Row>) {
        match resource {
            "pods" => {
                for row in rows.filter(|row| row.own.tone != Tone::Muted) {
                    let fault = (row.own.tone == Tone::Bad).then(|| row.own.clone());
                    self.pods.entry(row.key.0.clone()).or_default().push((row.labels.clone(), fault));
                }
            }
            "endpointslices" => {
                let service =
                    |row: &Row| Some((row.key.0.clone(), row.labels.get("kubernetes.io/service-name")?.to_string()));
                self.served = Some(rows.filter(|row| row.own.tone == Tone::Good).filter_map(service).collect());
            }
            _ => {
                self.knows_secrets |= resource == "secrets";
                self.records
                    .extend(rows.filter_map(|row| row.record.clone()).map(|record| (record.key.clone(), record)));
            }
        }
    }

    fn workload(&self, workload: Deployment) -> Option<Summary> {
        let selector = objects::selector::Selector::from_object(&workload.spec().selector().tree())?;
        let own = self.pods.get(workload.namespace())?.iter().filter(|(labels, _)| selector.matches(labels));
        let faults: Vec<&Summary> = own.map(|(_, fault)| fault.as_ref()).collect::<Option<_>>()?;
        let first = faults.first()?;
        Some(Summary::of(Tone::Bad, "All pods fail", &format!("{}: {}", first.status, first.reason)))
    }

    fn ingress(&self, ingress: Ingress) -> Option<Summary> {
        let reading = edge_config::nginx::read(&ingress.tree(), self);
        if ingress_class::is_served(&ingress.tree(), self)
            && reading.is_closed
            && (self.knows_secrets || reading.unresolved.is_empty())
        {
            return Some(Summary::of(Tone::Bad, "Closed", &[reading.problems, reading.unresolved].concat().join("; ")));
        }
        if !self.knows_secrets {
            return None;
        }
        let mut names = ingress.spec().tls().iter().map(|tls| tls.secret_name()).filter(|name| !name.is_empty());
        let missing = names.find(|name| self.get(&Key::new(registry::SECRET, ingress.namespace(), name)).is_none())?;
        Some(Summary::waiting("No certificate", &format!("the Secret {missing} does not exist")))
    }

    pub(crate) fn summary(&self, resource: &str, row: &Row) -> Summary {
        let found = match (resource, row.own.tone) {
            ("ingresses", _) => self.ingress(Ingress::of(&row.value())),
            ("services", Tone::Good) if self.served.as_ref().is_some_and(|served| !served.contains(&row.key)) => {
                Some(Summary::waiting("No endpoints", "its selector matches no ready pod"))
            }
            ("deployments" | "statefulsets" | "daemonsets", Tone::Warn) => {
                self.workload(Object::of(&row.value()).cast())
            }
            _ => None,
        };
        found.unwrap_or_else(|| row.own.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::Value;

    fn row(group: &str, resource: &str, yaml: &str) -> Row {
        Row::of(group, resource, serde_saphyr::from_str::<Value>(yaml).unwrap().to_string().as_bytes()).unwrap()
    }

    /// `others` are of the first resource that is needed. `None` if they cannot be read.
    fn status(group: &str, resource: &str, yaml: &str, others: Option<&[&str]>) -> String {
        let (mut related, (other_group, other)) = (Related::default(), needed_by(group, resource)[0]);
        if let Some(others) = others {
            related.add(other, Vec::from_iter(others.iter().map(|yaml| row(other_group, other, yaml))).iter());
        }
        related.summary(resource, &row(group, resource, yaml)).status
    }

    #[test]
    fn a_workload_fails_only_if_all_its_pods_do() {
        let of = |pods: &[&str]| {
            status(
                "apps",
                "deployments",
                "{spec: {replicas: 2, selector: {matchLabels: {a: b}}}, status: {replicas: 2}}",
                Some(pods),
            )
        };
        let (failed, starting) =
            ("{metadata: {labels: {a: b}}, status: {phase: Failed}}", "metadata: {labels: {a: b}}");
        assert_eq!(
            [of(&[failed, "{}"]), of(&[failed, starting]), of(&[])],
            ["All pods fail", "In progress", "In progress"]
        );
    }

    #[test]
    fn a_service_needs_an_endpoint_and_a_load_balancer_an_address() {
        let of = |spec: &str, slices| {
            status("", "services", &format!("{{metadata: {{name: s}}, spec: {{{spec}}}}}"), slices)
        };
        let slice = ["{metadata: {labels: {kubernetes.io/service-name: s}}, endpoints: [{}]}"];
        assert_eq!(
            [Some(&slice[..]), Some(&[]), None].map(|slices| of("selector: {a: b}", slices)),
            ["", "No endpoints", ""]
        );
        assert_eq!([of("", Some(&[])), of("type: LoadBalancer", None)], ["", "No address"]);
    }

    #[test]
    fn a_secret_that_cannot_be_read_is_not_reported_as_missing() {
        let of = |yaml: &str, secrets| status("networking.k8s.io", "ingresses", yaml, secrets);
        let login = "metadata: {annotations: {nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: s}}";
        assert_eq!([of(login, Some(&[])), of(login, None)], ["Closed", ""]);
        let secrets = [Some(&["metadata: {name: s}"][..]), Some(&[]), None];
        assert_eq!(secrets.map(|secrets| of("spec: {tls: [{secretName: s}]}", secrets)), ["", "No certificate", ""]);
    }
}
