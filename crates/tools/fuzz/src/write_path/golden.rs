//! The golden record: checksums of the responses, warnings and stored bytes of many requests and control loops.
//!
//! To see what differs, set `BALSA_TRANSCRIPT` to a file before and after a change, and compare the files.

use super::cluster::Cluster;
use super::samples;
use crate::mutate::{mutate, schema};
use crate::world::SEEDS;
use api::{Patch, Reply, Request, Verb};
use objects::{Key, Value, json};
use state::Event;
use std::sync::Arc;
use stdx::Rng;

/// The generated bodies for each kind, and for each kind with a pod spec.
const N_MUTATIONS: usize = 6;
const N_POD_MUTATIONS: usize = 30;

#[derive(Default)]
struct Transcript {
    text: String,
    /// The end of the previous section in `text`.
    section_start: usize,
    codes: Vec<u16>,
    record: String,
}

impl Transcript {
    /// Returns whether the request succeeded.
    fn send(&mut self, cluster: &Cluster, request: Request, body: &Value) -> bool {
        self.text += &format!("> {:?} {:?} {} {body}\n", request.verb, request.patch, request.subresource);
        let (code, response) = match cluster.send(request, &body.to_string()) {
            Ok(Reply::Object { json, created, warnings }) => {
                (200 + u16::from(created), format!("{} {warnings:?}", String::from_utf8_lossy(&json)))
            }
            Ok(Reply::Value { value, created, warnings }) => {
                (200 + u16::from(created), format!("{value} {warnings:?}"))
            }
            Ok(Reply::List(_)) => panic!("a write returned a list"),
            Err(status) => (status.code, format!("{} {} {:?}", status.reason, status.message, status.causes.0)),
        };
        self.text += &format!("< {code} {response}\n");
        self.codes.push(code);
        self.add_events(cluster.take_events());
        code < 300
    }

    fn add_events(&mut self, events: Vec<Arc<Event>>) {
        for event in events {
            let stored = event.new.as_ref().map(|record| record.stored()).unwrap_or_default();
            self.text += &format!("= {} {}\n", event.key, String::from_utf8_lossy(&stored));
        }
    }

    fn end_section(&mut self, name: &str) {
        let (section, codes) = (&self.text[self.section_start..], std::mem::take(&mut self.codes));
        let n_writes = section.lines().filter(|line| line.starts_with('=')).count();
        let n_rejected = codes.iter().filter(|code| **code >= 400).count();
        let checksum = crc32c::crc32c(section.as_bytes());
        self.record +=
            &format!("{checksum:08x} {name}: {} requests, {n_rejected} rejected, {n_writes} writes\n", codes.len());
        self.section_start = self.text.len();
    }
}

/// Sends an object with every verb and kind of patch.
fn exercise(cluster: &Cluster, object: &Value, transcript: &mut Transcript) {
    let request = |verb: Verb, patch: Option<Patch>, manager: &str| {
        let mut request = Request { patch, ..cluster.request(verb, object) };
        request.options.field_manager = manager.into();
        request.options.grace_period_seconds = Some(0);
        request.origin.user_agent = "tool".into();
        request
    };
    let Request { served, namespace, name, .. } = request(Verb::Get, None, "");
    let key = Key::new(served.kind.id, &namespace, &name);
    let labelled = |value: &str| {
        let mut body = object.clone();
        body["metadata"]["labels"]["edition"] = value.into();
        body["metadata"]["annotations"]["note"] = format!("\"{value}\"\n\\é").into();
        body
    };
    for creator in ["", "first"] {
        transcript.send(cluster, request(Verb::Delete, None, ""), &Value::Null);
        transcript.send(cluster, request(Verb::Create, None, creator), object);
        let mut stored = cluster.view().get(&key).map_or_else(|| object.clone(), |record| record.value());
        stored["metadata"]["labels"]["put"] = "1".into();
        transcript.send(cluster, request(Verb::Update, None, creator), &stored);
        transcript.send(cluster, request(Verb::Patch, Some(Patch::Merge), "merger"), &labelled("1"));
        for (manager, body) in [("a", labelled("2")), ("a", labelled("1")), ("a", labelled("1")), ("a", object.clone())]
        {
            transcript.send(cluster, request(Verb::Patch, Some(Patch::Apply), manager), &body);
        }
    }
    let removal = json!([{"op": "remove", "path": "/metadata/labels/edition"}]);
    transcript.send(cluster, request(Verb::Patch, Some(Patch::Json), "remover"), &removal);
    for (subresource, body) in
        [("status", json!({"status": {"observedGeneration": 1}})), ("scale", json!({"spec": {"replicas": 2}}))]
    {
        let patch = request(Verb::Patch, Some(Patch::Merge), "operator");
        transcript.send(cluster, Request { subresource: subresource.into(), ..patch }, &body);
    }
    if served.kind.id.is_custom() {
        return;
    }
    // Each accepted mutation is kept, so the objects grow.
    let has_pods = served.kind.id == objects::registry::POD || !served.kind.template.is_empty();
    let (mut rng, mut accepted) = (Rng::new(served.kind.id.0.into()), object.clone());
    for i in 0..if has_pods { N_POD_MUTATIONS } else { N_MUTATIONS } {
        let mut body = accepted.clone();
        mutate(&mut body, schema(served.schema), &mut rng);
        let mut patch = request(Verb::Patch, Some([Patch::Apply, Patch::Strategic][i % 2]), ["a", "b", "c"][i % 3]);
        patch.options.force = i % 4 == 0;
        transcript.send(cluster, patch, &body);
        let (mut creation, mut other) = (request(Verb::Create, None, "first"), body.clone());
        creation.options.dry_run = true;
        objects::ValueExt::set(&mut other, "metadata.name", "other");
        if transcript.send(cluster, creation, &other) {
            accepted = body;
        }
    }
}

