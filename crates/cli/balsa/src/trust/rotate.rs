//! `balsa ca rotate`: replaces the cluster's CA in three steps, without downtime.
//!
//! The phase is stored in the cluster, so the command continues wherever it was interrupted. It moves to the next step
//! only after every master and worker has reached the current one.

use super::rotation_steps::{self, Worker};
use ::trust::{Ca, Rotation, Trust};
use anyhow::{Context, Result, bail};
use authz::Role;
use base64::prelude::{BASE64_STANDARD, Engine};
use cli_support::connection::{self, Where};
use client::{Access, Identity};
use objects::registry;
use pki::{Authority, Credential};
use runtime::files::{Owned, replace_as};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(300);

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Replace the cluster's CA, and every certificate of its masters and workers, without downtime.
    ///
    /// Afterward, all certificates and join tokens of the old CA are rejected. The kubeconfig that this command uses is
    /// updated in place. If the command is interrupted, run it again. See "Rotate the CA" in
    /// docs/operations/credentials.md.
    #[command(after_help = "Examples:\n  balsa ca rotate\n  balsa ca rotate --pause")]
    Rotate(Args),
}

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Stop after the next step, to restart API clients or hand out kubeconfigs. Run the command again to continue.
    #[arg(long)]
    pause: bool,
    /// Do not wait for this worker, which follows the rotation when it returns. Can be repeated.
    #[arg(long, value_name = "NAME")]
    skip_worker: Vec<String>,
    /// How long to wait for the members at each step.
    #[arg(long, default_value = "2m", value_parser = super::duration_ms)]
    timeout: i64,
    /// How long running pods get to reload the CA bundle before the masters use the new CA. client-go takes up to 5 minutes.
    #[arg(long, default_value = "6m", value_parser = wait_ms)]
    pod_wait: i64,
    #[command(flatten)]
    at: Where,
}

fn wait_ms(text: &str) -> Result<i64, String> {
    objects::time::parse_duration_ms(text)
        .filter(|ms| *ms >= 0)
        .ok_or_else(|| "must be a duration such as 0s or 6m".into())
}

/// The administrator's kubeconfig, which must stay usable through every step.
struct Kubeconfig {
    path: PathBuf,
    access: Access,
    user: String,
}

fn embedded(access: &Access) -> Result<[String; 3]> {
    let identity = access.identity.as_ref().context("the kubeconfig has no client certificate")?;
    Ok([&access.ca, &identity.certificate, &identity.key].map(|pem| BASE64_STANDARD.encode(pem)))
}

impl Kubeconfig {
    fn open(at: &Where) -> Result<Kubeconfig> {
        let (path, access) = (at.path()?.canonicalize()?, at.access()?);
        let text = std::fs::read_to_string(&path)?;
        let identity = pki::identity_of_pem(access.identity.as_ref().map_or("", |identity| &identity.certificate)).ok();
        let admin = identity.filter(|identity| authz::roles::has(identity, Role::Admin));
        match admin {
            Some(admin) if embedded(&access)?.iter().all(|data| text.contains(data)) => {
                Ok(Kubeconfig { path, access, user: admin.user })
            }
            _ => bail!(
                "{} must embed an administrator's certificate, its key and the CA; create one with `balsa kubeconfig --out FILE`",
                path.display()
            ),
        }
    }

    /// Access that trusts `bundle`, with a new certificate from `ca`.
    fn signed_by(&self, ca: &Ca, trust: &Trust, bundle: String) -> Result<Access> {
        let Credential { certificate, key } = Authority::of(ca, trust).issue(Role::Admin, &self.user, &[])?;
        Ok(Access {
            ca: bundle,
            identity: Some(Identity { certificate, key: pki::portable_key(&key) }),
            ..self.access.clone()
        })
    }

    /// Replaces only the credentials, so that the rest of the file stays as it is.
    fn save(&mut self, access: Access) -> Result<()> {
        let mut text = std::fs::read_to_string(&self.path)?;
        for (old, new) in embedded(&self.access)?.iter().zip(embedded(&access)?) {
            text = text.replace(old, &new);
        }
        replace_as(&self.path, text, Owned { mode: 0o600, group: None })
            .with_context(|| format!("writing {}", self.path.display()))?;
        self.access = access;
        Ok(())
    }
}

impl Args {
    /// The workers that must follow the rotation.
    fn workers(&self, access: &Access) -> Result<Vec<Worker>> {
        let nodes = connection::nodes(access)?;
        let workers = nodes.values().filter_map(Worker::of);
        Ok(workers.filter(|worker| !self.skip_worker.contains(&worker.name)).collect())
    }

