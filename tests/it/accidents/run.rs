//! Runs the table of accidents on real processes: on one, two and all members of each role.

use super::table::{self, Accident, Outcome};
use super::{isolate, shell, try_shell};
use crate::cluster::{Cluster, IMAGE, mark, processes};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use testkit::eventually;

/// No case of the sample starts later, so that it ends within five minutes.
const SAMPLE_FOR: Duration = Duration::from_secs(200);
const FAKETIME: &str = r#"FAKETIME_TIMESTAMP_FILE=$PWD/clock FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 \
    NO_FAKE_STAT=1 LD_PRELOAD="$PWD/monotonic.so $(echo /usr/lib/*/faketime/libfaketimeMT.so.1)""#;
/// While jemalloc starts, it reads a monotonic clock and creates a condition variable. libfaketime intercepts both and
/// allocates, so the two would wait for each other. This library keeps those calls from libfaketime.
const MONOTONIC: &str = "cc -shared -fPIC -D_GNU_SOURCE -o monotonic.so -x c - <<'END'
#include <dlfcn.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
    static int (*next)(clockid_t, struct timespec *);
    if (id != CLOCK_REALTIME) return syscall(SYS_clock_gettime, id, time);
    if (!next) next = dlsym(RTLD_NEXT, \"clock_gettime\");
    return next(id, time);
}
int pthread_cond_init(pthread_cond_t *condition, const pthread_condattr_t *attributes) {
    *condition = (pthread_cond_t)PTHREAD_COND_INITIALIZER;
    return 0;
}
END";

struct Case {
    accident: Accident,
    role: &'static str,
    n_members: usize,
}

impl Case {
    fn all() -> Vec<Case> {
        let sizes = [("master", 1), ("master", 2), ("master", 3), ("worker", 1), ("worker", 2)];
        let of =
            |accident: Accident| sizes.map(|(role, n_members)| Case { accident: accident.clone(), role, n_members });
        table::all().into_iter().flat_map(of).filter(|case| case.outcome() != Outcome::None).collect()
    }

    fn name(&self) -> String {
        let subject = if self.accident.is_of_data { "data" } else { "host" };
        format!("{}-{} {subject}: {}", self.role, self.n_members, self.accident.name)
    }

    fn outcome(&self) -> Outcome {
        if self.role == "master" { self.accident.of_master } else { self.accident.of_worker }
    }
}

struct Run<'a> {
    case: &'a Case,
    cluster: Cluster,
    members: Vec<String>,
    n_workers: usize,
}

