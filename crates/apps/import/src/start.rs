//! `balsa start`: releases the workloads that `balsa import --stopped` has held.

use crate::readiness::{self, Waiting};
use anyhow::{Result, bail, ensure};
use cli_support::connection::Where;
use cli_support::println;
use cli_support::rest::{self, JSON, Rest};
use cli_support::text::printable;
use http::{Method, StatusCode};
use inventory::Inventory;
use inventory::entry::Entry;
use inventory::target::REQUEST_MAX;
use inventory::{hold, pods};
use objects::views::{Object, PersistentVolumeClaim};
use objects::{Value, ValueExt};

const ATTEMPTS_MAX: usize = 10;

#[derive(clap::Args)]
pub struct Args {
    /// Namespace of the workloads.
    #[arg(short, long, required_unless_present = "all_namespaces")]
    namespace: Option<String>,
    /// Start the stopped workloads of all namespaces.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    at: Where,
}

async fn release(rest: &Rest, object: &Value) -> Result<()> {
    let object = Object::of(object);
    let path = inventory::resource(object.kind()).path(object.namespace(), object.name());
    for _ in 0..ATTEMPTS_MAX {
        let Some(released) = rest.get(&path).await?.as_ref().and_then(hold::released) else { return Ok(()) };
        let response = rest.send(Method::PUT, &path, JSON, released.to_string().into()).await?;
        if response.status() != StatusCode::CONFLICT {
            return rest::document(&response).map(drop);
        }
    }
    bail!("it keeps changing")
}

async fn start(args: &Args) -> Result<()> {
    let (rest, mut cluster) = (Rest::of(&args.at.access()?, REQUEST_MAX)?, Inventory::default());
    let kinds = [&pods::WORKLOADS[..], &["PersistentVolumeClaim"]].concat();
    cluster.load(&rest, &kinds, args.namespace.as_deref().unwrap_or("")).await?;
    if let Some(pod) =
        cluster.of_kinds(&["Pod"]).find(|pod| volume_copy::is_placeholder(pod) && !pods::has_finished(pod))
    {
        let [namespace, name] = ["metadata.namespace", "metadata.name"].map(|path| pod.text(path));
        bail!(
            "a volume copy is running or was interrupted; let it finish, repeat it, or run `kubectl delete -n {namespace} pod {name}`"
        );
    }
    // A ReplicaSet inherits the annotations of its Deployment.
    let is_revision = |one: Object| one.metadata().owner_references().iter().any(|owner| owner.kind() == "Deployment");
    let held = Vec::from_iter(
        cluster.of_kinds(&pods::WORKLOADS).filter(|one| hold::is_held(one) && !is_revision(Object::of(one))),
    );
    for claim in cluster
        .of_kinds(&["PersistentVolumeClaim"])
        .filter(|claim| PersistentVolumeClaim::of(claim).spec().volume_name().is_empty())
    {
        let [namespace, name] = ["metadata.namespace", "metadata.name"].map(|path| claim.text(path));
        if held.iter().any(|one| Object::of(one).namespace() == namespace && !pods::claims_beside(one, name).is_empty())
        {
            println!("The claim {namespace}/{name} starts empty, because nothing was copied into it.");
        }
    }
    let mut started = Vec::new();
    for object in &held {
        let subject = Entry::of((*object).clone()).subject();
        match release(&rest, object).await {
            Ok(()) => {
                println!("Started {subject}");
                started.push(*object);
            }
            Err(error) => println!("{}", printable(&format!("Failed: {subject}: {error:#}"))),
        }
    }
    let mut findings = Vec::new();
    if held.is_empty() {
        println!("No workload is stopped.");
    } else if !args.waiting.no_wait {
        findings = readiness::wait(&rest, &started, &args.waiting).await;
        println!("{}", readiness::text(&findings));
    }
    ensure!(
        started.len() == held.len(),
        "some workloads were not started; correct the causes and run the command again"
    );
    readiness::verdict(&findings)
}

pub fn run(args: &Args) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(start(args))
}
