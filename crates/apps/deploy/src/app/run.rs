//! `balsa app run`: a pod that has a service's settings, and gets none of its traffic.
//!
//! The container sleeps, and the command runs in it as with `exec`. The output of a container's own process passes through its
//! log, which merges the streams and can lack the last lines. That is used only for an image without `sleep`.

use super::{Found, Scope, undeployed, workload};
use crate::apply::pause;
use crate::kind::Kind;
use crate::object::{self, LiveState, name, path};
use crate::project::Project;
use crate::release::{History, ReleaseSpec};
use crate::request::Files;
use crate::variables::Assignment;
use anyhow::{Context, Result, anyhow, bail, ensure};
use cli_support::output;
use cli_support::text::printable;
use compose::arguments;
use image_build::Settings;
use inventory::{causes, pods};
use objects::views::{Container, NetworkPolicy, Object, Pod, RestartPolicy};
use objects::{Value, json};
use protos::objects::{ExecStart, LogsRequest};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// On the pod, with its name as the value.
const RUN: &str = "deploy.balsa.dev/run";
/// The pod of a command that was killed stops after a day.
const LIFE_MAX_S: u64 = 86_400;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Do not allocate a terminal.
    #[arg(short = 'T', long)]
    no_tty: bool,
    /// Pass standard input to the command although it is not a terminal.
    #[arg(short, long)]
    interactive: bool,
    /// Set a variable for this command. Can be repeated.
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Run this program in place of the image's entrypoint.
    #[arg(long)]
    entrypoint: Option<String>,
    /// How long to wait for the container to start, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "180", value_parser = cli_support::text::duration)]
    timeout: Duration,
    /// The service.
    service: String,
    /// The command and its arguments. Defaults to the service's own.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

#[derive(Clone, Copy)]
struct Streams {
    has_input: bool,
    is_terminal: bool,
}

/// Kubernetes would expand `$(NAME)`, and reduce `$$`.
fn literal(word: &str) -> String {
    word.replace('$', "$$")
}

fn pod(workload: &Value, args: &Args, streams: Streams, variables: &[Assignment], name: &str) -> Value {
    let template = object::template(workload);
    let networks = template.metadata().labels().iter().filter(|(key, _)| compose::isolation::is_network_label(key));
    let labels = Value::from_iter(networks.chain([(RUN, name)]));
    let metadata = json!({"name": name, "labels": labels, "annotations": template.metadata().annotations()});
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template.spec()});
    let mut spec = Pod::edit(&mut pod).spec();
    spec.by_ref().restart_policy().set(RestartPolicy::Never);
    spec.by_ref().active_deadline_seconds().set(LIFE_MAX_S);
    spec.by_ref().affinity().pod_anti_affinity().remove();
    for container in spec.containers().iter_mut().take(1) {
        let mut container = Container::edit(container);
        container.by_ref().readiness_probe().remove();
        container.by_ref().startup_probe().remove();
        container.by_ref().lifecycle().pre_stop().remove();
        container.by_ref().ports().remove();
        container.by_ref().stdin().set(streams.has_input);
        container.by_ref().stdin_once().set(streams.has_input);
        container.by_ref().tty().set(streams.is_terminal);
        if let Some(program) = &args.entrypoint {
            container.by_ref().command().set(vec![literal(program)]);
        }
        if !args.command.is_empty() || args.entrypoint.is_some() {
            container.by_ref().args().set(Vec::from_iter(args.command.iter().map(|word| literal(word))));
        }
        for Assignment { name, value } in variables {
            container.by_ref().env().push(json!({"name": name.name, "value": literal(value)}));
        }
    }
    pod
}

/// A pod that only waits, and the command line of `pod`. `hidden` is the Secret that has some of its words.
fn sleeping(pod: &Value, image: &Settings, hidden: &Value) -> (Value, Vec<String>) {
    let (mut idle, own) = (pod.clone(), Pod::of(pod).spec().containers().first().unwrap_or_default());
    let [command, words] = [own.command(), own.args()]
        .map(|words| Vec::from_iter(words.iter().map(|word| arguments::reveal(word, hidden))));
    Pod::edit(&mut idle).spec().termination_grace_period_seconds().set(1);
    for container in Pod::edit(&mut idle).spec().containers().iter_mut().take(1) {
        Container::edit(container).command().set(vec!["sleep".to_string(), LIFE_MAX_S.to_string()]);
        Container::edit(container).args().remove();
    }
    (idle, image.command_line(&command, &words))
}

