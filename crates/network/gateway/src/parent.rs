//! A Gateway together with its ListenerSets.

use crate::address::{self, OwnAddress};
use crate::listeners::{Claims, Slot, includes};
use crate::routes::RouteKind;
use crate::world::World;
use crate::{GROUP, Problem, condition, raised};
use edge_config::options::{Private, Verification};
use netplan::gateway::Gateway;
use objects::strategy::Objects;
use objects::views::{self, Condition, GatewayStatus};
use objects::{Record, Value, ValueExt, json};
use std::sync::Arc;

pub(crate) struct Parent<'a> {
    pub(crate) record: &'a Arc<Record>,
    /// The ListenerSets that name this Gateway, and whether it allows each.
    pub(crate) sets: Vec<(&'a Arc<Record>, bool)>,
    pub(crate) slots: Vec<Slot<'a>>,
    pub(crate) own_address: Option<OwnAddress>,
    /// The certificate that backends receive, if the Gateway names one.
    pub(crate) identity: Option<Result<Private, Problem>>,
    unaccepted: Option<Problem>,
}

/// Whether a parent reference of `from` names `parent`, which is an object of `kind`.
pub(crate) fn names(reference: &Value, from: &Record, (parent, kind): (&Record, &str)) -> bool {
    let field = |name: &str, default| reference.at(name).as_str().unwrap_or(default);
    [field("group", GROUP), field("kind", "Gateway"), field("namespace", &from.key.namespace), field("name", "")]
        == [GROUP, kind, &parent.key.namespace, &parent.key.name]
}

/// Whether a Gateway allows a ListenerSet; `None` if the set names another Gateway.
pub(crate) fn admits_set(gateway: &Record, set: &Record, objects: &dyn Objects) -> Option<bool> {
    if !names(&views::Gateway::of(&set.parsed()).spec().parent_ref().tree(), set, (gateway, "Gateway")) {
        return None;
    }
    let object = gateway.parsed();
    let rule = views::Gateway::of(&object).spec().allowed_listeners().namespaces();
    Some(
        !rule.from().unwrap_or_default().is_empty()
            && includes(rule, &gateway.key.namespace, &set.key.namespace, objects),
    )
}

fn identity(gateway: &Record, reference: &Value, world: &World) -> Result<Private, Problem> {
    let certificate = world.certificate((gateway, "Gateway"), reference, "InvalidClientCertificateRef")?;
    certificate.pem.map_err(|why| ("InvalidClientCertificateRef", format!("the Secret {why}")))
}

fn spec_problem(gateway: views::Gateway, has_own_address: bool) -> Option<Problem> {
    let addresses = gateway.spec().addresses();
    if addresses.iter().any(|address| !["", "IPAddress"].contains(&address.type_())) {
        return Some(("UnsupportedAddress", "spec.addresses: the type must be IPAddress".into()));
    }
    if !has_own_address && !addresses.is_empty() {
        return Some((
            "UnsupportedAddress",
            "spec.addresses needs a loadBalancerPool; set a pool, or remove the field".into(),
        ));
    }
    let has_parameters = gateway.spec().infrastructure().parameters_ref().is_object();
    has_parameters.then(|| ("InvalidParameters", "this controller has no parameters".into()))
}

fn no_valid_listener() -> Problem {
    ("ListenersNotValid", "no listener is valid".into())
}

impl<'a> Parent<'a> {
    pub(crate) fn of(
        record: &'a Arc<Record>,
        sets: &[&'a Arc<Record>],
        world: &World,
        shared: &mut Claims,
    ) -> Parent<'a> {
        let gateway = record.parsed();
        let mut own_address =
            address::is_own(views::Gateway::of(&gateway), world.objects).then(|| OwnAddress::of(record, world));
        let sets: Vec<_> =
            sets.iter().filter_map(|set| Some((*set, admits_set(record, set, world.objects)?))).collect();
        let problem = spec_problem(views::Gateway::of(&gateway), own_address.is_some());
        let (mut slots, mut claims) = (Vec::new(), Claims::default());
        let allowed_sets = sets.iter().filter(|(_, is_allowed)| *is_allowed).map(|(set, _)| *set);
        for owner in std::iter::once(record).chain(allowed_sets) {
            for spec in views::Gateway::of(&owner.parsed()).spec().listeners() {
                let mut slot = Slot::of(owner, record, spec, world);
                let uses_workers = own_address.is_none() && problem.is_none();
                slot.claim(&mut claims, uses_workers.then_some(&mut *shared), world);
                if let Some((own, socket @ (protocol, port))) = own_address.as_mut().zip(slot.socket()) {
                    own.ports.insert(socket);
                    slot.served.own_port = own.node_port(protocol, port);
                }
                slots.push(slot);
            }
        }
        let unaccepted = problem.or(slots.iter().all(|slot| slot.unaccepted.is_some()).then(no_valid_listener));
        let reference = views::Gateway::of(&gateway).spec().tls().backend().client_certificate_ref();
        let identity = reference.is_object().then(|| identity(record, &reference.tree(), world));
        Parent { record, sets, slots, own_address, identity, unaccepted }
    }

