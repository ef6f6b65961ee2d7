//! `balsa app history`, `rollback`, `down` and `prune`.

use super::{Found, Scope};
use crate::apply::Executor;
use crate::args::{Allowed, Rollout};
use crate::check::Findings;
use crate::hosts::{self, Remembered};
use crate::kind::Kind;
use crate::lock::Lock;
use crate::object::{self, LiveState, kind, name};
use crate::old_values::OldValues;
use crate::origin::{Origin, Relation};
use crate::plan::{Mode, Plan};
use crate::release::{Action, History, Release, ReleaseSpec, ReleaseState};
use crate::render::DesiredState;
use crate::setup::Setup;
use crate::transaction::{self, PlannedRelease, Transaction};
use crate::{baseline, environment, guards, isolation, merge, retention};
use anyhow::{Context, Result, bail, ensure};
use cli_support::output::{Format, print_table};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use compose::routes::Host;
use objects::views::{Ingress, Service};
use objects::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For the commands that wait for no service.
const PLAIN: Rollout = Rollout::plain(Duration::from_secs(180));

#[derive(clap::Args)]
pub struct HistoryArgs {
    #[command(flatten)]
    scope: Scope,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(clap::Args)]
pub struct Rollback {
    #[command(flatten)]
    scope: Scope,
    /// The release. Defaults to the one before the current, or after a failure to the last that worked.
    release: Option<u32>,
    /// Stop serving this host, whose service the release does not have. Can be repeated.
    #[arg(long, value_name = "NAME")]
    remove_host: Vec<Host>,
    /// Keep today's stored variables, in place of those of the release.
    #[arg(long)]
    keep_env: bool,
    /// Replace a pod although it has data that is in no volume of the project.
    #[arg(long)]
    erase_data: bool,
    #[command(flatten)]
    rollout: Rollout,
}

