//! Each accident as shell commands, and what a master and a worker must do about it.

/// What a member must do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    /// The accident does not apply to this role.
    None,
    Recovers,
    /// It exits, and its last words contain this.
    Exits(&'static str),
    /// Either of those.
    RecoversOrExits(&'static str),
    /// It runs, and this command comes to succeed.
    Shows(&'static str),
    /// It recovers while the others have a quorum. Otherwise, it waits and logs this.
    NeedsQuorum(&'static str),
}

#[derive(Clone, Debug)]
pub(super) struct Accident {
    pub(super) name: String,
    pub(super) of_master: Outcome,
    pub(super) of_worker: Outcome,
    /// Runs while the member is stopped, before a start and a write.
    pub(super) prepare: String,
    pub(super) inflict: String,
    pub(super) undo: String,
    /// The member keeps running during `inflict` and `undo`.
    pub(super) is_live: bool,
    pub(super) is_of_data: bool,
    /// The member's clock follows the file `clock`.
    pub(super) has_clock: bool,
    pub(super) runtime: &'static str,
}

fn accident(name: &str, (of_master, of_worker): (Outcome, Outcome), [prepare, inflict, undo]: [&str; 3]) -> Accident {
    Accident {
        name: name.into(),
        of_master,
        of_worker,
        prepare: prepare.into(),
        inflict: inflict.into(),
        undo: undo.into(),
        is_live: false,
        is_of_data: false,
        has_clock: false,
        runtime: "containerd",
    }
}

fn both(outcome: Outcome) -> (Outcome, Outcome) {
    (outcome, outcome)
}

const NOT_READY_FOR_DISK: &str = r#"kubectl get node $NAME -o json |
    jq -e '.status.conditions[-1] | .status == "False" and (.message | contains("Read-only file system"))'"#;
const NOT_READY_FOR_ADDRESS: &str = r#"kubectl get node $NAME -o json |
    jq -e '.status.conditions[-1] | .status == "False" and (.message | contains("does not have the address"))'"#;
const READY_WITH_PRESSURE: &str = r#"kubectl get node $NAME -o json | jq -e --arg boot "$(cat data/boot-id)" '
    .metadata.annotations["balsa.dev/boot-id"] == $boot and
    ([.status.conditions[] | select(.status == "True") | .type] | contains(["DiskPressure", "Ready"]))'"#;
const HAS_CLOCK_SKEW: &str = "kubectl get node $NAME -o json | jq -e '.status.conditions[0].type == \"ClockSkew\"'";
const READ_ONLY: &str = "mount --bind data data; mount -o remount,bind,ro data";
const READDRESS: &str = r#"old=$(setting $NAME .address); at $NAME ip address del $old/24 dev eth0
    at $NAME ip address add ${old%.*}.$((${old##*.} + 100))/24 dev eth0"#;

fn of_data() -> Vec<Accident> {
    use Outcome::*;
    let (aside, back) = ("mv data aside; mkdir data", "rm -r data; mv aside data");
    let mut all = vec![
        accident("not mounted", both(Exits("which is not mounted")), [
            "mv data disk; mkdir data; mount --bind disk data",
            "umount --lazy data",
            "[ -z \"$(ls data)\" ]; mount --bind disk data",
        ]),
        accident("emptied", (NeedsQuorum("restore a backup"), Recovers), ["", aside, back]),
        accident("an older copy", (Exits("is an older copy"), Shows("grep 'is an older copy' log")), [
            "cp -a data older",
            "mv data aside; mv older data",
            back,
        ]),
        accident("the machine's snapshot", (RecoversOrExits("balsa rejoin"), Recovers), [
            "cp -a data older; cp config.yaml.last-start older-record",
            "mv data aside; mv older data; mv config.yaml.last-start aside-record; mv older-record config.yaml.last-start",
            "rm -r data; mv aside data; mv aside-record config.yaml.last-start",
        ]),
        accident("a copy from after the last start", (RecoversOrExits("balsa rejoin"), None), [
            "cp -a data older",
            "cp data/last-start.json older/; cp config.yaml.last-start aside-record; mv data aside; mv older data",
            // A master that has caught up has counted its start.
                "tail -n 3 log | grep -q 'Put the newer data back' || mv aside-record config.yaml.last-start
                 rm -r data; mv aside data",
        ]),
        accident("moved behind a link", (Recovers, Exits("was moved or copied")), [
            "",
            "mv data moved; ln -s moved data",
            "rm data; mv moved data",
        ]),
        accident("full", (Exits("is full"), Shows(READY_WITH_PRESSURE)), [
            "mv data plain; mkdir data; truncate -s 600M own.img; mkfs.ext4 -qF -m 0 own.img; mount -o loop own.img data
             cp -a plain/. data",
            "sync -f data; fallocate -l 1G data/filler || true; cat /dev/zero >>data/filler || true",
            "rm data/filler",
        ]),
        accident("read-only", (Exits("is read-only"), Shows(NOT_READY_FOR_DISK)), ["", READ_ONLY, "umount --lazy data"]),
        accident("of another cluster", both(Exits("belongs to cluster other")), [
            "",
            "cp data/identity.json saved; jq 'del(.crc32c) | .cluster_id = \"other\"' saved >data/identity.json",
            "mv saved data/identity.json",
        ]),
        accident("of another epoch", (None, Shows("grep 'superseded by epoch' log")), [
            "",
            "cp data/epoch saved; echo 99999999999999 >data/epoch",
            "mv saved data/epoch",
        ]),
        accident("holding other data", both(Exits("holds other data")), [
            "",
            "mv data aside; mkdir -p data/volumes/database; touch data/volumes/database/rows",
            "[ \"$(find data | wc -l)\" = 4 ]; rm -r data; mv aside data",
        ]),
    ];
    let database = "containerd/data/io.containerd.metadata.v1.bolt/meta.db";
    for (file, outcomes) in [
        ("identity.json", (Exits("identity.json"), RecoversOrExits("identity.json"))),
        ("ca.crt", both(RecoversOrExits("ca.crt"))),
        ("$ROLE.key", both(Recovers)),
        ("encryption.key", both(Exits("Restore"))),
        ("raft/CURRENT", (Exits("balsa rejoin"), None)),
        (database, (None, Recovers)),
    ] {
        for (how, damage) in [("missing", "rm $file"), ("zeroed", "head -c $(stat -c %s saved) /dev/zero >$file")] {
            let inflict = format!("file=data/{file}; cp -a $file saved; {damage}");
            let undo = if file == database { String::new() } else { format!("cp -a saved data/{file}") };
            // As after a power cut, containerd has ended too.
            let power_cut =
                "[ $ROLE = master ] || kill -9 $(cut -d ' ' -f 1 $(setting $NAME .kubeletDir)/../containerd.pid)";
            let name = format!("{} {how}", file.rsplit('/').next().unwrap());
            all.push(accident(&name, outcomes, ["", &format!("{power_cut}; {inflict}"), &undo]));
        }
    }
    all.into_iter().map(|accident| Accident { is_of_data: true, ..accident }).collect()
}

/// They happen to running members.
fn live() -> Vec<Accident> {
    use Outcome::*;
    // Another machine has neither the original's processes nor its path. It runs on the host of the other role.
    let clone = r#"cp -a data clone; rm -rf clone/last-start.json clone/process
        [ $ROLE = master ] && host=worker-1 || host=master-1
        run() { jq ".dataDir = \"$PWD/clone\" | $2" config.yaml >clone.yaml
            fails "$1" at $host timeout 30 "$BALSA" $ROLE --config clone.yaml; }
        moved=".address = \"$(setting $host .address)\""
        if [ $ROLE = master ]; then run 'does not have the address' .; run 'is a clone of it' "$moved"
        else run 'has stopped its pods' "$moved"; run 'stays stopped' "$moved"; kubectl get events | grep DuplicateWorker; fi"#;
    let again = r#"server=$(setting master-1 .vip.address); token=$("$BALSA" token create --role $ROLE 2>/dev/null)
        here() { at $NAME "$BALSA" "$@" --name $NAME --config-dir $PWD/etc; }
        fails 'already contains' here join $server --token $token --data-dir $PWD/data
        fails 'already contains' here init --data-dir $PWD/data
        fails 'already responds' here init --data-dir $PWD/second --vip $server
        [ $ROLE = master ] && wrong=worker-1 || wrong=master-1
        fails 'is already named' at $wrong "$BALSA" join $server --token $token --name $NAME --config-dir $PWD/etc --data-dir $PWD/second"#;
    let is_ahead = Shows("\"$BALSA\" status | grep \"the clock of $NAME is .* ahead\"");
    let clock = |name, outcomes, time: &str| Accident {
        has_clock: true,
        ..accident(name, outcomes, ["", &format!("echo '{time}' >clock"), "echo +0 >clock"])
    };
    let restored =
        Shows("grep 'flushed or replaced' log && at $NAME nft list chain ip balsa dispatch | grep @services");
    let save = "{ echo flush ruleset; at $NAME nft list ruleset; } >saved.nft
        kubectl expose $(kubectl get pods -l a=b -o name | head -n 1) --name later-$NAME --port 80; sleep 2
        at $NAME nft -f saved.nft";
    let all = [
        accident(
            "emptied while it runs",
            (None, Shows("grep 'was emptied' log")),
            ["", "find data -mindepth 1 -maxdepth 1 ! -name persistent -exec rm -rf {} + || true", "dev kill $NAME"],
        ),
        accident("turns read-only", (None, Shows(NOT_READY_FOR_DISK)), ["", READ_ONLY, "umount --lazy data"]),
        Accident { runtime: "process", ..accident("cloned", both(Recovers), ["", clone, ""]) },
        accident(
            "loses its address",
            (Exits("does not have the address"), Shows(NOT_READY_FOR_ADDRESS)),
            ["", READDRESS, "dev heal $NAME"],
        ),
        accident("init or join again", both(Recovers), ["", again, ""]),
        clock("a month ahead", (is_ahead, Shows(HAS_CLOCK_SKEW)), "+30d"),
        clock("at 1970", (Exits("before the year 2020"), Shows(HAS_CLOCK_SKEW)), "@1970-01-02 00:00:00"),
        accident(
            "rules flushed",
            (Shows("at $NAME nft list table ip balsa_vip"), restored),
            ["", "at $NAME nft flush ruleset", ""],
        ),
        accident("table flushed", (None, restored), ["", "at $NAME nft flush table ip balsa", ""]),
        accident("rules replaced", (Recovers, restored), ["", save, ""]),
        accident(
            "rules replaced before an update",
            (None, restored),
            ["", &format!("{save}; kubectl delete service later-$NAME"), ""],
        ),
    ];
    all.map(|accident| Accident { is_live: true, ..accident }).into()
}

pub(super) fn all() -> Vec<Accident> {
    let outcomes = (Outcome::Exits("does not have the address"), Outcome::Shows(NOT_READY_FOR_ADDRESS));
    [of_data(), live(), vec![accident("boots with another address", outcomes, ["", READDRESS, "dev heal $NAME"])]]
        .concat()
}
