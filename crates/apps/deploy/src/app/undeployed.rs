//! Prepares a service that only the files have, such as one of a profile, for `balsa app run`. It makes no release.

use crate::apply::Executor;
use crate::args::Args;
use crate::images::Images;
use crate::kind::Kind;
use crate::object::{self, kind, name};
use crate::plan::{Mode, Plan, Step};
use crate::project::Project;
use crate::release::ReleaseSpec;
use crate::request::{Files, Request};
use crate::{command, transaction};
use anyhow::{Context, Result};
use std::collections::BTreeSet;

/// Builds the service's image, and creates its Secrets and claims. The next release removes the Secrets.
pub(super) async fn prepare(project: &Project, files: &Files, service: &str) -> Result<ReleaseSpec> {
    let args = Args::defaults()?;
    transaction::locked(project, args.rollout, async |transaction, lock| {
        let live = transaction.live();
        let mut request = Request::read(&args, files, &project.namespace, &transaction.history)?;
        // Its dependencies stay as they run.
        request.selected.retain(|name| name == service);
        request.hosts = Default::default();
        let mut builds = request.model.builds(&request.options)?;
        builds.retain(|build| build.users.contains(service));
        let mut images = Images::new(project, &args, live.cluster);
        images.build(builds, &args).await?;
        let (rendered, findings) = command::render(&args, &request, &mut images, &transaction).await?;
        let wanted = rendered.wanted;
        let hide = transaction.hider(&wanted.contents);
        transaction::reject(&findings.failures, &hide)?;
        let workload =
            wanted.contents.workload(&compose::label(service)).with_context(|| format!("{service} cannot run"))?;
        let is_needed = |step: &Step| match step {
            Step::Write(write) if kind(&write.object) == Kind::Secret => {
                object::secrets(workload).contains(name(&write.object))
            }
            Step::Write(write) => kind(&write.object) == Kind::Claim && write.is_new(),
            Step::Copy(volume, _) => live.get(Kind::Claim, &volume.claim).is_none(),
            _ => false,
        };
        let mut plan =
            Plan::of(&wanted, live, Mode::Deploy { lasting_jobs: &BTreeSet::new() }, transaction.snapshot.ca);
        plan.steps.retain(is_needed);
        images.push(&transaction.history).await?;
        Executor::new(project, lock, args.rollout.timeout, &hide).run(&plan.steps).await?;
        Ok(wanted.contents.clone())
    })
    .await
}