/// The service's NetworkPolicy, for the pod.
fn policy(of_service: &Value, name: &str) -> Value {
    let spec = NetworkPolicy::of(of_service).spec();
    let mut policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec});
    NetworkPolicy::edit(&mut policy).spec().pod_selector().set(json!({"matchLabels": {RUN: name}}));
    policy
}

/// Returns the pod once `is_reached` is true of it.
async fn wait(project: &Project, pod: &Value, timeout: Duration, is_reached: fn(&Value) -> bool) -> Result<Value> {
    let started = Instant::now();
    loop {
        let present = project.cluster.rest.get(&path(pod)).await?.context("the pod was deleted")?;
        if is_reached(&present) {
            return Ok(present);
        }
        if started.elapsed() > timeout {
            let why =
                causes::of_pod(&present, &project.read(&[Kind::Event]).await?).unwrap_or("it is still running".into());
            bail!("{} (after {} s; see --timeout)", printable(&why), timeout.as_secs());
        }
        pause(started).await;
    }
}

async fn print_log(project: &Project, pod: &Value, follow: bool) -> Result<()> {
    let request =
        LogsRequest { namespace: project.namespace.clone(), pod: name(pod).into(), follow, ..LogsRequest::default() };
    let mut client = cli_support::connection::objects_client(project.cluster.rest.grpc().connect().await?);
    let failed = |status: tonic::Status| anyhow!("{}", status.message());
    let mut chunks = client.logs(request).await.map_err(failed)?.into_inner();
    while let Some(chunk) = chunks.message().await.map_err(failed)? {
        output::bytes(&chunk.data);
    }
    Ok(())
}

fn has_started(pod: &Value) -> bool {
    object::is_running(pod) || pods::has_finished(pod)
}

async fn follow(project: &Project, pod: &Value, streams: Streams, timeout: Duration) -> Result<i32> {
    let started = wait(project, pod, timeout, has_started).await?;
    let attaches = streams.has_input && !pods::has_finished(&started);
    let printed = print_log(project, pod, !attaches).await;
    if attaches {
        let (namespace, pod) = (project.namespace.clone(), name(pod).into());
        let start = ExecStart { namespace, pod, stdin: true, tty: streams.is_terminal, ..ExecStart::default() };
        // The command can have exited meanwhile, and its status then has the result.
        if let Err(error) = cli_support::exec::run(&project.cluster.rest.access(), start).await {
            wait(project, &started, Duration::from_secs(3), pods::has_finished).await.map_err(|_| error)?;
        }
    }
    let finished = wait(project, pod, Duration::from_secs(LIFE_MAX_S), pods::has_finished).await?;
    let exit = Pod::of(&finished).status().container_statuses().first().unwrap_or_default().state().terminated();
    ensure!(exit.reason() != "StartError", "the command cannot start: {}", printable(exit.message()));
    printed?;
    let code = exit
        .exit_code()
        .with_context(|| format!("the pod failed: {}", printable(Pod::of(&finished).status().message())))?;
    Ok(i32::try_from(code).unwrap_or(1))
}

/// Creates a pod and its policy. `created` gets each object, also if this is cancelled later.
async fn start(project: &Project, pod: &Value, policy: Option<&Value>, created: &mut Vec<Value>) -> Result<Value> {
    let create = async |object: &Value| {
        project.cluster.create(&object::kind(object).resource().path(&project.namespace, ""), object).await
    };
    if let Some(policy) = policy {
        created.push(create(policy).await?);
    }
    let pod = created.push_mut(create(pod).await?).clone();
    if let [policy, _] = created.as_slice() {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": name(&pod), "uid": Object::of(&pod).uid()});
        project.cluster.rest.merge(&path(policy), &json!({"metadata": {"ownerReferences": [owner]}})).await?;
    }
    Ok(pod)
}

async fn remove(project: &Project, created: &mut Vec<Value>) -> Result<()> {
    while let Some(object) = created.last() {
        inventory::target::remove(&project.cluster.rest, object).await?;
        created.pop();
    }
    Ok(())
}

