//! Runs a generated cluster through the scheduler, the workers' logic, the network planner and the table printers.

use crate::fuzz::attempt;
use crate::values::pick;
use crate::world::{World, show};
use netplan::{Cluster, Dirty, Local, LocalPod, Planner, project};
use objects::views::Pod;
use objects::{Key, Record, Timestamp, Value, ValueExt, registry};
use podlife::{Action, Answer, Memory, Observed, Sandbox, State};
use runtime::containerd::{ContainerdOptions, ContainerdRuntime};
use scheduler::{Decision, Model};
use state::{Txn, View};
use std::sync::LazyLock;
use stdx::Rng;

const PODS_MAX: usize = 8;
const POD_STEPS: usize = 7;

/// It never connects.
static CONTAINERD: LazyLock<(ContainerdRuntime, tokio::runtime::Runtime)> = LazyLock::new(|| {
    let threads = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = ContainerdOptions {
        shared_cni_conf: None,
        socket: "/nonexistent".into(),
        worker: "a".into(),
        cgroup_parent: "/balsa".into(),
        pipes: "/nonexistent".into(),
        helpers: "/nonexistent".into(),
        host_ip: "10.0.0.1".into(),
        pinned: Default::default(),
        is_private: true,
    };
    (threads.block_on(async { ContainerdRuntime::new(options) }), threads)
});

#[derive(Default)]
pub(crate) struct Consumers {
    model: Model,
}

fn write(world: &mut World, record: &Record, object: Value) {
    if let Some(op) = attempt(|| format!("a change of {}", record.key), || api::change(record, object)).flatten() {
        world.apply(Txn { ops: vec![op], ..Txn::default() });
    }
}

impl Consumers {
    pub(crate) fn run(&mut self, world: &mut World) {
        self.schedule(world);
        let view = world.view();
        let bound: Vec<_> = view.list(registry::POD, "", None).filter(|pod| pod.header.node_name.is_some()).collect();
        for _ in 0..bound.len().min(PODS_MAX) {
            let (record, now) = (*pick(&mut world.rng, &bound), world.now);
            attempt(|| format!("specifications of {}", show(&view, &record.key)), || specify(record, &view));
            if let Some(pod) = attempt(
                || format!("life of {}", show(&view, &record.key)),
                || live(record.value(), now, &mut world.rng),
            ) {
                write(world, record, pod);
            }
        }
        let view = world.view();
        attempt(|| "the network plan".into(), || plan_network(&view));
        for served in crd::served(&view) {
            for record in view.list(served.kind.id, "", None) {
                let print = || {
                    let mut object = record.value();
                    served.convert.inspect(|(to, _)| to(&mut object));
                    api::table::table(served.kind, &[object], Value::Null, api::table::Include::None, true, world.now)
                };
                attempt(|| format!("table of {}", show(&view, &record.key)), print);
            }
        }
    }

    fn schedule(&mut self, world: &mut World) {
        let (view, model) = (world.view(), &mut self.model);
        let round = || {
            model.sync(&view);
            view.list(registry::POD, "", None).take(2).for_each(|pod| drop(model.explain(&pod.key)));
            drop((model.moves(&view), model.gang_deadlines()));
            scheduler::place(model, 32)
        };
        let Some(decisions) = attempt(|| "the scheduler".into(), round) else { return self.model = Model::default() };
        for decision in decisions {
            let bindings = match decision {
                Decision::Bind { pod, node } => vec![(pod, node)],
                Decision::BindTogether(all) => all,
                _ => continue,
            };
            for (record, node) in bindings.into_iter().filter_map(|(pod, node)| Some((view.get(&pod)?, node))) {
                let mut pod = record.value();
                api::bind_object(Pod::edit(&mut pod), &node, world.now);
                write(world, record, pod);
            }
        }
    }
}

fn specify(pod: &Record, view: &View) {
    let sources =
        [registry::CONFIG_MAP, registry::SECRET].into_iter().flat_map(|kind| view.list(kind, "default", None));
    if let Ok((sandbox, containers)) =
        agent::specs::rehearse(pod.value(), sources.map(|record| record.value()).collect())
    {
        CONTAINERD.0.rehearse(&sandbox, &containers);
    }
}

