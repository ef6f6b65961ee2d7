//! The hosts of a project, the Ingress of each, and the state of its certificate. Pure.

use crate::kind::Kind;
use crate::merge::is_own_annotation;
use crate::object::{self, LiveState, PROJECT};
use crate::release::{Action, History};
use anyhow::{Context, Result, ensure};
use compose::backends::{Backends, workload_name};
use compose::routes::{Host, Route};
use edge_config::acme::{ANNOTATION, ISSUER_ANNOTATION};
use inventory::Inventory;
use objects::views::{Event, Ingress, Object};
use objects::{Value, ValueExt, json};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// On an Ingress: the value of `--host` that created it.
const HOST: &str = "deploy.balsa.dev/host";
pub(crate) const REDIRECT: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
pub(crate) const TLS_ANNOTATIONS: [&str; 2] = [ANNOTATION, REDIRECT];

pub(crate) type Annotations = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Ca {
    Configured,
    #[default]
    Absent,
    /// The user may not read the setting.
    Unknown,
}

/// A host as a release records it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Remembered {
    pub(crate) name: String,
    /// The value of `--host`.
    pub(crate) written: String,
    /// The workload behind its shortest path.
    pub(crate) workload: String,
    /// Those that a user has added. They can restrict access, so they must outlast the Ingress.
    pub(crate) annotations: Annotations,
}

/// What the flags ask for.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) added: Vec<Host>,
    pub(crate) removed: Vec<Host>,
    /// Only the added ones stay.
    pub(crate) removes_others: bool,
}

/// The workloads behind an Ingress, in the order of their paths.
pub(crate) fn workloads(ingress: &Value) -> Vec<&str> {
    let mut paths = Vec::from_iter(Ingress::of(ingress).spec().rules().iter().flat_map(|rule| rule.http().paths()));
    paths.sort_by_key(|path| path.path().len());
    paths.into_iter().filter_map(|path| workload_name(path.backend().service().name())).collect()
}

impl Remembered {
    pub(crate) fn of(ingress: &Value) -> Option<Remembered> {
        let added = Object::of(ingress).metadata().annotations().iter();
        let added = added.filter(|(key, _)| !is_own_annotation(key) && !key.starts_with("kubectl.kubernetes.io/"));
        Some(Remembered {
            name: object::name(ingress).into(),
            written: ingress.annotation(HOST)?.into(),
            workload: workloads(ingress).first().copied().unwrap_or_default().into(),
            annotations: added.map(|(key, text)| (key.into(), text.into())).collect(),
        })
    }
}

/// The hosts that are served, and those of a release that has not created them yet or has taken the project down.
pub(crate) fn remembered(live: LiveState, history: &History) -> Vec<Remembered> {
    let mut all = BTreeMap::from_iter(
        live.own(&[Kind::Ingress]).filter_map(Remembered::of).map(|host| (host.name.clone(), host)),
    );
    let intended = history.intended().filter(|release| release.is_unfinished() || release.action == Action::Down);
    for host in intended.into_iter().flat_map(|release| &release.contents.hosts) {
        let annotations = all.get(&host.name).map_or(&host.annotations, |served| &served.annotations).clone();
        all.insert(host.name.clone(), Remembered { annotations, ..host.clone() });
    }
    all.into_values().collect()
}

/// A host stays until it is removed, and moves only if the flag names a service.
pub(crate) fn select(known: &[Remembered], changes: &Changes) -> Result<Vec<Host>> {
    let mut all = BTreeMap::new();
    let is_kept = |one: &&Remembered| !changes.removes_others || changes.added.iter().any(|host| host.name == one.name);
    for one in known.iter().filter(is_kept) {
        let mut host: Host =
            one.written.parse().with_context(|| format!("the annotation {HOST} of the Ingress {}", one.name))?;
        host.remembered = Some(one.workload.clone()).filter(|workload| !workload.is_empty());
        all.insert(host.name.clone(), host);
    }
    let mut added = BTreeSet::new();
    for host in &changes.added {
        ensure!(added.insert(&host.name), "--host: {} is named twice; specify --host NAME=SERVICE once", host.name);
        let earlier = all.remove(&host.name);
        let mut host = if host.is_explicit() { host.clone() } else { earlier.clone().unwrap_or(host.clone()) };
        host.remembered = earlier.and_then(|earlier| earlier.remembered);
        all.insert(host.name.clone(), host);
    }
    for host in &changes.removed {
        ensure!(!added.contains(&host.name), "{} is named by both --host and --remove-host", host.name);
        all.remove(&host.name);
    }
    Ok(all.into_values().collect())
}

/// Without TLS, which depends on the cluster.
pub(crate) fn ingress(host: &Host, routes: &[Route], backends: &Backends, live: LiveState) -> Value {
    let path = |route: &Route| {
        let (service, port) = backends.of(route);
        json!({"path": route.path, "pathType": "Prefix", "backend": {"service": {"name": service, "port": {"name": port}}}})
    };
    let paths = Vec::from_iter(routes.iter().filter(|route| route.host == host.name).map(path));
    let annotations = json!({HOST: host.written, PROJECT: live.project});
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": live.namespace, "name": host.name, "annotations": annotations},
        "spec": {"ingressClassName": objects::kinds::ingress_class::BUILT_IN, "rules": [{"host": host.name, "http": {"paths": paths}}]},
    })
}

