//! Makes the changes of a plan. Traffic moves, and old services go, only after the new ones work.

use super::hosts::{self, Ca};
use super::plan::{Plan, has_drifted, share_data};
use super::progress::{self, Progress, WORKED};
use super::{images, warn};
use crate::readiness::Waiting;
use crate::{Target, requirements, target};
use anyhow::{Context, Result, anyhow, bail};
use cli_support::rest::JSON;
use cli_support::text::printable;
use cli_support::{eprintln, println};
use compose::WORKLOADS;
use compose::release::{UNPROBED_SECONDS, is_exclusive};
use image_build::Remote;
use inventory::entry::{Action, Entry};
use inventory::pods;
use inventory::{Inventory, resource};
use objects::compose::Condition;
use objects::views::{Object, Pod, Secret, Service, ServiceType, Workload};
use objects::{Value, ValueExt, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const POLL_MIN: Duration = Duration::from_millis(150);
const POLL_MAX: Duration = Duration::from_secs(1);
/// Nothing is printed about a wait that is shorter.
const QUIET: Duration = Duration::from_secs(2);
/// For the controllers to report a conflict, and for the proxies to receive a change.
const SETTLE: Duration = Duration::from_millis(500);
/// An update conflicts with a status that is written at the same time.
const WRITE_ATTEMPTS: u32 = 4;
const LOG_LINES: u32 = 20;

pub(super) struct Rollout<'a> {
    target: &'a Target,
    plan: &'a Plan,
    waiting: Waiting,
    n_changes: usize,
    /// The claims of the workloads that were written. They have their files.
    mounted: BTreeSet<String>,
}

fn path(object: &Value) -> String {
    let object = Object::of(object);
    resource(object.kind()).path(object.namespace(), object.name())
}

fn is_workload(entry: &Entry) -> bool {
    WORKLOADS.contains(&entry.kind.as_str())
}

/// Whether an object receives traffic from outside.
fn is_entrance(object: &Value) -> bool {
    let object = Service::of(object);
    object.kind() == "Ingress" || object.spec().type_() == ServiceType::LoadBalancer
}

fn addresses(object: &Value) -> Vec<&str> {
    Service::of(object).status().load_balancer().ingress().iter().map(|entry| entry.ip()).collect()
}

