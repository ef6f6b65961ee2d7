//! A cluster whose controllers and workers act at once. Its containers behave as the program of `generators::edits` does.

use crate::object::{self, has_condition, is_job, kind, name, subject};
use crate::plan::{Awaited, Step};
use base64::prelude::{BASE64_STANDARD, Engine};
use compose::release::VERSION;
use generators::edits::Entrance;
use inventory::{Inventory, pods};
use objects::compose::{Condition, FILL_FROM};
use objects::{FieldErrors, Value, ValueExt, json, registry};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Cluster {
    /// By their subjects.
    pub(super) objects: BTreeMap<String, Value>,
    /// The version of the program or of the file in each image.
    pub(super) images: BTreeMap<String, String>,
    /// Each start of a Job's pod, by the Job's name.
    pub(super) job_runs: Vec<String>,
    pub(super) has_pool: bool,
    /// The subject of the Service that has each port of the node.
    holders: BTreeMap<i64, String>,
    n_created: u32,
}

#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Serves,
    Runs,
    Completes,
    Crashes,
    CannotStart,
}

fn container(pod: &Value) -> &Value {
    &pod["spec"]["containers"][0]
}

fn namespace(object: &Value) -> &str {
    object.text("metadata.namespace")
}

fn is_ready(pod: &Value) -> bool {
    has_condition(pod, "Ready")
}

fn decode(data: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(data.as_str().unwrap()).unwrap()).unwrap()
}

impl Cluster {
    pub(super) fn inventory(&self) -> Inventory {
        self.objects.values().cloned().collect()
    }