    /// Whether a route of this namespace may serve a host. A listener that names the host shares it with its routes.
    pub(crate) fn permits(&self, kind: RouteKind, namespace: &str, host: &str, world: &World) -> bool {
        let shares = |slot: &Slot| {
            slot.served.hostname == host
                && world.hosts.allows(&slot.owner.key.namespace, host)
                && slot.admits(kind, namespace, world)
        };
        self.own_address.is_some() || world.hosts.allows(namespace, host) || self.slots.iter().any(shares)
    }

    fn slots_of(&self, owner: &Record) -> Vec<&Slot<'a>> {
        self.slots.iter().filter(|slot| slot.owner.key == owner.key).collect()
    }

    fn set_problem(&self, set: &Record, is_allowed: bool) -> Option<Problem> {
        if !is_allowed {
            return Some(("NotAllowed", "spec.allowedListeners of the Gateway does not include this namespace".into()));
        }
        if self.slots_of(set).iter().all(|slot| slot.problem().is_some()) {
            return Some(no_valid_listener());
        }
        self.unaccepted.as_ref().map(|(_, why)| ("ParentNotAccepted", why.clone()))
    }

    fn own_status(&self) -> Value {
        let (record, slots) = (self.record, self.slots_of(self.record));
        let is_idle = self.unaccepted.is_some() || self.slots.iter().all(|slot| slot.problem().is_some());
        let idle = is_idle.then(|| ("Invalid", "no listener is served".to_string()));
        let mut accepted = condition(record, "Accepted", self.unaccepted.as_ref());
        if self.unaccepted.is_none() && slots.iter().any(|slot| slot.unaccepted.is_some()) {
            Condition::edit(&mut accepted).reason().set("ListenersNotValid");
            Condition::edit(&mut accepted).message().set("some listeners are not valid");
        }
        let mut conditions = vec![accepted, condition(record, "Programmed", idle.as_ref())];
        conditions.extend(self.identity.as_ref().map(|found| condition(record, "ResolvedRefs", found.as_ref().err())));
        let mut checks = self.slots.iter().filter_map(|slot| slot.served.client_auth.as_ref());
        if checks.any(|check| check.verification == Verification::None) {
            let why = ("ConfigurationChanged", "clients without a valid certificate are accepted".into());
            conditions.push(raised(record, "InsecureFrontendValidationMode", &why));
        }
        if let Some(own) = &self.own_address {
            let why = ("FromPool", format!("the Service {} holds the address", own.service_key.name));
            conditions.push(raised(record, address::CONDITION, &why));
        }
        let listeners: Value = slots.iter().map(|slot| slot.status()).collect();
        let n_sets = self.sets.iter().filter(|(set, is_allowed)| self.set_problem(set, *is_allowed).is_none()).count();
        let mut status = json!({"conditions": conditions, "listeners": listeners});
        if !self.sets.is_empty() {
            GatewayStatus::edit(&mut status).attached_listener_sets().set(n_sets);
        }
        status
    }

    pub(crate) fn statuses(&self) -> Vec<(Arc<Record>, Value)> {
        let mut statuses = vec![(self.record.clone(), self.own_status())];
        for (set, is_allowed) in &self.sets {
            let problem = self.set_problem(set, *is_allowed);
            let conditions = ["Accepted", "Programmed"].map(|ty| condition(set, ty, problem.as_ref()));
            let listeners: Value = self.slots_of(set).iter().map(|slot| slot.status()).collect();
            statuses.push(((*set).clone(), json!({"conditions": conditions, "listeners": listeners})));
        }
        statuses
    }

    pub(crate) fn into_served(self) -> Gateway {
        let is_served = |slot: &Slot| {
            let is_valid = slot.problem().is_none() || (slot.is_malformed && slot.unaccepted.is_none());
            is_valid && self.unaccepted.is_none() && self.own_address.is_some() == slot.served.own_port.is_some()
        };
        let listeners = self.slots.into_iter().filter(is_served).map(|slot| slot.served).collect();
        Gateway { created: self.record.header.created.unwrap_or_default().0, listeners, ..Gateway::default() }
    }
}