/// `None` unless only the files have the service. They count only if they have selected the project.
async fn prepare(args: &Args, found: &Found, live: LiveState<'_>, history: &History) -> Result<Option<ReleaseSpec>> {
    let service = compose::label(&args.service);
    let is_recorded = history.intended().is_some_and(|release| release.contents.workload(&service).is_some());
    if is_recorded || live.workload(&service).is_some() || found.origin.is_none() {
        return Ok(None);
    }
    let source =
        found.environment.as_ref().map_or_else(|| args.scope.source(), |environment| environment.source.clone());
    let files = Files { source, environment: found.environment.clone(), services: vec![args.service.clone()] };
    undeployed::prepare(&found.project, &files, &args.service).await.map(Some)
}

pub(super) async fn run(args: &Args) -> Result<i32> {
    let variables = args.env.iter().map(|text| Assignment::parse(text, |name| std::env::var(name).ok()));
    let variables = variables.collect::<Result<Vec<_>>>().context("--env")?;
    let found = args.scope.find().await?;
    let project = &found.project;
    let kinds = [&object::WORKLOADS[..], &[Kind::NetworkPolicy, Kind::Secret]].concat();
    let mut cluster = project.read(&kinds).await?;
    let history = History::of(project.live(&cluster))?;
    let prepared = prepare(args, &found, project.live(&cluster), &history).await?;
    if prepared.is_some() {
        cluster = project.read(&kinds).await?;
    }
    let live = project.live(&cluster);
    let service = compose::label(&args.service);
    // After a rollback, a one-off service is missing in the cluster, or is that of the failed release.
    let recorded =
        history.intended().and_then(|release| release.contents.workload(&service)).filter(|one| object::is_job(one));
    let workload = prepared
        .as_ref()
        .and_then(|spec| spec.workload(&service))
        .or(recorded)
        .map_or_else(|| workload(live, &args.service), Ok)?;
    if object::is_task(workload) && args.command.is_empty() && args.entrypoint.is_none() && variables.is_empty() {
        let pod = super::tasks::start(project, workload, live, args.timeout).await?;
        return follow(project, &pod, Streams { has_input: false, is_terminal: false }, args.timeout).await;
    }
    let is_terminal = !args.no_tty && cli_support::exec::has_terminal();
    let streams = Streams { has_input: args.interactive || std::io::stdin().is_terminal(), is_terminal };
    let name = format!("{}-run-{:06x}", name(workload), cli_support::seed() >> 40);
    let pod = pod(workload, args, streams, &variables, &name);
    let is_policy = |object: &&Value| object::kind(object) == Kind::NetworkPolicy && object::name(object) == service;
    let of_service =
        prepared.iter().flat_map(|spec| &spec.objects).find(is_policy).or(live.get(Kind::NetworkPolicy, &service));
    let policy = of_service.map(|of_service| policy(of_service, &name));
    let image = prepared.as_ref().and_then(|spec| spec.image(&service)).or(history.image(object::image(workload)));
    let hidden =
        object::secrets(workload).into_iter().find(|secret| arguments::is_secret_of(object::name(workload), secret));
    let hidden = hidden.and_then(|secret| live.get(Kind::Secret, &secret)).unwrap_or(&Value::Null);
    let mut created = Vec::new();
    let work = async {
        if let Some((idle, command)) = image.map(|image| sleeping(&pod, &image.settings, hidden)) {
            ensure!(!command.is_empty(), "the service has no command; specify one");
            let idle = start(project, &idle, policy.as_ref(), &mut created).await?;
            if object::is_running(&wait(project, &idle, args.timeout, has_started).await?) {
                let (namespace, stdin, tty) = (project.namespace.clone(), streams.has_input, streams.is_terminal);
                let exec = ExecStart { namespace, pod: name.clone(), command, stdin, tty, ..ExecStart::default() };
                return cli_support::exec::run(&project.cluster.rest.access(), exec).await;
            }
            remove(project, &mut created).await?;
        }
        crate::warn(
            "the command's output is read from its log, which can be incomplete; see docs/reference/releases.md",
        );
        follow(project, &start(project, &pod, policy.as_ref(), &mut created).await?, streams, args.timeout).await
    };
    let result = tokio::select! {
        result = work => result,
        _ = cli_support::stop_signal() => Err(anyhow!("interrupted")),
    };
    remove(project, &mut created).await?;
    result
}