#[derive(clap::Args)]
pub struct Down {
    #[command(flatten)]
    scope: Scope,
    /// Also delete the project's volumes, with all their data. Mounted directories and external volumes stay. A preview is
    /// deleted with its namespace.
    #[arg(short, long)]
    volumes: bool,
    /// Delete a pod although it has data that is in no volume of the project.
    #[arg(long)]
    erase_data: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

#[derive(clap::Args)]
pub struct Prune {
    #[command(flatten)]
    scope: Scope,
    /// Keep only this many releases that worked, with the current one. Releases that cannot be restored are always dropped.
    #[arg(long, default_value_t = retention::RELEASES_MAX as u32, value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

fn description(action: Action) -> String {
    match action {
        Action::Deploy => "deploy".into(),
        Action::Rollback(number) => format!("rollback to {number}"),
        Action::Variables => "variables".into(),
        Action::Down => "down".into(),
        Action::Adopted => "found running".into(),
        Action::Mixed(number) => format!("{number}, with newer stateful services"),
    }
}

fn state(release: &Release, history: &History) -> &'static str {
    match release.state {
        ReleaseState::Succeeded if history.succeeded().next().is_some_and(|last| last.number == release.number) => {
            "current"
        }
        ReleaseState::Succeeded => "superseded",
        ReleaseState::Pending if history.next_number() == release.number + 1 => "pending",
        ReleaseState::Pending | ReleaseState::Interrupted => "interrupted",
        ReleaseState::Failed => "failed",
        ReleaseState::RolledBack => "rolled back",
    }
}

pub(super) async fn history(args: &HistoryArgs) -> Result<()> {
    let project = args.scope.project().await?;
    let (cluster, history) = project.read_with_history(&[]).await?;
    let lost = BTreeMap::from_iter(retention::unrestorable(&project, &history, project.live(&cluster)).await?);
    let commit = |release: &Release| release.origin.as_ref().map(Origin::commit).unwrap_or_default();
    if args.output == Format::Json {
        let entry = |one: &Release| {
            json!({
                "number": one.number, "state": state(one, &history), "time": one.time, "user": one.user, "commit": commit(one),
                "change": description(one.action), "cannotBeRestored": lost.get(&one.number),
            })
        };
        println!("{:#}", json!({"releases": Value::from_iter(history.0.iter().map(entry))}));
        return Ok(());
    }
    let row = |one: &Release| {
        let commit = if commit(one).is_empty() { "-".into() } else { commit(one) };
        [
            one.number.to_string(),
            state(one, &history).into(),
            one.time.clone(),
            one.user.clone(),
            commit,
            description(one.action),
        ]
    };
    let header = ["RELEASE", "STATE", "TIME", "USER", "COMMIT", "CHANGE"].map(String::from);
    let rows = [header].into_iter().chain(history.0.iter().map(row));
    print_table(&Vec::from_iter(rows.map(|cells| cells.iter().map(|cell| printable(cell)).collect())));
    for (number, why) in lost {
        eprintln!("Release {number} cannot be restored, because {}; `balsa app prune` drops it.", printable(&why));
    }
    if history.0.is_empty() && !cluster.knows("Secret", &project.namespace) {
        eprintln!("Only a user who may read Secrets sees the releases until the next one is made.");
    } else if history.0.is_empty() {
        eprintln!("The project has no recorded release. The next deploy records what runs now as the first.");
    }
    Ok(())
}

/// Makes a release from recorded objects. One-off services run only if it repeats a deploy.
pub(super) async fn restore(
    transaction: &mut Transaction<'_>,
    lock: &Lock<'_>,
    (action, origin): (Action, Option<Origin>),
    wanted: DesiredState,
    allowed: Allowed,
) -> Result<()> {
    let live = transaction.live();
    let lasting_jobs = baseline::restorable_jobs(&wanted.contents, live);
    let lasting_jobs = &lasting_jobs;
    let mode = if action == Action::Deploy { Mode::Deploy { lasting_jobs } } else { Mode::Restore { lasting_jobs } };
    let plan = Plan::of(&wanted, live, mode, transaction.snapshot.ca);
    let mut obstacles = guards::data(&plan, &wanted, live, allowed);
    if !allowed.erase_data {
        obstacles.extend(guards::uninspected(&transaction.history, live));
    }
    let mut setup = Setup::of(&transaction.history);
    if let Action::Rollback(number) = action {
        setup.adopt_variables(target(&transaction.history, Some(number))?, &wanted.contents);
    }
    let change = PlannedRelease { action, origin, setup, wanted, plan, pushed: BTreeSet::new() };
    transaction.check(&change, obstacles, Findings::default()).await.context("nothing was changed")?;
    transaction.commit(lock, &change).await
}

pub(crate) fn target(history: &History, number: Option<u32>) -> Result<&Release> {
    let Some(number) = number else {
        let is_complete = history.intended().is_some_and(|release| !release.is_unfinished());
        let mut earlier = history.succeeded().skip(is_complete.into()).filter(|release| release.action != Action::Down);
        return earlier.next().context("there is no earlier release that worked; see `balsa app history`");
    };
    let release = history.0.iter().find(|release| release.number == number);
    let release = release.with_context(|| format!("there is no release {number}; see `balsa app history`"))?;
    ensure!(
        release.state == ReleaseState::Succeeded && release.action != Action::Down,
        "release {number} never ran; see `balsa app history`"
    );
    Ok(release)
}

/// Whether the release has the Services and ports of an Ingress.
fn serves(contents: &ReleaseSpec, ingress: &Value) -> bool {
    objects::kinds::ingress::backends(Ingress::of(ingress)).map(|backend| backend.service()).all(|backend| {
        let service =
            contents.objects.iter().find(|object| kind(object) == Kind::Service && name(object) == backend.name());
        service.is_some_and(|service| {
            Service::of(service).spec().ports().iter().any(|port| port.name() == backend.port().name())
        })
    })
}

/// The release's contents with today's hosts. Each leads where it did in that release, or else where it does now. Pure.
pub(crate) fn with_current_hosts(
    contents: &ReleaseSpec,
    known: Vec<Remembered>,
    removed: &[Host],
    live: LiveState,
) -> Result<ReleaseSpec> {
    let mut restored = contents.clone();
    let recorded = Vec::from_iter(restored.objects.extract_if(.., |object| kind(object) == Kind::Ingress));
    restored.hosts = known.into_iter().filter(|host| removed.iter().all(|other| other.name != host.name)).collect();
    let mut kept = Vec::new();
    for host in &restored.hosts {
        let present = live.get(Kind::Ingress, &host.name).map(merge::applied);
        let is_served = present.is_some();
        match recorded
            .iter()
            .find(|ingress| name(ingress) == host.name)
            .cloned()
            .or(present.filter(|ingress| serves(contents, ingress)))
        {
            Some(ingress) => kept.push(ingress),
            None if is_served => bail!(
                "that release cannot serve {0}, which leads to {1}; pass --remove-host {0} to drop it",
                host.name,
                host.workload
            ),
            None => {}
        }
    }
    restored.objects.extend(kept);
    isolation::keep(&mut restored, live);
    Ok(restored)
}

/// What a rollback to `spec` changes beyond the services, and what it leaves.
fn notes(spec: &ReleaseSpec, number: u32, history: &History, live: LiveState) -> Vec<String> {
    let mut notes = baseline::migrations(spec, live);
    let variables =
        history.intended().map(|last| last.contents.variables.differences(&spec.variables)).unwrap_or_default();
    notes.extend(variables.iter().map(|name| format!("The variable {name} is as it was in release {number}.")));
    let restorable = baseline::restorable_jobs(spec, live);
    let stopped = spec.lasting_jobs.difference(&restorable);
    notes
        .extend(stopped.map(|name| {
            format!("{name} is not restarted by itself, so it was not started; `balsa deploy` starts it.")
        }));
    notes
}

pub(super) async fn rollback(args: &Rollback) -> Result<()> {
    let project = args.scope.project().await?;
    transaction::locked(&project, args.rollout, async |mut transaction, lock| {
        let (live, history) = (transaction.live(), &transaction.history);
        let Release { number, origin, contents, .. } = target(history, args.release)?.clone();
        let has_images = !contents.built_in_images().is_empty();
        let listed = if has_images { project.cluster.registry.list(&project.namespace).await? } else { Vec::new() };
        if let Some(why) = retention::obstacle(&contents, live, &listed) {
            bail!("release {number} cannot be restored, because {why}; choose another, or deploy its commit");
        }
        let contents = with_current_hosts(&contents, hosts::remembered(live, history), &args.remove_host, live)?;
        let old_values = OldValues::of(history, &contents, live);
        let returning = Vec::from_iter(old_values.returning(&contents).iter().map(ToString::to_string)).join(", ");
        let mut wanted = if args.keep_env {
            old_values.replace(&contents)?
        } else {
            DesiredState { contents, ..DesiredState::default() }
        };
        wanted.predecessors = old_values.renamed;
        let notes = notes(&wanted.contents, number, history, live);
        if args.keep_env || returning.is_empty() {
            environment::confirm(&Setup::of(history), &format!("returns it to release {number}"), args.rollout.yes)?;
        } else {
            let effect = format!("has an old value of {returning}; --keep-env keeps today's");
            let asked = volume_commands::confirm(&format!("Release {number} {effect}."), args.rollout.yes);
            asked.with_context(|| format!("release {number} {effect}"))?;
        }
        eprintln!("Rolling back to release {number}");
        let allowed = Allowed { erase_data: args.erase_data, ..Allowed::default() };
        restore(&mut transaction, lock, (Action::Rollback(number), origin), wanted, allowed).await?;
        notes.iter().for_each(|note| eprintln!("{}", printable(note)));
        Ok(())
    })
    .await
}

/// Deletes the services. Returns the project's claims.
async fn remove_services(
    args: &Down,
    origin: Option<Origin>,
    mut transaction: Transaction<'_>,
    lock: &Lock<'_>,
) -> Result<Vec<Value>> {
    let live = transaction.live();
    let history = &transaction.history;
    if let Some((Relation::Unknown, other)) = origin.and_then(|origin| history.relation(&origin)) {
        bail!(
            "the project {} was deployed from {other}; pass -n {} if you mean that project",
            live.project,
            live.namespace
        );
    }
    let last = history.intended().cloned().unwrap_or_default();
    let erase_data = args.volumes || args.erase_data;
    let lost_data = |workload| guards::lost_data(name(workload), &last.contents, live);
    if !erase_data && let Some(why) = live.own(&object::WORKLOADS).find_map(lost_data) {
        bail!("{why}");
    }
    let claims = Vec::from_iter(live.own(&[Kind::Claim]).cloned());
    let erased =
        Vec::from_iter(claims.iter().filter(|claim| compose::is_volume_of(claim, live.project)).map(name)).join(", ");
    if args.volumes && !erased.is_empty() {
        let of = last.setup.environment.as_ref().map(|name| format!(" of the environment {name}")).unwrap_or_default();
        let effect = format!("deletes all data in {erased}, in the namespace {}{of}", live.namespace);
        volume_commands::confirm(&format!("This {effect}."), args.yes)
            .with_context(|| format!("--volumes {effect}"))?;
    } else {
        environment::confirm(&last.setup, "deletes its services", args.yes)?;
    }
    let contents = ReleaseSpec { objects: Vec::new(), hosts: hosts::remembered(live, history), ..last.contents };
    let wanted = DesiredState { contents, ..DesiredState::default() };
    restore(&mut transaction, lock, (Action::Down, last.origin), wanted, Allowed { erase_data, ..Allowed::default() })
        .await?;
    Ok(claims)
}

pub(super) async fn down(args: &Down) -> Result<()> {
    let Found { project, origin, environment } = args.scope.find().await?;
    let claims = transaction::locked(&project, PLAIN, async |transaction, lock| {
        let mut claims = remove_services(args, origin, transaction, lock).await?;
        let executor = Executor::new(&project, lock, PLAIN.timeout, &|text| text.into());
        for claim in claims.extract_if(.., |claim| args.volumes && compose::is_volume_of(claim, &project.name)) {
            executor.delete(&claim).await?;
        }
        Ok(claims)
    })
    .await?;
    if let (true, Some(preview)) = (args.volumes, environment.and_then(|environment| environment.preview)) {
        environment::end_preview(&project.cluster, &preview).await?;
        println!("Deleted the preview {}", preview.name);
        return Ok(());
    }
    let (own, kept): (Vec<_>, Vec<_>) = claims.iter().partition(|claim| compose::is_volume_of(claim, &project.name));
    for claim in kept.into_iter().map(name) {
        let namespace = &project.namespace;
        eprintln!(
            "The claim {claim} stays, because it has a directory, or a volume that other projects can use; `kubectl -n {namespace} delete pvc {claim}` deletes it."
        );
    }
    if !own.is_empty() {
        eprintln!(
            "The data stays in {}; pass --volumes to delete it.",
            Vec::from_iter(own.into_iter().map(name)).join(", ")
        );
    }
    Ok(())
}

pub(super) async fn prune(args: &Prune) -> Result<()> {
    let project = args.scope.project().await?;
    transaction::locked(&project, PLAIN, async |mut transaction, lock| {
        let lost = retention::unrestorable(&project, &transaction.history, transaction.live()).await?;
        let mut numbers = retention::surplus(&transaction.history, args.keep as usize);
        numbers.extend(lost.into_iter().map(|(number, _)| number));
        if !numbers.is_empty() {
            environment::confirm(&Setup::of(&transaction.history), "drops releases", args.yes)?;
        }
        let executor = Executor::new(&project, lock, PLAIN.timeout, &|text| text.into());
        retention::drop_releases(&executor, &mut transaction.history, &numbers, true).await?;
        numbers.iter().for_each(|number| println!("Dropped release {number}"));
        let pruned = project.cluster.registry.prune(&project.namespace).await?;
        println!("Removed {} manifests and {} layers", pruned.manifests, pruned.layers);
        Ok(())
    })
    .await
}