fn record_requests(transcript: &mut Transcript) {
    let cluster = Cluster::new();
    let mut objects = vec![samples::widget("golden"), samples::pod("plain")];
    for (served, seed) in SEEDS.iter() {
        let mut object = seed.clone();
        (object["apiVersion"], object["kind"]) = (served.api_version().into(), served.kind.kind.into());
        objects::ValueExt::default_to(&mut object, "metadata.name", "golden");
        objects.push(object);
    }
    for object in objects {
        exercise(&cluster, &object, transcript);
        transcript.send(&cluster, cluster.request(Verb::Delete, &object), &Value::Null);
        transcript.end_section(&format!("{} {}", object["apiVersion"], object["kind"]).replace('"', ""));
    }
}

/// Settles the cluster, with a worker that starts and stops its pods at once.
fn converge(cluster: &mut Cluster, transcript: &mut Transcript) {
    loop {
        transcript.add_events(cluster.settle());
        let mut pods = cluster.pods();
        pods.retain(|pod| pod.header.node_name.is_some() && (!pod.header.ready || pod.header.deletion.is_some()));
        let Some(pod) = pods.first() else { return };
        cluster.report(pod, &samples::running(pod.header.revision.0 as usize));
    }
}

fn record_control_loops(transcript: &mut Transcript) {
    let mut cluster = Cluster::new();
    let with_image = |mut workload: Value| {
        workload["spec"]["template"]["spec"]["containers"][0]["image"] = "app:2".into();
        workload
    };
    let mut job =
        samples::object("batch/v1", "Job", "job", json!({"parallelism": 2, "template": samples::template("job")}));
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    let selector = |app: &str| json!({"matchLabels": {"app": app}});
    let daemons = json!({"selector": selector("daemons"), "template": samples::template("daemons")});
    let daemons = samples::object("apps/v1", "DaemonSet", "daemons", daemons);
    let steps = [
        ("a pod runs", samples::pod("plain")),
        (
            "a Service is created",
            samples::object("v1", "Service", "web", json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})),
        ),
        (
            "a budget is created",
            samples::object(
                "policy/v1",
                "PodDisruptionBudget",
                "web",
                json!({"selector": selector("web"), "minAvailable": 1}),
            ),
        ),
        ("a Deployment runs", samples::workload("Deployment", "web", 4)),
        ("a Deployment is updated", with_image(samples::workload("Deployment", "web", 4))),
        ("a Deployment shrinks", with_image(samples::workload("Deployment", "web", 2))),
        ("a StatefulSet runs", samples::workload("StatefulSet", "database", 2)),
        ("a StatefulSet is updated", with_image(samples::workload("StatefulSet", "database", 2))),
        ("a DaemonSet runs", daemons.clone()),
        ("a DaemonSet is updated", with_image(daemons)),
        ("a Job runs", job),
        ("a quota is created", samples::quota(10)),
        ("a pod is charged", samples::pod("charged")),
        ("a Deployment is charged", samples::workload("Deployment", "charged", 1)),
        ("a Deployment exceeds the quota", samples::workload("Deployment", "charged", 2)),
    ];
    for (name, object) in steps {
        cluster.apply(&object);
        converge(&mut cluster, transcript);
        transcript.end_section(name);
    }
}

#[test]
fn responses_and_stored_bytes_are_as_recorded() {
    let mut transcript = Transcript::default();
    record_requests(&mut transcript);
    record_control_loops(&mut transcript);
    if let Some(path) = std::env::var_os("BALSA_TRANSCRIPT") {
        std::fs::write(path, &transcript.text).unwrap();
    }
    expect_test::expect_file!["golden.txt"].assert_eq(&transcript.record);
}
