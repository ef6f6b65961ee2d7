//! BackendTLSPolicies: which one applies to a Service port, and the status of each.

use crate::world::World;
use crate::{CONTROLLER, GROUP, Problem, condition};
use edge_config::options::{BackendTls, Roots};
use netplan::model::Name;
use objects::views::{BackendTLSPolicy, Service, SubjectAltName};
use objects::{Key, Record, Value, json, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The API allows no more entries in a status.
const ANCESTORS_MAX: usize = 16;

struct Policy<'a> {
    record: &'a Arc<Record>,
    /// `None` if the policy is invalid. Its Services then receive no traffic.
    tls: Option<BackendTls>,
    unaccepted: Option<Problem>,
    unresolved: Option<Problem>,
    gateways: BTreeSet<Key>,
}

pub(crate) struct Policies<'a> {
    all: Vec<Policy<'a>>,
    /// For each Service: the port name that a policy targets, or nothing, and the policy's position. Oldest first.
    targets: BTreeMap<Name, Vec<(String, usize)>>,
}

fn read<'a>(record: &'a Arc<Record>, world: &World) -> Policy<'a> {
    let object = record.parsed();
    let validation = BackendTLSPolicy::of(&object).spec().validation();
    let (pem, unresolved) = world.authorities((record, "BackendTLSPolicy"), validation.ca_certificate_refs());
    let roots = match validation.well_known_ca_certificates() {
        "System" => Ok(Roots::System),
        "" if pem.is_empty() => {
            Err(("NoValidCACertificate", "caCertificateRefs has no valid CA certificate".to_string()))
        }
        "" => Ok(Roots::Pem(pem)),
        _ => Err(("Invalid", "wellKnownCACertificates must be System".to_string())),
    };
    let name = |one: SubjectAltName| if one.type_() == "URI" { one.uri() } else { one.hostname() }.to_string();
    let tls = roots.clone().ok().map(|roots| BackendTls {
        server_name: validation.hostname().into(),
        roots,
        alternative_names: validation.subject_alt_names().iter().map(name).collect(),
        identity: None,
    });
    Policy { record, tls, unaccepted: roots.err(), unresolved, gateways: BTreeSet::new() }
}

impl<'a> Policies<'a> {
    pub(crate) fn of(records: &[&'a Arc<Record>], world: &World) -> Policies<'a> {
        let mut policies = Policies { all: Vec::new(), targets: BTreeMap::new() };
        for (position, record) in records.iter().enumerate() {
            let (mut policy, object) = (read(record, world), record.parsed());
            for target in BackendTLSPolicy::of(&object)
                .spec()
                .target_refs()
                .iter()
                .filter(|target| target.kind().unwrap_or_default() == "Service")
            {
                let section = target.section_name().unwrap_or_default();
                let others = policies.targets.entry((record.key.namespace.clone(), target.name().into())).or_default();
                if others.iter().any(|(taken, other)| taken == section && *other != position) {
                    policy.unaccepted = Some(("Conflicted", "an older policy has the same target".into()));
                }
                others.push((section.into(), position));
            }
            policies.all.push(policy);
        }
        policies
    }

    /// The policy's settings for a Service port that a Gateway uses. The inner `None` stands for an invalid policy.
    pub(crate) fn apply(
        &mut self,
        (service, port): &(Name, u16),
        gateway: &Key,
        world: &World,
    ) -> Option<Option<BackendTls>> {
        let targets = self.targets.get(service)?;
        for (_, position) in targets {
            self.all[*position].gateways.insert(gateway.clone());
        }
        let object = world.get(&Key::new(registry::SERVICE, &service.0, &service.1))?.view::<Service>();
        let port_name =
            object.spec().ports().iter().find(|one| one.port() == Some((*port).into())).map_or("", |one| one.name());
        let of_section = |name: &str| targets.iter().find(|(section, _)| section == name);
        let (_, position) = of_section(port_name).or_else(|| of_section(""))?;
        Some(self.all[*position].tls.clone())
    }

    /// The entries of other controllers are kept.
    pub(crate) fn statuses(&self) -> Vec<(Arc<Record>, Value)> {
        let status = |policy: &Policy| {
            let ancestors = policy.record.view::<BackendTLSPolicy>().status().ancestors().iter();
            let mut entries = Vec::from_iter(
                ancestors.filter(|entry| entry.controller_name() != CONTROLLER).map(|entry| entry.to_value()),
            );
            for gateway in policy.gateways.iter().take(ANCESTORS_MAX.saturating_sub(entries.len())) {
                let reference =
                    json!({"group": GROUP, "kind": "Gateway", "namespace": gateway.namespace, "name": gateway.name});
                let conditions = [("Accepted", &policy.unaccepted), ("ResolvedRefs", &policy.unresolved)]
                    .map(|(ty, problem)| condition(policy.record, ty, problem.as_ref()));
                entries.push(json!({"ancestorRef": reference, "controllerName": CONTROLLER, "conditions": conditions}));
            }
            (policy.record.clone(), json!({"ancestors": entries}))
        };
        self.all.iter().map(status).collect()
    }
}
