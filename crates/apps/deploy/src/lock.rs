//! Lets one command at a time change a project, through a Lease.
//!
//! A waiting command measures for itself how long the Lease has not changed, so the hosts' clocks do not matter.

use crate::object::PROJECT;
use crate::project::Project;
use crate::release::project_label;
use anyhow::{Result, bail, ensure};
use cli_support::eprintln;
use cli_support::rest::{self, JSON};
use cli_support::text::printable;
use http::{Method, StatusCode};
use inventory::resource;
use objects::views::{Lease, Object};
use objects::{Value, json};
use std::cell::Cell;
use std::time::{Duration, Instant};

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// The Lease of a killed command is taken after this time.
const EXPIRY: Duration = Duration::from_secs(6);
/// A write starts only this long after a renewal, so that it arrives before the expiry.
const TRUSTED: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(250);

/// Another command has taken the project, so this one must not write or roll back.
#[derive(Debug, thiserror::Error)]
#[error("this command was unresponsive, and another one has taken over the project")]
pub(crate) struct Lost;

pub(crate) struct Lock<'a> {
    project: &'a Project,
    name: String,
    holder: String,
    renewed: Cell<Instant>,
}

impl<'a> Lock<'a> {
    fn path(&self) -> String {
        resource("Lease").path(&self.project.namespace, &self.name)
    }

    /// Writes the Lease unless it has changed since `seen`. Returns whether it did.
    async fn write(&self, seen: Option<&Value>) -> Result<bool> {
        let mut lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": self.name, "annotations": {PROJECT: self.project.name, "deploy.balsa.dev/renewal": cli_support::seed().to_string()}},
            "spec": {"holderIdentity": self.holder, "leaseDurationSeconds": EXPIRY.as_secs()},
        });
        let (method, path) = match seen {
            Some(seen) => {
                Object::edit(&mut lease)
                    .metadata()
                    .resource_version()
                    .set(Object::of(seen).metadata().resource_version());
                (Method::PUT, self.path())
            }
            None => (Method::POST, resource("Lease").path(&self.project.namespace, "")),
        };
        let started = Instant::now();
        let response = self.project.cluster.rest.send(method, &path, JSON, lease.to_string().into()).await?;
        if response.status() == StatusCode::CONFLICT {
            return Ok(false);
        }
        rest::document(&response)?;
        self.renewed.set(started);
        Ok(true)
    }

    /// Waits for another command that has it.
    pub(crate) async fn take(project: &'a Project, user: &str, timeout: Duration) -> Result<Lock<'a>> {
        let (name, holder) =
            (format!("balsa.deploy.{}", project_label(&project.name)), format!("{user} ({:x})", cli_support::seed()));
        let lock = Lock { project, name, holder, renewed: Cell::new(Instant::now()) };
        let (started, mut last, mut unchanged_since) = (Instant::now(), None, Instant::now());
        loop {
            let seen = project.cluster.rest.get(&lock.path()).await?;
            let holder = seen.as_ref().map_or("", |lease| Lease::of(lease).spec().holder_identity());
            if seen != last {
                unchanged_since = Instant::now();
            }
            if holder.is_empty() || holder == lock.holder || unchanged_since.elapsed() > EXPIRY {
                if lock.write(seen.as_ref()).await? {
                    return Ok(lock);
                }
            } else if last.is_none() {
                eprintln!("Waiting for the command of {} to finish", printable(holder));
            }
            if started.elapsed() > timeout.max(2 * EXPIRY) {
                bail!(
                    "the command of {} is still changing the project; try again, or raise --timeout",
                    printable(holder)
                );
            }
            last = seen;
            tokio::time::sleep(POLL).await;
        }
    }

    /// `None` if another command has it, or has had it.
    async fn own_lease(&self) -> Result<Option<Value>> {
        let seen = self.project.cluster.rest.get(&self.path()).await?;
        Ok(seen.filter(|lease| Lease::of(lease).spec().holder_identity() == self.holder))
    }

    async fn renew(&self) -> Result<()> {
        // The renewals of `keep` and `require` can overtake each other.
        for _ in 0..3 {
            let Some(seen) = self.own_lease().await? else { break };
            if self.write(Some(&seen)).await? {
                return Ok(());
            }
        }
        Err(Lost.into())
    }

    /// Before each write.
    pub(crate) async fn require(&self) -> Result<()> {
        if self.renewed.get().elapsed() < TRUSTED { Ok(()) } else { self.renew().await }
    }

    /// Returns only if the Lease is lost. It continues while the masters are unreachable.
    async fn keep(&self) -> Result<()> {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            ensure!(!self.renew().await.is_err_and(|error| error.is::<Lost>()), Lost);
        }
    }

    /// Runs `work`, and then releases the lock.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = tokio::select! {
            result = work => result,
            Err(lost) = self.keep() => return Err(lost),
        };
        // A Lease that stays expires.
        if let Ok(Some(lease)) = self.own_lease().await {
            _ = inventory::target::remove(&self.project.cluster.rest, &lease).await;
        }
        result
    }
}