    pub(super) fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.objects.get(&format!("{kind} {namespace}/{name}"))
    }

    pub(super) fn all<'a>(&'a self, wanted: &'a str, within: &'a str) -> impl Iterator<Item = &'a Value> {
        let prefix = format!("{wanted} {within}/");
        self.objects
            .range(prefix.clone()..)
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, object)| object)
    }

    /// With the defaults and the validation of the API.
    pub(super) fn put(&mut self, mut object: Value) {
        let kind = registry::by_kind_name(kind(&object).as_str()).unwrap();
        objects::schema::schemas().normalize(kind.schema, &mut object);
        self.n_created += 1;
        object.default_to("metadata.uid", format!("uid-{}", self.n_created));
        if !self.objects.contains_key(&subject(&object)) {
            (kind.strategy.prepare_create)(&mut object);
        }
        (kind.default)(&mut object);
        let mut errors = FieldErrors::default();
        (kind.validate)(&object, &mut errors);
        assert!(errors.is_empty(), "{errors:?}: {object}");
        self.objects.insert(subject(&object), object);
    }

    fn pods_of(&self, workload: &Value) -> Vec<Value> {
        self.all("Pod", namespace(workload))
            .filter(|pod| pod["owner"] == workload["metadata"]["uid"])
            .cloned()
            .collect()
    }

    pub(super) fn remove(&mut self, object: &Value) {
        for gone in self.pods_of(object).iter().chain([object]) {
            self.objects.remove(&subject(gone));
        }
    }

    fn variables(&self, pod: &Value) -> Option<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        for source in container(pod).items("envFrom") {
            let secret = self.get("Secret", namespace(pod), source.text("secretRef.name"))?;
            all.extend(secret["data"].as_object()?.iter().map(|(name, value)| (name.clone(), decode(value))));
        }
        Some(all)
    }

    fn volume_at<'a>(pod: &'a Value, path: &str) -> Option<&'a Value> {
        let mount = container(pod).items("volumeMounts").iter().find(|mount| mount["mountPath"] == path)?;
        pod.items("spec.volumes").iter().find(|volume| volume["name"] == mount["name"])
    }

    fn mounted_file(&self, pod: &Value) -> Option<String> {
        let volume = Cluster::volume_at(pod, "/mounted")?;
        if let Some(secret) = self.get("Secret", namespace(pod), volume.text("secret.secretName")) {
            let item = volume.items("secret.items").iter().find(|item| item["path"] == "file")?;
            return Some(decode(&secret["data"][item.text("key")]));
        }
        let images: Value = pod.annotation(FILL_FROM)?.parse().unwrap();
        self.images.get(images[volume.text("name")].as_str()?).cloned()
    }

    fn behavior(&self, pod: &Value) -> Behavior {
        let lacks_secret =
            object::secrets(pod).iter().any(|secret| self.get("Secret", namespace(pod), secret).is_none());
        if lacks_secret
            || container(pod)["command"][0] == "/missing"
            || !self.images.contains_key(container(pod).text("image"))
        {
            return Behavior::CannotStart;
        }
        match container(pod)["args"][0].as_str().unwrap_or_default() {
            "crash" | "listen-and-crash" => Behavior::Crashes,
            "migrate" => Behavior::Completes,
            "deaf" | "work" => Behavior::Runs,
            _ => Behavior::Serves,
        }
    }

    /// Whether the program gets as far as writing to its volume.
    pub(super) fn writes_at_start(workload: &Value) -> bool {
        !["crash", "deaf"].contains(&container(&workload["spec"]["template"])["args"][0].as_str().unwrap_or_default())
    }

    fn listens_on(&self, pod: &Value) -> Option<i64> {
        if self.behavior(pod) == Behavior::Serves && object::is_running(pod) {
            self.variables(pod)?.get("PORT")?.parse().ok()
        } else {
            None
        }
    }

    fn status(&self, pod: &Value) -> Value {
        let (behavior, probe) = (self.behavior(pod), &container(pod)["startupProbe"]);
        let (phase, state) = match behavior {
            Behavior::Serves | Behavior::Runs => ("Running", json!({"running": {}})),
            Behavior::Completes => ("Succeeded", json!({"terminated": {"exitCode": 0, "reason": "Completed"}})),
            Behavior::Crashes => ("Running", json!({"waiting": {"reason": "CrashLoopBackOff"}})),
            Behavior::CannotStart => ("Pending", json!({"waiting": {"reason": "RunContainerError"}})),
        };
        let port = self.variables(pod).and_then(|all| all.get("PORT")?.parse::<i64>().ok());
        let passes = !probe.to_string().contains("/missing")
            && probe["tcpSocket"]["port"].as_i64().is_none_or(|probed| Some(probed) == port);
        let is_ready = (behavior == Behavior::Serves && passes) || (behavior == Behavior::Runs && probe.is_null());
        let status = json!({"state": state, "imageID": container(pod)["image"]});
        json!({"phase": phase, "containerStatuses": [status], "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]})
    }

    fn start_pod(&mut self, workload: &Value) {
        self.n_created += 1;
        let mut pod = workload["spec"]["template"].clone();
        (pod["apiVersion"], pod["kind"], pod["owner"]) =
            ("v1".into(), "Pod".into(), workload["metadata"]["uid"].clone());
        pod.set("metadata.namespace", namespace(workload));
        pod.set("metadata.name", format!("{}-{}", name(workload), self.n_created));
        let others = Vec::from_iter(self.all("Pod", namespace(workload)).filter(|other| !pods::has_finished(other)));
        let repels = |one: &Value| !one.at("spec.affinity.podAntiAffinity").is_null();
        let is_repelled = others
            .iter()
            .any(|other| other.label(compose::NAME) == pod.label(compose::NAME) && (repels(other) || repels(&pod)));
        if is_repelled || container(&pod).text("resources.requests.memory").ends_with("Gi") {
            return;
        }
        // Apart from `uploads`, the projects give each volume to one service.
        let is_common = object::claims(&pod).contains("uploads");
        let is_in_the_way = |other: &Value| object::stops_first(other) || object::stops_first(&pod);
        let writer = others.iter().find(|other| object::share_data(other, &pod) && is_in_the_way(other) && !is_common);
        assert!(writer.is_none(), "{} starts on the data of {}", name(&pod), writer.map_or("", |other| name(other)));
        pod.set("spec.nodeName", "node");
        pod["status"] = self.status(&pod);
        self.job_runs.extend(is_job(workload).then(|| name(workload).to_string()));
        self.objects.insert(subject(&pod), pod);
    }

    fn is_current(pod: &Value, workload: &Value) -> bool {
        let mut spec = pod["spec"].clone();
        spec.remove_at("nodeName");
        spec == workload["spec"]["template"]["spec"] && pod.annotation(VERSION) == object::version(workload)
    }

    fn control(&mut self, workload: &Value) {
        let is_stopped = workload["spec"]["replicas"] == 0
            || workload["spec"]["suspend"] == true
            || has_condition(workload, "Complete");
        let (current, old): (Vec<_>, Vec<_>) =
            self.pods_of(workload).into_iter().partition(|pod| Cluster::is_current(pod, workload));
        let stops_first = workload.text("spec.strategy.type") == "Recreate";
        for pod in old
            .iter()
            .filter(|pod| stops_first || is_stopped || !is_ready(pod))
            .chain(current.iter().filter(|pod| is_stopped && !pods::has_finished(pod)))
        {
            self.remove(pod);
        }
        if current.is_empty() && !is_stopped {
            self.start_pod(workload);
        }
        let current = self.pods_of(workload).into_iter().find(|pod| Cluster::is_current(pod, workload));
        let (is_available, is_complete) =
            current.as_ref().map_or((false, false), |pod| (is_ready(pod), pods::has_finished(pod)));
        if is_available {
            old.iter().for_each(|pod| self.remove(pod));
        }
        let conditions =
            Vec::from_iter((is_job(workload) && is_complete).then(|| json!({"type": "Complete", "status": "True"})));
        self.objects.get_mut(&subject(workload)).unwrap()["status"] = json!({"availableReplicas": i64::from(is_available), "succeeded": conditions.len(), "conditions": conditions});
    }

    fn give_addresses(&mut self) {
        let ports = |service: &Value| {
            Vec::from_iter(service.items("spec.ports").iter().filter_map(|port| port["port"].as_i64()))
        };
        self.holders
            .retain(|port, holder| self.objects.get(holder).is_some_and(|service| ports(service).contains(port)));
        for (key, object) in self.objects.iter_mut().filter(|(_, object)| object::is_entrance(object)) {
            let is_free = |port: &i64| *port != 22 && self.holders.get(port).is_none_or(|holder| holder == key);
            let has_address = self.has_pool || ports(object).iter().all(is_free);
            if has_address {
                self.holders.extend(ports(object).into_iter().map(|port| (port, key.clone())));
            }
            object.set("status.loadBalancer.ingress", Vec::from_iter(has_address.then(|| json!({"ip": "192.0.2.1"}))));
        }
    }

    pub(super) fn settle(&mut self) {
        for workload in Vec::from_iter(
            self.objects.values().filter(|object| object::is_workload(object) && !object::is_task(object)).cloned(),
        ) {
            self.control(&workload);
        }
        self.give_addresses();
    }

    fn works(&self, Awaited { object, condition, .. }: &Awaited) -> bool {
        let Some(present) = self.objects.get(&subject(object)) else { return false };
        if object::is_task(object) {
            return true;
        }
        if object::is_entrance(object) {
            return !object::addresses(present).is_empty();
        }
        let has_started = || {
            self.pods_of(present)
                .iter()
                .any(|pod| Cluster::is_current(pod, present) && pod.text("status.phase") == "Running")
        };
        match condition {
            _ if has_condition(present, "Complete") => true,
            Condition::Started => has_started(),
            Condition::Ready => present["status"]["availableReplicas"] == 1,
            Condition::Complete => false,
        }
    }

    /// Fails as the step would.
    pub(super) fn perform(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Write(write) => self.put(write.body(self.objects.get(&subject(&write.object)))),
            Step::Delete(object) => self.remove(object),
            Step::Wait(awaited, _) => {
                return awaited
                    .iter()
                    .find(|one| !self.works(one))
                    .map_or(Ok(()), |one| Err(format!("{} is not ready", subject(&one.object))));
            }
            _ => return Ok(()),
        }
        self.settle();
        Ok(())
    }

    pub(super) fn page_of(&self, pod: &Value) -> Option<String> {
        let (variables, claim) = (
            self.variables(pod)?,
            Cluster::volume_at(pod, "/data").map(|volume| volume.text("persistentVolumeClaim.claimName")),
        );
        let token = claim
            .and_then(|claim| self.get("PersistentVolumeClaim", namespace(pod), claim))
            .map_or("", |claim| claim.text("metadata.uid"));
        let (version, argument) = (&self.images[container(pod).text("image")], container(pod)["args"][0].as_str()?);
        let stored = variables
            .get("STORED")
            .filter(|value| !value.is_empty())
            .map(|value| format!("-{value}"))
            .unwrap_or_default();
        Some(format!(
            "{} {version} {argument} {}{stored} {}|{token}",
            variables["ID"],
            variables["VALUE"],
            self.mounted_file(pod).unwrap_or_default()
        ))
    }

    fn selected<'a>(&'a self, service: &'a Value) -> impl Iterator<Item = &'a Value> {
        self.all("Pod", namespace(service)).filter(|pod| pods::serves(pod, service) && is_ready(pod))
    }

    /// `from` is `None` for a client outside the cluster, which comes through a published port.
    pub(super) fn admits(&self, pod: &Value, from: Option<&Value>, port: i64) -> bool {
        let mut policies = self
            .all("NetworkPolicy", namespace(pod))
            .filter(|policy| pods::selects(policy.at("spec.podSelector"), pod))
            .peekable();
        let allows = |rule: &Value| {
            let is_peer = |peer: &Value| {
                peer["namespaceSelector"].is_null()
                    && from.is_some_and(|from| pods::selects(&peer["podSelector"], from))
            };
            (rule.items("from").is_empty() || rule.items("from").iter().any(is_peer))
                && (rule.items("ports").is_empty() || rule.items("ports").iter().any(|one| one["port"] == port))
        };
        policies.peek().is_none() || policies.any(|policy| policy.items("spec.ingress").iter().any(allows))
    }

    /// What each endpoint of a Service's port returns.
    fn responses(&self, service: &Value, port: &Value, is_published: bool) -> BTreeSet<Option<String>> {
        let respond = |pod: &Value| {
            let named = container(pod).items("ports").iter().find(|one| one["name"] == port["targetPort"]);
            let number = port["targetPort"].as_i64().or_else(|| named?["containerPort"].as_i64())?;
            let is_open = self.listens_on(pod) == Some(number) && (!is_published || self.admits(pod, None, number));
            Some(if is_open { self.page_of(pod) } else { None })
        };
        self.selected(service).filter_map(respond).collect()
    }

    /// All that requests can return. `None` is a failure.
    pub(super) fn pages(&self, within: &str, entrance: &Entrance) -> BTreeSet<Option<String>> {
        let find = || match entrance {
            Entrance::Host(host) => {
                let backend =
                    &self.get("Ingress", within, host)?["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"];
                let service = self.get("Service", within, backend.text("name"))?;
                Some(self.responses(
                    service,
                    service.items("spec.ports").iter().find(|port| port["name"] == backend["port"]["name"])?,
                    false,
                ))
            }
            Entrance::Port(number) => {
                self.all("Service", within).filter(|one| !object::addresses(one).is_empty()).find_map(|service| {
                    Some(self.responses(
                        service,
                        service.items("spec.ports").iter().find(|port| port["port"] == *number)?,
                        true,
                    ))
                })
            }
        };
        find().filter(|pages| !pages.is_empty()).unwrap_or([None].into())
    }

    /// Whether every ready pod of `from` reaches every ready pod of `to`. `None` if one of them has none.
    pub(super) fn reaches(&self, within: &str, from: &str, to: &str) -> Option<bool> {
        let [from, to] = [from, to].map(|name| {
            Vec::from_iter(
                self.get("Service", within, &compose::label(name))
                    .into_iter()
                    .flat_map(|service| self.selected(service)),
            )
        });
        let is_open = |pod: &&Value| {
            self.listens_on(pod).is_none_or(|port| from.iter().all(|client| self.admits(pod, Some(client), port)))
        };
        (!from.is_empty() && !to.is_empty()).then(|| to.iter().all(is_open))
    }
}
