//! Generates the lives of real pods. Each run of `ROWS` seeds covers every pair of values of the factors.

pub(crate) mod host;
pub(crate) mod state;

use crate::case::{Case, Part, Request, STRATEGIC_PATCH, Step, merged};
use crate::controllers::PODS;
use crate::coverage::{Goal, Measure};
use crate::random::Choose;
use host::HostStep;
use objects::{Value, json};
use reference::node::{self, IMAGE};
use std::collections::BTreeSet;
use std::fmt::Debug;
use stdx::Rng;

pub(crate) const OTHER_IMAGE: &str = "registry.local/busybox:2";
const POD: &str = "/api/v1/namespaces/${ns}/pods/p";
/// A prime that is at least the number of factors, and of the values of each.
const LEVELS: u64 = 7;
const ROWS: u64 = LEVELS * LEVELS;

/// Every container logs its events, and exits when the test writes an exit code for it.
const SCRIPT: &str = r#"trap 'echo $0 term >> events; [ $1 = ignore ] || { sleep 0.5; exit $1; }' TERM
rm -f $0.exit $0.sick; echo $0 start >> events
until [ -s $0.exit ]; do sleep 0.4; done
echo $0 exit >> events; read code < $0.exit; exit $code"#;
/// Fails in the first run of a container only, so that the pod settles.
const HAS_RESTARTED: &str = r#"[ `grep -c "$0 start" events` -gt 1 ]"#;