/// Steps a pod with a runtime whose containers exit, and whose probes and hooks fail, at random.
fn live(mut pod: Value, mut now: Timestamp, rng: &mut Rng) -> Value {
    let node =
        podlife::Node { name: "a".into(), allocatable: Default::default(), labels: None, allowed_sysctls: Vec::new() };
    drop(podlife::admit(&pod, [&pod].into_iter(), &node));
    let usage = podlife::pressure::Usage { memory: 1 << 30, volumes: 1 << 30, ..Default::default() };
    podlife::pressure::over_limit(&pod, &usage);
    podlife::pressure::victim(podlife::pressure::Resource::Memory, &[(pod.clone(), usage)]);
    let (mut world, mut memory) = (podlife::World::default(), Memory::default());
    memory.support.resizing = true;
    for _ in 0..POD_STEPS {
        let step = podlife::step(&pod, false, &world, &mut memory, now, "10.0.0.1");
        pod.set("status", step.status);
        let exited = |code| State::Exited {
            started: now,
            finished: now,
            code,
            reason: String::new(),
            message: "é".repeat(3_000),
        };
        for action in step.actions.into_iter().take(50) {
            match action {
                Action::StartSandbox { attempt } => {
                    world.sandbox = Some(Sandbox { id: "s".into(), attempt, ready: true, ips: vec!["10.1.0.2".into()] })
                }
                Action::RemoveSandbox { .. } | Action::StopSandbox { .. } => world = podlife::World::default(),
                Action::RemoveContainer { id } => world.containers.retain(|one| one.id != id),
                Action::StopContainer { id, .. } => {
                    world.containers.iter_mut().filter(|one| one.id == id).for_each(|one| one.state = exited(137))
                }
                Action::StartContainer { name, attempt } => {
                    let state = pick(
                        rng,
                        &[State::Running { started: now }, State::Running { started: now }, exited(0), exited(1)],
                    )
                    .clone();
                    let id = format!("{name}-{attempt}");
                    world.containers.push(Observed {
                        name,
                        attempt,
                        id,
                        image: String::new(),
                        image_id: String::new(),
                        state,
                    });
                }
                Action::Probe { container, id, kind } => {
                    let spec = pod
                        .items("spec.containers")
                        .iter()
                        .find(|one| one.text("name") == container)
                        .unwrap_or(&Value::Null);
                    let answer = if rng.chance(1, 2) { Answer::Passed } else { Answer::Failed(String::new()) };
                    podlife::answered(spec, &id, kind, answer, &mut memory);
                }
                Action::Hook { container, id, kind, .. } => {
                    drop(podlife::hooked(&container, &id, kind, Err(String::new()), &mut memory))
                }
                Action::Detach => podlife::detached(&mut memory),
                Action::Resize { containers } => {
                    drop(podlife::resize::resized((&pod, &world), &containers, Ok(()), &mut memory, now))
                }
            }
        }
        now = now.plus_secs(*pick(rng, &[0, 1, 20]));
    }
    pod
}

fn plan_network(view: &View) {
    let (mut cluster, mut dirty, mut local) =
        (Cluster::default(), Dirty::default(), Local { node: "a".into(), ..Local::default() });
    cluster.settings = project::settings(&objects::network::Settings::of(view));
    cluster.gateways = gateway::resolve(view).gateways;
    for record in view.state().records_after(None) {
        let Key { kind, namespace, name } = &record.key;
        let entry = match *kind {
            registry::NODE => serde_json::to_vec(&project::node(&record.value())),
            registry::SERVICE => serde_json::to_vec(&project::service(&record.value())),
            registry::ENDPOINT_SLICE => serde_json::to_vec(&project::slice(&record.value()).unwrap_or_default()),
            registry::INGRESS => serde_json::to_vec(&project::ingress(record, &record.value(), view)),
            registry::NETWORK_POLICY => serde_json::to_vec(&project::policy(&record.value())),
            registry::POD => {
                let pod = project::pod(record).unwrap_or_default();
                local
                    .pods
                    .insert((namespace.clone(), name.clone()), LocalPod { pod: pod.clone(), ..LocalPod::default() });
                serde_json::to_vec(&pod)
            }
            _ => continue,
        };
        cluster.set(&record.key.to_string(), Some(&entry.unwrap()), &mut dirty).unwrap();
    }
    let diff = Planner::default().update(&cluster, &local, dirty);
    netplan::nft::script(&diff.rules);
    netplan::host::plan(&cluster, "a", &[]);
    netplan::environment::variables(&cluster, "default", true);
    for path in ["/", "/a/../é", "/%c3"] {
        diff.routes.iter().for_each(|routes| _ = routes.find("a.example", path));
    }
}