/// The added annotations that a new Ingress starts with: its own earlier ones, or those of its services' other hosts.
pub(crate) fn inherited(ingress: &Value, known: &[Remembered]) -> Annotations {
    if let Some(own) = known.iter().find(|host| host.name == object::name(ingress)) {
        return own.annotations.clone();
    }
    let siblings = known.iter().filter(|host| workloads(ingress).contains(&host.workload.as_str()));
    siblings.flat_map(|host| host.annotations.clone()).collect()
}

pub(crate) fn secret<'a>(host: &str, namespace: &str, cluster: &'a Inventory) -> Option<&'a Value> {
    cluster.get("Secret", namespace, &format!("{host}-tls"))
}

/// HTTP is redirected only once there is a certificate, so that the site works meanwhile.
pub(crate) fn secured(ingress: &Value, ca: Ca, cluster: &Inventory) -> Value {
    let (mut secured, host) = (ingress.clone(), object::name(ingress));
    let secret = secret(host, Object::of(ingress).namespace(), cluster);
    let is_ordered = ca != Ca::Absent && secret.is_none_or(|secret| secret.annotation(ISSUER_ANNOTATION).is_some());
    for (key, is_set) in [(ANNOTATION, is_ordered), (REDIRECT, secret.is_some())] {
        let annotations = Object::edit(&mut secured).metadata().annotations();
        if is_set { annotations.insert(key, "true") } else { drop(annotations.remove_key(key)) }
    }
    let tls = json!([{"hosts": [host], "secretName": format!("{host}-tls")}]);
    Ingress::edit(&mut secured).spec().tls().set_or_remove((is_ordered || secret.is_some()).then_some(tls));
    secured
}

/// The message of the latest event of an object with this reason.
pub(crate) fn event<'a>(object: &Value, reason: &str, cluster: &'a Inventory) -> Option<&'a str> {
    let object = Object::of(object);
    let events = cluster.all("Event", object.namespace());
    let own = events.filter(|event| {
        Event::of(event).involved_object().uid() == object.uid() && Event::of(event).reason() == reason
    });
    own.max_by_key(|event| Event::of(event).last_timestamp()).map(|event| Event::of(event).message())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(written: &str, workload: &str) -> Remembered {
        let (name, annotations) =
            (written.split('=').next().unwrap().into(), [("restriction".into(), workload.into())].into());
        Remembered { name, written: written.into(), workload: workload.into(), annotations }
    }

    #[test]
    fn a_certificate_is_ordered_only_from_a_configured_ca_and_never_replaces_the_users() {
        let check = |ca, secret: Option<Value>| {
            let metadata = |name, annotations| json!({"namespace": "n", "name": name, "annotations": annotations});
            let secret =
                secret.map(|annotations| json!({"kind": "Secret", "metadata": metadata("a.test-tls", annotations)}));
            let earlier = json!({"kind": "Ingress", "metadata": metadata("a.test", json!({REDIRECT: "true"}))});
            let made = secured(&earlier, ca, &secret.into_iter().collect());
            [made["spec"]["tls"].is_array(), made.annotation(ANNOTATION).is_some(), made.annotation(REDIRECT).is_some()]
        };
        assert_eq!(check(Ca::Absent, None), [false; 3]);
        assert_eq!(check(Ca::Configured, None), [true, true, false]);
        assert_eq!(check(Ca::Unknown, Some(json!({ISSUER_ANNOTATION: "x"}))), [true; 3]);
        assert_eq!(check(Ca::Configured, Some(json!({}))), [true, false, true]);
    }

    #[test]
    fn a_new_host_of_a_service_has_the_restrictions_of_the_old_one() {
        let made = |service: &str| {
            let route = Route { host: "b.test".into(), path: "/".into(), service: service.into(), port: 80 };
            let live = LiveState { project: "p", namespace: "n", cluster: &Inventory::default() };
            inherited(
                &ingress(&"b.test".parse().unwrap(), &[route], &Backends::default(), live),
                &[known("a.test", "web")],
            )
        };
        assert_eq!([made("web").len(), made("api").len()], [1, 0]);
    }

    #[test]
    fn a_flag_adds_a_host_and_changes_only_what_it_names() {
        let after = |added: &str, removed: &str| {
            let [added, removed] =
                [added, removed].map(|text| text.split_whitespace().map(|one| one.parse().unwrap()).collect());
            let hosts =
                select(&[known("a.test=web:9", "web")], &Changes { added, removed, removes_others: false }).unwrap();
            Vec::from_iter(hosts.into_iter().map(|host| host.written)).join(" ")
        };
        assert_eq!(after("www.a.test a.test", ""), "a.test=web:9 www.a.test");
        assert_eq!(after("a.test=api", ""), "a.test=api");
        assert_eq!(after("b.test", "a.test"), "b.test");
    }
}