impl<'a> Rollout<'a> {
    pub(super) fn new(target: &'a Target, plan: &'a Plan, timeout: Duration) -> Rollout<'a> {
        Rollout { target, plan, waiting: Waiting { timeout, no_wait: false }, n_changes: 0, mounted: BTreeSet::new() }
    }

    fn entries(&self) -> impl Iterator<Item = (&'a Entry, &'a Value)> + use<'a> {
        self.plan.report.entries.iter().filter_map(|entry| Some((entry, entry.object.as_ref()?)))
    }

    async fn write(&mut self, entry: &Entry, object: &Value) -> Result<()> {
        let Some(action) = self.plan.action(entry) else { return Ok(()) };
        let Target { access, rest, .. } = self.target;
        if entry.action == Some(Action::Keep)
            && self.plan.present(entry).is_some_and(|present| has_drifted(object, present))
        {
            rest.merge(&path(object), &json!({"metadata": {"annotations": {target::DIGEST: "pending"}}})).await?;
        }
        let settings = target::Settings { access, is_stopped: false, waiting: &self.waiting };
        let volumes =
            Vec::from_iter(self.plan.report.volumes.iter().filter(|one| !self.mounted.contains(&one.claim)).cloned());
        let mut written = target::apply_one(rest, entry, &volumes, &settings).await;
        for _ in 1..WRITE_ATTEMPTS {
            if written.is_err() && action == Action::Update {
                written = target::apply_one(rest, entry, &volumes, &settings).await;
            }
        }
        written.with_context(|| format!("cannot write {}", entry.subject()))?;
        self.mounted.extend(pods::spec(object).into_iter().flat_map(pods::claims).map(String::from));
        println!("{} {}", if action == Action::Create { "Created" } else { "Updated" }, entry.subject());
        self.n_changes += 1;
        Ok(())
    }

    pub(super) async fn write_all(&mut self, is_due: impl Fn(&Entry) -> bool) -> Result<()> {
        for (entry, object) in self.entries().filter(|(entry, _)| is_due(entry)) {
            self.write(entry, object).await?;
        }
        Ok(())
    }

    async fn remove(&mut self, objects: impl IntoIterator<Item = &Value>) -> Result<()> {
        for object in objects {
            let subject = Entry::of(object.clone()).subject();
            target::remove(&self.target.rest, object).await.with_context(|| format!("cannot delete {subject}"))?;
            let claims = Vec::from_iter(pods::spec(object).into_iter().flat_map(pods::claims)).join(", ");
            println!("Deleted {subject}{}{claims}", if claims.is_empty() { "" } else { "; its data stays in " });
            self.n_changes += 1;
        }
        Ok(())
    }

    async fn read(&self, kinds: &[&str]) -> Inventory {
        let mut cluster = Inventory::default();
        cluster.try_load(&self.target.rest, kinds, &self.plan.namespace).await;
        cluster
    }

    /// Reads `kinds` until `check` has been done for `steady`. Returns the last reading, and the warning or the failure.
    async fn poll(
        &self,
        name: &str,
        kinds: &[&str],
        steady: Duration,
        check: impl Fn(&Inventory) -> Progress,
    ) -> (Inventory, Result<Option<String>, String>) {
        let (started, mut done_since, mut printed) = (Instant::now(), None, BTreeSet::new());
        loop {
            let cluster = self.read(kinds).await;
            match check(&cluster) {
                Progress::Done(warning) if done_since.get_or_insert_with(Instant::now).elapsed() >= steady => {
                    return (cluster, Ok(warning));
                }
                Progress::Done(_) => {}
                Progress::Failed(why) => return (cluster, Err(printable(&why))),
                Progress::Waiting(why) if started.elapsed() >= self.waiting.timeout => {
                    return (
                        cluster,
                        Err(format!("{} (after {} s; see --timeout)", printable(&why), started.elapsed().as_secs())),
                    );
                }
                Progress::Waiting(why) => {
                    done_since = None;
                    if started.elapsed() > QUIET && printed.insert(why.clone()) {
                        eprintln!("Waiting for {name}: {}", printable(&why));
                    }
                }
            }
            tokio::time::sleep((started.elapsed() / 10).clamp(POLL_MIN, POLL_MAX)).await;
        }
    }

    async fn last_lines(&self, pod: &Value) -> Option<String> {
        for is_previous in [false, true] {
            let path = format!("{}/log?tailLines={LOG_LINES}&limitBytes=65536&previous={is_previous}", path(pod));
            let response = self.target.rest.send(http::Method::GET, &path, JSON, Default::default()).await.ok()?;
            if response.status().is_success() && !response.body().is_empty() {
                let lines = String::from_iter(
                    String::from_utf8_lossy(response.body()).lines().map(|line| format!("\n  {}", printable(line))),
                );
                return Some(format!("The last log lines of {}:{lines}", Pod::of(pod).name()));
            }
        }
        None
    }

    /// Returns the object as it is in the cluster, and its warning.
    async fn wait(&self, entry: &Entry, wanted: &Value, needed: Condition) -> Result<(Value, Option<String>)> {
        let is_new_job = entry.kind == "Job" && needed == Condition::Ready && self.plan.action(entry).is_some();
        let steady = Duration::from_secs(if is_new_job { UNPROBED_SECONDS } else { 0 });
        let kinds = [entry.kind.as_str(), if is_workload(entry) { "Pod" } else { "Secret" }, "Event"];
        let (cluster, result) =
            self.poll(&entry.name, &kinds, steady, |cluster| progress::of(wanted, needed, cluster)).await;
        let present = cluster.get(&entry.kind, &entry.namespace, &entry.name).unwrap_or(wanted);
        let mut lines = match result {
            Ok(warning) => return Ok((present.clone(), warning)),
            Err(why) => vec![format!("{} is not ready: {why}", entry.subject())],
        };
        if let Some(pod) = progress::worst_pod(present, &cluster) {
            lines.extend(self.last_lines(pod).await);
        }
        if self.plan.present(entry).is_some() {
            lines.extend(progress::rollback(present, &self.read(&["ReplicaSet"]).await));
        }
        Err(anyhow!(lines.join("\n")))
    }

    /// Records the version as one to roll back to.
    async fn mark_working(&self, workload: &Value) -> Result<()> {
        let cluster = self.read(&["ReplicaSet"]).await;
        for set in progress::replica_sets(workload, &cluster) {
            if progress::version(set) == progress::version(workload) && set.label(WORKED).is_none() {
                self.target.rest.merge(&path(set), &json!({"metadata": {"labels": {WORKED: "true"}}})).await?;
            }
        }
        Ok(())
    }

    /// `removed` loses the workloads that had to stop first.
    async fn update_workloads(&mut self, removed: &mut Vec<&Value>) -> Result<()> {
        let workloads = Vec::from_iter(self.entries().filter(|(entry, _)| is_workload(entry)));
        let plan = self.plan;
        for (entry, object) in workloads.iter().filter(|(entry, _)| plan.action(entry).is_some()) {
            for dependency in plan.dependencies.get(&entry.name).into_iter().flatten() {
                if let Some((other, wanted)) = workloads.iter().find(|(other, _)| other.name == dependency.name) {
                    let waited = self.wait(other, wanted, dependency.condition).await;
                    waited.with_context(|| {
                        format!("{} was not changed, because it depends on {}", entry.name, other.name)
                    })?;
                }
            }
            // A service that was renamed must not run twice on its volume.
            let is_in_the_way =
                |old: &mut &Value| share_data(old, object) && is_exclusive(Workload::of(old).spec().template().spec());
            self.remove(Vec::from_iter(removed.extract_if(.., is_in_the_way))).await?;
            self.write(entry, object).await?;
        }
        let completed = BTreeSet::from_iter(
            plan.dependencies
                .values()
                .flatten()
                .filter(|one| one.condition == Condition::Complete)
                .map(|one| &one.name),
        );
        let waits = workloads.iter().map(async |(entry, object)| {
            let needed = if completed.contains(&entry.name) { Condition::Complete } else { Condition::Ready };
            let (present, warning) = self.wait(entry, object, needed).await?;
            warning.iter().for_each(|warning| warn(&format!("{}: {warning}", entry.name)));
            if plan.action(entry).is_some() {
                eprintln!(
                    "{} {}",
                    entry.name,
                    if needed == Condition::Complete { "has completed" } else { "is ready" }
                );
            }
            self.mark_working(&present).await
        });
        let failures = futures::future::join_all(waits).await.into_iter().filter_map(Result::err);
        let failures = Vec::from_iter(failures.map(|error| format!("{error:#}")));
        if failures.is_empty() { Ok(()) } else { Err(anyhow!(failures.join("\n\n"))) }
    }

    /// Deletes a new Ingress whose host belongs to another namespace, while the old hosts still exist.
    async fn require_own_hosts(&mut self) -> Result<()> {
        for (entry, object) in
            self.entries().filter(|(entry, _)| entry.kind == "Ingress" && entry.action == Some(Action::Create))
        {
            let present = self.target.rest.get(&path(object)).await?.context("the Ingress was deleted")?;
            let check = |cluster: &Inventory| match hosts::event(&present, "HostnameConflict", cluster) {
                Some(why) => Progress::Failed(why.into()),
                None => Progress::Done(None),
            };
            if let (_, Err(why)) = self.poll(&entry.name, &["Event"], 2 * SETTLE, check).await {
                self.remove([&present]).await?;
                bail!("{} is not served: {why}", entry.name);
            }
        }
        Ok(())
    }

    /// Waits for the certificate, and then adds the redirect. Returns whether the host has HTTPS.
    async fn secure(&mut self, entry: &Entry, wanted: &Value, present: &Value) -> Result<bool> {
        let (host, is_ordered) = (entry.name.as_str(), wanted.annotation(edge_config::acme::ANNOTATION).is_some());
        let has_secret = |cluster: &Inventory| hosts::secret(host, &entry.namespace, cluster).is_some();
        let check = |cluster: &Inventory| {
            let event = |reason: &str| hosts::event(present, reason, cluster).map(String::from);
            match (event("HostnameConflict"), event("CertificateFailed"), event("CertificateNotOrdered")) {
                // The event outlasts the conflict.
                (Some(why), ..) => Progress::Done(Some(why)),
                _ if has_secret(cluster) || !is_ordered => Progress::Done(None),
                (_, Some(why), _) => Progress::Failed(why),
                (.., Some(why)) if self.plan.ca == Ca::Unknown => Progress::Done(Some(why)),
                (.., why) => Progress::Waiting(why.unwrap_or("its certificate is being ordered".into())),
            }
        };
        let steady = if self.plan.action(entry) == Some(Action::Update) { SETTLE } else { Duration::ZERO };
        let (cluster, result) = self.poll(host, &["Secret", "Event"], steady, check).await;
        match result {
            Ok(warning) => warning.iter().for_each(|warning| warn(warning)),
            Err(why) => bail!(
                "{host} has no certificate, so it is served over plain HTTP: {why}\nThe name must resolve to {}, with port 80 open \
                 to the CA. Deploy again to add the redirect to HTTPS.",
                addresses(present).join(" or ")
            ),
        }
        if has_secret(&cluster) && wanted.annotation(hosts::REDIRECT).is_none() {
            let mut redirecting = wanted.clone();
            Object::edit(&mut redirecting).metadata().annotations().insert(hosts::REDIRECT, "true");
            self.write(&Entry { action: Some(Action::Update), ..Entry::of(redirecting.clone()) }, &redirecting).await?;
            tokio::time::sleep(SETTLE).await;
        }
        Ok(has_secret(&cluster))
    }

    /// Returns the URLs, with those of hosts last.
    async fn wait_for_entrances(&mut self) -> Result<Vec<String>> {
        let (mut urls, mut lacks_ca) = (Vec::new(), false);
        for (entry, object) in self.entries().filter(|(_, object)| is_entrance(object)) {
            let (present, _) = self.wait(entry, object, Condition::Ready).await?;
            if entry.kind == "Ingress" {
                if entry.action == Some(Action::Create) {
                    eprintln!("{} must resolve to {}", entry.name, addresses(&present).join(" or "));
                }
                let is_secure = self.secure(entry, object, &present).await?;
                urls.push(format!("{}://{}", if is_secure { "https" } else { "http" }, entry.name));
                lacks_ca |= !is_secure;
            } else if let Some(address) = addresses(&present).first() {
                let host = if address.contains(':') { format!("[{address}]") } else { address.to_string() };
                urls.extend(Service::of(&present).spec().ports().iter().map(|port| {
                    match (port.protocol(), port.port().unwrap_or(0)) {
                        ("TCP", number) => {
                            format!("{}://{host}:{number}", if number == 443 { "https" } else { "http" })
                        }
                        (protocol, number) => format!("{}://{host}:{number}", protocol.to_lowercase()),
                    }
                }));
            }
        }
        if lacks_ca {
            eprintln!("{}", hosts::CA_STEP);
        }
        Ok(urls)
    }

    /// Deletes the project's Secrets that no workload, pod or revision uses.
    async fn remove_unused_secrets(&mut self) -> Result<()> {
        let (plan, mut cluster) = (self.plan, Inventory::default());
        let is_planned = |secret: &Value| self.entries().any(|(entry, _)| plan.present(entry) == Some(secret));
        let mut unused = Vec::from_iter(
            plan.cluster.all("Secret", &plan.namespace).filter(|one| plan.is_own(one) && !is_planned(one)),
        );
        if unused.is_empty() {
            return Ok(());
        }
        cluster
            .load(&self.target.rest, &[&pods::WORKLOADS[..], &["ControllerRevision"]].concat(), &plan.namespace)
            .await?;
        let revisions = cluster.all("ControllerRevision", &plan.namespace);
        let revisions = Vec::from_iter(
            revisions.map(|one| json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "spec": one.at("data.spec")})),
        );
        for referent in cluster.of_kinds(&pods::WORKLOADS).chain(&revisions).flat_map(requirements::referents) {
            unused.retain(|secret| referent.kind != "Secret" || referent.name != Secret::of(secret).name());
        }
        self.remove(unused).await
    }

    pub(super) async fn run(&mut self, remote: &Remote) -> Result<()> {
        let (plan, has_entrance) = (self.plan, |entry: &Entry| entry.object.as_ref().is_some_and(is_entrance));
        let mut removed = Vec::from_iter(&plan.removed);
        self.write_all(|entry| entry.kind != "Namespace" && !is_workload(entry) && !has_entrance(entry)).await?;
        self.update_workloads(&mut removed).await?;
        self.write_all(has_entrance).await?;
        self.require_own_hosts().await?;
        if !removed.is_empty() {
            tokio::time::sleep(SETTLE).await;
        }
        self.remove(removed).await?;
        let has_successor = |old: Workload| plan.dependencies.contains_key(old.name());
        for gone in
            plan.removed.iter().filter(|object| pods::spec(object).is_some() && !has_successor(Workload::of(object)))
        {
            if let Err(error) = remote.delete(&images::tag(&plan.namespace, Workload::of(gone).name())).await {
                warn(&format!("the image of a removed service stays: {error:#}"));
            }
        }
        if self.n_changes > 0 {
            self.remove_unused_secrets().await?;
        }
        let urls = self.wait_for_entrances().await?;
        if self.n_changes == 0 {
            println!("No changes.");
        }
        urls.iter().for_each(|url| println!("{url}"));
        Ok(())
    }
}