impl Run<'_> {
    /// Each worker runs one pod, and has a volume. A CronJob stands for what is scheduled.
    fn start(case: &Case) -> Run<'_> {
        let (masters, n_workers, runtime) =
            if case.role == "master" { ("3", 1, "process") } else { ("1", 2, case.accident.runtime) };
        let cluster =
            Cluster::up_with(&["--masters", masters, "--workers", &n_workers.to_string(), "--runtime", runtime]);
        let container = json!({"name": "c", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", mark()]});
        let pod = json!({"containers": [container], "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false});
        let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod}});
        let job = json!({"suspend": true, "template": {"spec": {"restartPolicy": "Never", "containers": [container]}}});
        let cron = json!({"schedule": "@every 3s", "concurrencyPolicy": "Replace", "jobTemplate": {"spec": job}});
        for (version, kind, spec) in [("apps/v1", "DaemonSet", spec), ("batch/v1", "CronJob", cron)] {
            let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "steady"}, "spec": spec});
            assert!(cluster.apply(&object.to_string()));
        }
        cluster.wait_for_processes(n_workers, "the start");
        let members = (1..=case.n_members).map(|i| format!("{}-{i}", case.role)).collect();
        Run { case, cluster, members, n_workers }
    }

    fn each(&self, script: &str) {
        self.members.iter().for_each(|member| drop(shell(&self.cluster, member, script)));
    }

    /// All members are down at once while `script` runs.
    fn restart(&self, script: &str) {
        self.each("dev kill $NAME || true");
        self.each(script);
        let environment = if self.case.accident.has_clock { FAKETIME } else { "" };
        // `dev start` waits for a member that cannot join.
        self.each(&format!(
            "rm -f pid; timeout 3 env {environment} \"$BALSA\" dev start $NAME --dir $C || true; within 20 test -e pid"
        ));
    }

    fn runs(&self, member: &str) -> bool {
        let script = "[ \"$(ps -o stat= -p $(cut -d ' ' -f 1 pid) | grep -v Z)\" ]";
        try_shell(&self.cluster, member, script).is_ok()
    }

    /// What a member has logged since its last start.
    fn log(&self, member: &str) -> String {
        shell(&self.cluster, member, "tail -c +$(($(cat log-start) + 1)) log")
    }

    fn has_exited_with(&self, member: &str, text: &str) -> bool {
        !self.runs(member) && self.log(member).rsplit("ERROR").next().is_some_and(|last| last.contains(text))
    }

    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_slice(&self.cluster.run(&[arguments, &["-o", "json"]].concat()).stdout).unwrap_or_default()
    }

    fn is_healthy(&self, member: &str) -> bool {
        let script = r#"if [ $ROLE = master ]; then
                "$BALSA" status -o json | jq -e --arg name $NAME '[.members[] | select(.name == $name) | .voter and .caughtUp] == [true]'
            else kubectl --request-timeout 3s get node $NAME -o json | jq -e --arg boot "$(cat data/boot-id)" '
                .metadata.annotations["balsa.dev/boot-id"] == $boot and .status.conditions[-1].status == "True"'; fi"#;
        self.runs(member) && try_shell(&self.cluster, member, script).is_ok()
    }

    /// Waits for `done`. A pod that runs twice meanwhile fails the test at once.
    fn without_copies(&self, what: &str, done: impl Fn() -> bool) {
        let n_excess = eventually(what, || {
            if done() {
                return Some(0);
            }
            let n_copies = processes(&["sleep", &mark()]).len();
            (n_copies > self.n_workers).then(|| n_copies - self.n_workers)
        });
        assert_eq!(n_excess, 0, "more pods run than the {} workers should have", self.n_workers);
    }

    fn write(&self, name: &str) {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        self.without_copies("a write", || self.cluster.apply(&object.to_string()));
    }

    fn has_outcome(&self, member: &str) -> bool {
        match self.case.outcome() {
            Outcome::None | Outcome::Recovers => self.is_healthy(member),
            Outcome::Exits(text) => self.has_exited_with(member, text),
            // The master that is left has no quorum, and cannot be caught up.
            Outcome::RecoversOrExits(text) if self.members.iter().any(|other| self.has_exited_with(other, text)) => {
                true
            }
            Outcome::RecoversOrExits(_) => self.is_healthy(member),
            Outcome::Shows(script) => self.runs(member) && try_shell(&self.cluster, member, script).is_ok(),
            Outcome::NeedsQuorum(text) if self.case.n_members > 1 => self.log(member).contains(text),
            Outcome::NeedsQuorum(_) => self.log(member).contains("joined the cluster") && self.is_healthy(member),
        }
    }

    /// Does what a service manager does, and what the logs ask for, until every member is healthy.
    fn mend(&self) {
        let all = shell(&self.cluster, "master-1", "ls ..");
        let mend = |member: &str| {
            if self.has_exited_with(member, "To abandon them, run `balsa rejoin") {
                drop(try_shell(&self.cluster, member, "at $NAME \"$BALSA\" rejoin --config config.yaml"));
            }
            if !self.runs(member) {
                self.cluster.run(&["dev", "start", member]);
            }
        };
        self.without_copies("every member to be healthy", || {
            all.lines().for_each(mend);
            all.lines().all(|member| self.is_healthy(member))
        });
    }

    /// Whether the members have moved past the data that was set aside. Putting it back would be another accident.
    fn is_undo_obsolete(&self) -> bool {
        match self.case.outcome() {
            // The master has joined under a new ID.
            Outcome::NeedsQuorum(_) => self.case.n_members == 1,
            // Reverted masters have caught up from one that has every write.
            Outcome::RecoversOrExits("balsa rejoin") => {
                self.members.iter().all(|member| self.is_healthy(member))
                    && self.cluster.run(&["get", "configmap", "acknowledged"]).status.success()
            }
            _ => false,
        }
    }

    fn play(&self) {
        let accident = &self.case.accident;
        let common = format!(
            "echo +0 >clock; [ $ROLE = master ] || {{ mkdir -p archives data/persistent/kept; touch data/persistent/kept/rows
            \"$BALSA\" dev image {IMAGE} /bin/busybox --out archives/image.tar
            jq --arg path $PWD/archives '.imageArchives = $path' config.yaml >edited; mv edited config.yaml; }}"
        );
        if accident.has_clock {
            self.each(MONOTONIC);
        }
        self.restart(&format!("{common}\n{}", accident.prepare));
        self.mend();
        self.without_copies("the pods", || processes(&["sleep", &mark()]).len() == self.n_workers);
        self.write("acknowledged");

        let change = |script: &str| if accident.is_live { self.each(script) } else { self.restart(script) };
        change(&accident.inflict);
        // What `balsa status` reports can be two seconds old.
        std::thread::sleep(Duration::from_secs(3));
        for member in &self.members {
            self.without_copies(&format!("{member}: {:?}", self.case.outcome()), || self.has_outcome(member));
        }

        if !self.is_undo_obsolete() {
            change(&accident.undo);
        }
        self.mend();
        self.write("later");
        self.cluster.ok(&["get", "configmap", "acknowledged"]);
        self.each("[ $ROLE = master ] || test -e data/persistent/kept/rows");
        self.without_copies("one copy of each pod", || processes(&["sleep", &mark()]).len() == self.n_workers);
        let last_run = || self.json(&["get", "cronjob", "steady"]).to_string();
        let earlier = last_run();
        self.without_copies("the CronJob", || {
            let script =
                "kubectl get cronjob steady -o json | jq -e '(.status.lastScheduleTime | fromdate) - now | fabs < 10'";
            last_run() != earlier && try_shell(&self.cluster, "master-1", script).is_ok()
        });
    }
}

