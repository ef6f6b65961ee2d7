//! Runs the steps of one case on one cluster.

use crate::admission::{Recorder, probe};
use crate::case::{Case, Part, Request, Step};
use crate::mask::{self, Mask};
use crate::{controllers, pods};
use anyhow::{Result, ensure};
use objects::{Timestamp, Value, ValueExt, json};
use reference::client::Client;
use regex::Regex;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime};
use tokio::time::sleep;

const WAIT_MAX: Duration = Duration::from_secs(60);
/// Attempts of an update that loses races against controllers.
const ATTEMPTS: usize = 8;
/// Stands for the status code when a server panics or hangs.
pub(crate) const NO_RESPONSE: u16 = 599;
/// The reference serves mutating admission policies only as beta.
const STABLE: &str = "admissionregistration.k8s.io/v1";
const BETA: &str = "admissionregistration.k8s.io/v1beta1";

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) is_kubernetes: bool,
    /// A directory that pods can mount.
    pub(crate) dir: PathBuf,
    /// The cluster's webhooks, in the part `admission`.
    pub(crate) recorder: Option<Recorder>,
}

pub(crate) struct Response {
    pub(crate) code: u16,
    pub(crate) body: Value,
    warnings: Vec<String>,
}

pub(crate) struct Session<'a> {
    cluster: &'a Cluster,
    pub(crate) case: &'a Case,
    pub(crate) dir: PathBuf,
    pub(crate) mask: Mask,
    /// Gives controllers more time, to tell a difference from a race.
    is_slow: bool,
    variables: Value,
    created: Vec<String>,
}

pub(crate) fn now() -> Timestamp {
    Timestamp(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64))
}