    /// The members that are not at `step`. A master is there if `probe` can call it.
    fn lagging(&self, access: &Access, probe: &Access, step: u64) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for master in connection::present_status(access)?.members {
            if connection::cluster_status(&probe.at(&master.api_addr)).is_err() {
                names.push(master.name);
            }
        }
        names.extend(self.workers(access)?.into_iter().filter(|worker| worker.step < step).map(|worker| worker.name));
        Ok(names)
    }

    fn wait(&self, what: &str, lagging: impl Fn() -> Result<Vec<String>>) -> Result<()> {
        eprintln!("Waiting until {what}.");
        let deadline = Instant::now() + Duration::from_millis(self.timeout.unsigned_abs());
        loop {
            let why = match lagging() {
                Ok(names) if names.is_empty() => return Ok(()),
                Ok(names) => format!("still waiting for {}", names.join(", ")),
                Err(error) => format!("{error:#}"),
            };
            if Instant::now() > deadline {
                bail!(
                    "{why}. The cluster keeps working. Start or remove these members, or pass --skip-worker, and run \
                     `balsa ca rotate` again to continue"
                );
            }
            std::thread::sleep(POLL);
        }
    }

    /// Lists the pods that can have read the bundle without the new CA, and gives them time to read it again.
    fn wait_for_pods(&self, access: &Access) -> Result<()> {
        let pods = crate::user::list(access, registry::must(registry::POD), "", "")?;
        let names = rotation_steps::pods_before(&pods, cli_support::now());
        if names.is_empty() {
            return Ok(());
        }
        eprintln!(
            "These pods started before the new CA was trusted. Restart those that call the API and do not reload ca.crt:"
        );
        names.iter().for_each(|name| eprintln!("  {name}"));
        if !self.pause && self.pod_wait > 0 {
            eprintln!("Waiting {} s for them to reload it. --pod-wait changes this time.", self.pod_wait / 1_000);
            std::thread::sleep(Duration::from_millis(self.pod_wait.unsigned_abs()));
        }
        Ok(())
    }

    fn begin(&self, access: &Access, trust: &Trust) -> Result<()> {
        super::update(access, |stored| Ok(rotation_steps::start(stored, trust.extras.step)?))
    }
}

pub(crate) fn run(Verb::Rotate(args): Verb) -> Result<()> {
    let mut kubeconfig = Kubeconfig::open(&args.at)?;
    let trust = super::read(&kubeconfig.access)?;
    // The kubeconfig keeps the old CA until the last step is complete.
    let is_finishing = trust.extras.step > 0 && kubeconfig.access.ca.matches("BEGIN CERTIFICATE").count() > 1;
    if trust.extras.rotation == Rotation::None && !is_finishing {
        args.begin(&kubeconfig.access, &trust)?;
    }
    loop {
        let trust = super::read(&kubeconfig.access)?;
        let step = trust.extras.step;
        let (probe, what) = match &trust.extras.rotation {
            Rotation::Trusting { next } => {
                (kubeconfig.signed_by(next, &trust, trust.bundle())?, "all members trust the new CA (step 1 of 3)")
            }
            Rotation::Retiring { .. } => (
                kubeconfig.signed_by(&trust.signer, &trust, trust.signer.certificate.clone())?,
                "all members have certificates from the new CA (step 2 of 3)",
            ),
            Rotation::None => break,
        };
        args.wait(what, || args.lagging(&kubeconfig.access, &probe, step))?;
        // The bundle names its step, so the kubeconfig shows whether an earlier run has completed this one.
        let was_completed = kubeconfig.access.ca == trust.bundle();
        // After a pause, the administrator has chosen the time.
        if matches!(trust.extras.rotation, Rotation::Trusting { .. }) && !was_completed {
            args.wait_for_pods(&kubeconfig.access)?;
        }
        kubeconfig.save(Access { ca: trust.bundle(), ..probe })?;
        if args.pause && !was_completed {
            println!("Paused: {what}. Both CAs are trusted. Run `balsa ca rotate` to continue.");
            return Ok(());
        }
        super::update(&kubeconfig.access, |stored| Ok(rotation_steps::advance(stored, step, cli_support::now())?))?;
    }
    let trust = super::read(&kubeconfig.access)?;
    let access = &Access { ca: trust.bundle(), ..kubeconfig.access.clone() };
    args.wait("all members have dropped the old CA (step 3 of 3)", || args.lagging(access, access, trust.extras.step))?;
    kubeconfig.save(access.clone())?;
    println!("Rotated the CA, and updated {}.", kubeconfig.path.display());
    println!(
        "All other kubeconfigs and all join tokens are invalid. Issue new ones with `balsa kubeconfig` and `balsa token`."
    );
    println!("Restart the pods that call the API and do not reload its CA.");
    println!("Take a new backup: restoring an older one brings back the old CA, which no worker trusts any more.");
    Ok(())
}