/// The role of the container `x`, which the other factors apply to. The other container is `main`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Only,
    Sibling,
    Init,
    Sidecar,
    Ephemeral,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Exit {
    OnSignal,
    FailsOnSignal,
    IgnoresSignal,
    Succeeds,
    Fails,
    MainSucceeds,
    MainFails,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Probe {
    Without,
    Ready,
    Unready,
    Dead,
    NeverStarts,
    StartFails,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Hook {
    Unhooked,
    PostStart,
    PostStartFails,
    PreStop,
    PreStopFails,
    PreStopHangs,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Edit,
    Resize,
    ResizeWithRestart,
    Deletion,
    Deadline,
    LostSandbox,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    EventFirst,
    EventLast,
}

struct Life {
    policy: &'static str,
    role: Role,
    exit: Exit,
    probe: Probe,
    hook: Hook,
    event: Event,
    order: Order,
    /// The names of these values.
    levels: Vec<String>,
}

/// A row of an orthogonal array. In any two columns, `a + column * b` takes every pair of values.
struct Row {
    number: u64,
    /// The same for all rows of an array.
    rng: Rng,
    levels: Vec<String>,
}

impl Row {
    fn next<T: Copy + Debug>(&mut self, values: &[T]) -> T {
        let cell = (self.number / LEVELS + self.levels.len() as u64 * self.number) % LEVELS;
        let shuffled = self.rng.some(values.iter().cycle().take(LEVELS as usize).collect(), usize::MAX);
        let value = *shuffled[cell as usize];
        self.levels.push(format!("{value:?}").replace('"', ""));
        value
    }
}

pub(crate) fn goals() -> BTreeSet<Goal> {
    (0..ROWS).flat_map(|seed| Life::new(seed).pairs()).collect()
}

pub(crate) fn case(seed: u64) -> Case {
    let life = Life::new(seed);
    Case { part: Part::Pods, seed, about: life.levels.join(" "), steps: life.steps(), observe: Vec::new() }
}

fn exec(name: &str, script: &str) -> Value {
    json!({"exec": {"command": ["sh", "-c", script, name]}})
}

fn patch(subresource: &str, about: &str, spec: Value) -> Step {
    Request::new("PATCH", &format!("{POD}{subresource}"), json!({"spec": spec}))
        .typed(STRATEGIC_PATCH)
        .about(about)
        .into()
}

fn write(name: &str, file: &str, text: &str) -> Step {
    Step::Host(HostStep::Write(format!("{name}.{file}"), text.into()))
}

impl Life {
    fn new(seed: u64) -> Life {
        use {Event::*, Exit::*, Hook::*, Probe::*, Role::*};
        let mut row = Row { number: seed % ROWS, rng: Rng::new(seed / ROWS), levels: Vec::new() };
        Life {
            policy: row.next(&["Always", "OnFailure", "Never"]),
            role: row.next(&[Sidecar, Init, Only, Sibling, Ephemeral]),
            exit: row.next(&[OnSignal, FailsOnSignal, IgnoresSignal, Succeeds, Fails, MainSucceeds, MainFails]),
            probe: row.next(&[Without, Ready, Unready, Dead, NeverStarts, StartFails]),
            hook: row.next(&[Unhooked, PostStart, PostStartFails, PreStop, PreStopFails, PreStopHangs]),
            event: row.next(&[LostSandbox, Edit, Resize, ResizeWithRestart, Deletion, Deadline]),
            order: row.next(&[Order::EventLast, Order::EventFirst]),
            levels: row.levels,
        }
    }

    fn pairs(&self) -> Vec<Goal> {
        let later = |i: usize| {
            self.levels[i + 1..].iter().map(move |other| Measure::Pairs.of(&format!("{} {other}", self.levels[i])))
        };
        (0..self.levels.len()).flat_map(later).collect()
    }

    /// The container with the probe and the hook. Init and ephemeral containers can have neither.
    fn probed(&self) -> &'static str {
        if matches!(self.role, Role::Init | Role::Ephemeral) { "main" } else { "x" }
    }

    fn list_of(&self, name: &str) -> &'static str {
        if name == "x" && matches!(self.role, Role::Init | Role::Sidecar) { "initContainers" } else { "containers" }
    }

    fn container(&self, name: &str) -> Value {
        let on_signal = match self.exit {
            Exit::IgnoresSignal if name == "x" => "ignore",
            Exit::FailsOnSignal if name == "x" => "5",
            _ => "0",
        };
        let mut container = json!({
            "name": name, "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", SCRIPT, name, on_signal],
            "workingDir": "/shared", "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
            "env": [{"name": host::MARKER, "value": "${dir}"}],
        });
        if name != self.probed() {
            return container;
        }
        container["resources"] = json!({"requests": {"cpu": "10m"}, "limits": {"memory": "32Mi"}});
        if self.event == Event::ResizeWithRestart && self.policy != "Never" {
            container["resizePolicy"] = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        }
        let probe = |script: &str, threshold: u32| {
            let timing = json!({"initialDelaySeconds": 1, "periodSeconds": 2, "timeoutSeconds": 9, "failureThreshold": threshold});
            merged(exec(name, script), &timing)
        };
        match self.probe {
            Probe::Without => {}
            Probe::Ready | Probe::Unready => container["readinessProbe"] = probe("[ ! -e $0.sick ]", 1),
            Probe::Dead => container["livenessProbe"] = probe("[ ! -e $0.sick ]", 1),
            Probe::NeverStarts => container["startupProbe"] = probe("false", 1_000),
            Probe::StartFails => container["startupProbe"] = probe(HAS_RESTARTED, 1),
        }
        let (hook, script) = match self.hook {
            Hook::Unhooked => return container,
            Hook::PostStart => ("postStart", "true"),
            Hook::PostStartFails => ("postStart", HAS_RESTARTED),
            Hook::PreStop => ("preStop", "true"),
            Hook::PreStopFails => ("preStop", "false"),
            Hook::PreStopHangs => ("preStop", "sleep 99"),
        };
        container["lifecycle"] = json!({hook: exec(name, &format!("sleep 0.7; echo $0 {hook} >> events; {script}"))});
        container
    }

    fn pod(&self) -> Value {
        let (x, main) = (self.container("x"), self.container("main"));
        let containers = match self.role {
            Role::Only => json!({"containers": [x]}),
            Role::Sibling => json!({"containers": [x, main]}),
            Role::Init => json!({"initContainers": [x], "containers": [main]}),
            Role::Sidecar => {
                json!({"initContainers": [merged(x, &json!({"restartPolicy": "Always"}))], "containers": [main]})
            }
            Role::Ephemeral => json!({"containers": [main]}),
        };
        let spec = json!({
            "nodeName": node::NAME, "restartPolicy": self.policy, "terminationGracePeriodSeconds": 4, "dnsPolicy": "Default",
            "automountServiceAccountToken": false, "tolerations": [{"operator": "Exists"}],
            "volumes": [{"name": "shared", "hostPath": {"path": "${dir}", "type": "DirectoryOrCreate"}}],
        });
        // The finalizer keeps the last status.
        json!({"metadata": {"name": "p", "finalizers": ["example.com/a"]}, "spec": merged(spec, &containers)})
    }

    fn event_step(&self) -> Option<Step> {
        let (edited, resized) = (if self.role == Role::Ephemeral { "main" } else { "x" }, self.probed());
        let resources = json!({"requests": {"cpu": "20m"}, "limits": {"memory": "48Mi"}});
        Some(match self.event {
            Event::Edit => patch("", "edit", json!({self.list_of(edited): [{"name": edited, "image": OTHER_IMAGE}]})),
            Event::Resize | Event::ResizeWithRestart => {
                patch("/resize", "resize", json!({self.list_of(resized): [{"name": resized, "resources": resources}]}))
            }
            Event::Deadline => patch("", "deadline", json!({"activeDeadlineSeconds": 1})),
            Event::LostSandbox => Step::Host(HostStep::KillSandbox),
            Event::Deletion => return None,
        })
    }

    /// Every life ends with a deletion.
    fn steps(&self) -> Vec<Step> {
        let mut steps = vec![Request::new("POST", PODS, self.pod()).about("create").into()];
        if self.role == Role::Ephemeral {
            steps.push(patch("/ephemeralcontainers", "debug", json!({"ephemeralContainers": [self.container("x")]})));
        }
        if self.order == Order::EventFirst {
            steps.extend(self.event_step());
        }
        if self.role == Role::Init && matches!(self.exit, Exit::Succeeds | Exit::MainSucceeds | Exit::MainFails) {
            steps.push(write("x", "exit", "0"));
        }
        if matches!(self.probe, Probe::Unready | Probe::Dead) {
            steps.push(write(self.probed(), "sick", ""));
        }
        let main = if self.role == Role::Only { "x" } else { "main" };
        steps.extend(match self.exit {
            Exit::Succeeds if self.role != Role::Init => Some(write("x", "exit", "0")),
            Exit::Fails => Some(write("x", "exit", "3")),
            Exit::MainSucceeds => Some(write(main, "exit", "0")),
            Exit::MainFails => Some(write(main, "exit", "3")),
            _ => None,
        });
        if self.order == Order::EventLast {
            steps.extend(self.event_step());
        }
        steps.push(Request { goals: self.pairs(), ..Request::new("DELETE", POD, Value::Null).about("delete") }.into());
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_array_covers_every_pair() {
        let sizes = [3, 5, 7, 6, 6, 6, 2];
        let n_pairs: usize = (0..sizes.len()).map(|i| sizes[i] * sizes[i + 1..].iter().sum::<usize>()).sum();
        assert_eq!(goals().len(), n_pairs);
        assert_eq!(BTreeSet::from_iter((9 * ROWS..10 * ROWS).flat_map(|seed| Life::new(seed).pairs())), goals());
    }
}