/// Messages quote values and whole objects.
fn shortened(message: &str) -> String {
    static LONG: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"value: ("(\\.|[^"\\]){80,}"|\{.{80,}?\}):"#).expect("the pattern is valid"));
    LONG.replace_all(message, "value: \"...\":").chars().take(400).collect()
}

impl Cluster {
    pub(crate) async fn send(&self, request: &Request) -> Result<Response> {
        let is_beta = self.is_kubernetes && request.path.contains("/mutatingadmissionpolic");
        let version = |text: String, from: &str, to: &str| if is_beta { text.replace(from, to) } else { text };
        let mut uri = version(request.resource_path().into(), STABLE, BETA);
        if let Some((_, query)) = request.path.split_once('?') {
            let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            uri = format!("{uri}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish());
        }
        let body = match &request.body {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let mut head = http::Request::builder()
            .method(request.method.as_str())
            .uri(uri)
            .header("user-agent", mask::MANAGER)
            .header("accept", request.accept.as_deref().unwrap_or("application/json"))
            .header("content-type", request.content_type.as_deref().unwrap_or("application/json"));
        if !request.user.is_empty() {
            head = head.header("impersonate-user", &request.user);
            for group in request.groups.iter().map(String::as_str).chain(["system:masters"]) {
                head = head.header("impersonate-group", group);
            }
        }
        let response = match self.client.send(head.body(version(body, STABLE, BETA).into())?).await {
            Ok(response) => response,
            Err(error) => {
                return Ok(Response { code: NO_RESPONSE, body: format!("{error:#}").into(), warnings: Vec::new() });
            }
        };

        let (code, text) =
            (response.status().as_u16(), version(String::from_utf8_lossy(response.body()).into(), BETA, STABLE));
        let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| json!(text));
        let is_watch = code == 200 && request.path.contains("watch=true");
        let body = if is_watch { json!({"events": Vec::from_iter(text.lines().map(parse))}) } else { parse(&text) };
        let warning = |value: &http::HeaderValue| {
            String::from_utf8_lossy(value.as_bytes().strip_suffix(b"\"").unwrap_or_default())
                .trim_start_matches("299 - \"")
                .replace("\\\"", "\"")
        };
        Ok(Response { code, body, warnings: response.headers().get_all("warning").iter().map(warning).collect() })
    }
}

impl<'a> Session<'a> {
    pub(crate) async fn open(cluster: &'a Cluster, case: &'a Case, is_slow: bool) -> Result<Session<'a>> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let n = COUNT.fetch_add(1, Ordering::Relaxed);
        let (namespace, net) = (format!("case{n:07}x"), format!("{}.{}", 100 + n / 150 % 150, 100 + n % 150));
        let dir = cluster.dir.join(&namespace);
        let names = vec![(namespace.clone(), "${ns}".into()), (format!(".{net}."), ".${net}.".into())];
        let variables = json!({"ns": namespace, "net": net, "dir": dir});
        let session =
            Session { cluster, case, dir, mask: Mask { names, now: now() }, is_slow, variables, created: Vec::new() };

        let created =
            session.send(&Request::new("POST", "/api/v1/namespaces", json!({"metadata": {"name": namespace}}))).await?;
        ensure!(created.code == 201, "cannot create a namespace: {}", created.body);
        session.wait_for("/api/v1/namespaces/${ns}/serviceaccounts/default", |found| found.code == 200).await?;
        Ok(session)
    }

    /// Deletes what the case created. Deleting the namespace would cost Kubernetes more than the case did.
    pub(crate) async fn close(self) -> Result<()> {
        for path in self.created.iter().rev() {
            let options = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
            let left = self.send(&Request::new("DELETE", path, options)).await?.body;
            if left
                .items("metadata.finalizers")
                .iter()
                .filter_map(Value::as_str)
                .any(|name| name.starts_with("example"))
            {
                self.send(&Request::merge(path, json!({"metadata": {"finalizers": null}}))).await?;
            }
        }
        if self.case.part == Part::Controllers {
            self.send(&Request::new("DELETE", controllers::PODS, json!({"gracePeriodSeconds": 0}))).await?;
        }
        Ok(())
    }

    pub(crate) async fn send(&self, request: &Request) -> Result<Response> {
        let mut request: Request = serde_json::from_str(&self.expand(&serde_json::to_string(request)?))?;
        let Some(edits) = request.edits.take() else { return self.cluster.send(&request).await };
        let source = Request::get(request.resource_path().trim_end_matches("/finalize"));
        let mut n_attempts = 0;
        loop {
            let current = self.cluster.send(&source).await?;
            if current.code != 200 {
                return Ok(current);
            }
            request.body = current.body;
            edits.iter().for_each(|edit| edit.apply(&mut request.body));
            let response = self.cluster.send(&request).await?;
            n_attempts += 1;
            if response.code != 409 || n_attempts == ATTEMPTS {
                return Ok(response);
            }
        }
    }

    /// Performs a step, and returns the masked observation. `is_expected` extends the wait for a state that differs.
    pub(crate) async fn run(&mut self, step: &Step, is_expected: &dyn Fn(&Value) -> bool) -> Result<Value> {
        let mut observation = json!({});
        match step {
            Step::Request(request) => observation = self.request(request).await?,
            Step::Established(path) => observation = self.established(path).await?,
            Step::Sleep(seconds) => sleep(Duration::from_secs(*seconds)).await,
            Step::Pod(step) => observation["codes"] = step.perform(self).await?.into(),
            Step::Host(step) => step.perform(&self.dir)?,
        }
        if let (Step::Request(request), Some(recorder)) = (step, &self.cluster.recorder) {
            self.add_reviews(request, recorder, &mut observation);
        }
        if self.case.part.settles() {
            observation.remove_at("body");
            observation.remove_at("warnings");
            self.settle(&mut observation, is_expected).await?;
        } else if self.is_slow && step.has_effect() {
            sleep(Duration::from_millis(400)).await;
        }
        Ok(observation)
    }

    /// A request that fails can do so before or after admission. No stream has anything to connect to, so all of them fail.
    fn add_reviews(&mut self, request: &Request, recorder: &Recorder, observation: &mut Value) {
        let mut reviews = recorder.take(self.variables.text("ns"));
        let is_stream = reviews.at("validating.operation") == "CONNECT";
        if observation["code"].as_u64() >= Some(300) && !is_stream {
            return;
        }
        for (webhook, review) in reviews.as_object_mut().into_iter().flatten() {
            observation["reviews"][webhook] = self.masked_objects(review.take(), request);
        }
    }

    /// Masks a review, or the variables of a policy.
    fn masked_objects(&mut self, mut seen: Value, request: &Request) -> Value {
        for side in ["object", "oldObject"] {
            if let Some(object) = seen.get_mut(side).filter(|object| object.is_object()) {
                mask::ignore(object, &request.ignore);
                if side == "oldObject" && request.resource_path().ends_with("/status") {
                    // Controllers write the stored status at their own pace.
                    object.remove_at("status");
                }
                self.mask.learn_names(object);
            }
        }
        self.mask.apply(&seen)
    }

    fn expand(&self, text: &str) -> String {
        let mut pieces = text.split("${");
        let mut expanded = pieces.next().unwrap_or_default().to_string();
        for piece in pieces {
            match piece.split_once('}').filter(|(name, _)| name.chars().all(|c| c.is_ascii_alphabetic() || c == '.')) {
                Some((name, rest)) => expanded.extend([self.variables.text(name), rest]),
                None => expanded.extend(["${", piece]),
            }
        }
        expanded
    }

    pub(crate) async fn wait_for(&self, path: &str, is_done: impl Fn(&Response) -> bool) -> Result<Response> {
        let (started, mut pause) = (Instant::now(), Duration::from_millis(60));
        loop {
            sleep(pause).await;
            let response = self.send(&Request::get(path)).await?;
            if is_done(&response) {
                return Ok(response);
            }
            ensure!(started.elapsed() < WAIT_MAX, "timed out waiting for {path}: {}", response.body);
            pause = (pause * 2).min(Duration::from_millis(500));
        }
    }

    async fn request(&mut self, request: &Request) -> Result<Value> {
        let mut response = self.send(request).await?;
        if response.code == 429 && request.method == "GET" {
            // Kubernetes is still filling its cache.
            sleep(Duration::from_secs(1)).await;
            response = self.send(request).await?;
        }
        let Response { code, mut body, warnings } = response;
        if let Some(variables) = probe::variables(&body) {
            // The request has passed all built-in checks.
            return Ok(json!({"code": 200, "policy": self.masked_objects(variables, request)}));
        }
        if code >= 300 {
            let message = self.mask.text(body.as_str().unwrap_or(body.text("message")));
            let mut observation = json!({"code": code, "reason": body["reason"], "message": shortened(&message)});
            let conflicts =
                body.items("details.causes").iter().filter(|cause| cause["reason"] == "FieldManagerConflict");
            for cause in conflicts {
                observation["conflicts"][self.mask.text(cause.text("field"))] = true.into();
            }
            return Ok(observation);
        }
        if code == 201 && request.is_write() && body.at("metadata.uid").is_string() {
            let (path, name) = (request.resource_path(), body.text("metadata.name"));
            self.created.push(if request.method == "POST" { format!("{path}/{name}") } else { path.into() });
        }
        if let Some(name) = &request.save {
            self.variables[name] = body.clone();
        }
        mask::ignore(&mut body, &request.ignore);
        let mut observation = json!({"code": code, "body": self.mask.apply(&body)});
        if let Some(Value::Array(events)) = observation.pointer_mut("/body/events") {
            // A controller's write to an ignored part is an event without a visible change.
            let is_controlled = request
                .ignore
                .iter()
                .any(|pointer| !pointer.ends_with("managedFields") && !pointer.ends_with("blueprint"));
            events
                .dedup_by(|next, last| is_controlled && next["type"] == "MODIFIED" && next["object"] == last["object"]);
            let mut created = self.variables["first"].clone();
            mask::ignore(&mut created, &request.ignore);
            let unchanged = json!({"type": "MODIFIED", "object": self.mask.apply(&created)});
            if is_controlled && events.first() == Some(&unchanged) {
                events.remove(0);
            }
            events.retain(|event| {
                event["type"] != "BOOKMARK" || event["object"].annotation("k8s.io/initial-events-end").is_some()
            });
        }
        if !warnings.is_empty() {
            observation["warnings"] = self.mask.apply(&warnings.into());
        }
        Ok(observation)
    }

    async fn established(&mut self, path: &str) -> Result<Value> {
        let is_decided = |found: &Response| {
            let conditions = mask::conditions(&found.body);
            found.code != 200
                || conditions.text("Established").starts_with("True")
                || conditions.text("NamesAccepted").starts_with("False")
        };
        self.wait_for(path, is_decided).await?;
        // Kubernetes serves a definition from its cache, and nothing shows when an update has arrived there.
        sleep(Duration::from_millis(500)).await;
        let Response { code, mut body, .. } = self.send(&Request::get(path)).await?;
        body.set("status.conditions", mask::conditions(&body));
        Ok(json!({"code": code, "status": self.mask.apply(&body["status"])}))
    }

    /// Waits until the state has stopped changing, and adds it to the observation.
    async fn settle(&mut self, observation: &mut Value, is_expected: &dyn Fn(&Value) -> bool) -> Result<()> {
        let (quiet, quiet_if_unexpected) = match self.case.part {
            // A probe has a period of 2 s. Balsa backs off for up to 20 s.
            Part::Pods if self.cluster.is_kubernetes => (4.0, 10.0),
            Part::Pods => (2.0, 23.0),
            // The Job controller delays its work by 1 s, and creation times that decide an order have whole seconds.
            _ if self.cluster.is_kubernetes => (1.5, 4.0),
            _ => (1.0, 4.0),
        };
        let quiet = if self.is_slow { 1.6 * quiet } else { quiet };
        let (started, mut changed) = (Instant::now(), Instant::now());
        let has_kubelet = self.case.part == Part::Pods && self.cluster.is_kubernetes;
        let (mut pause, mut n_equal) = (0.25, 0);
        loop {
            sleep(Duration::from_secs_f64(pause)).await;
            if has_kubelet {
                pods::state::wait_for_kubelet(self).await?;
            }
            let state = match self.case.part {
                Part::Pods => pods::state::observe(self).await?,
                _ => controllers::state::observe(self).await?,
            };
            let state = self.mask.apply(&state);
            n_equal += 1;
            if state != observation["state"] {
                (observation["state"], changed, n_equal) = (state, Instant::now(), 0);
            }
            let needed = if is_expected(observation) { quiet } else { f64::max(quiet, quiet_if_unexpected) };
            pause = (needed - changed.elapsed().as_secs_f64()).clamp(0.0, 1.5);
            // One pass of the kubelet sees a change, the next acts, and the third reports.
            if pause == 0.0 && (!has_kubelet || n_equal >= 3) {
                return Ok(());
            }
            if started.elapsed() > WAIT_MAX {
                observation["state"] = "does not settle".into();
                return Ok(());
            }
        }
    }
}