impl Drop for Run<'_> {
    /// `dev down` leaves the mounts of others.
    fn drop(&mut self) {
        for member in &self.members {
            let script = "dev kill $NAME || true; while mountpoint -q data; do umount --lazy data; done";
            drop(try_shell(&self.cluster, member, script));
        }
    }
}

/// A fixed sample. A soak runs every case, and so does `BALSA_ACCIDENTS` for those whose names contain one of its
/// comma-separated texts. `BALSA_SEED` selects another sample.
#[test]
fn members_recover_or_name_the_remedy() {
    if !isolate("members_recover_or_name_the_remedy") {
        return;
    }
    let (mut cases, filter) = (Case::all(), std::env::var("BALSA_ACCIDENTS").ok());
    let is_sample = filter.is_none() && !testkit::is_soak();
    cases.retain(|case| filter.as_ref().is_none_or(|texts| texts.split(',').any(|text| case.name().contains(text))));
    assert!(!cases.is_empty(), "BALSA_ACCIDENTS selects no case");
    if is_sample {
        let mut rng = stdx::Rng::new(testkit::seed());
        cases.sort_by_cached_key(|_| rng.next_u64());
    }
    let (started, mut failed) = (Instant::now(), Vec::new());
    for case in &cases {
        if is_sample && started.elapsed() >= SAMPLE_FOR {
            break;
        }
        let began = Instant::now();
        let is_passed = std::panic::catch_unwind(|| Run::start(case).play()).is_ok();
        println!("{} {} ({} s)", if is_passed { "ok" } else { "FAILED" }, case.name(), began.elapsed().as_secs());
        failed.extend((!is_passed).then(|| case.name()));
    }
    assert_eq!(failed, Vec::<String>::new());
}
