//! `balsa init` and `balsa doctor` on hosts that cannot run pods.

use crate::cluster::binary;
use std::process::Command;
use testkit::assert_contains;

/// Sets a host up, breaks it with `fault`, and runs `doctor` and a second `init`. Returns what both have printed.
fn with_fault(fault: &str) -> String {
    let script = format!(
        r#"ip link set lo up; mkdir bin data lower upper work; PATH=$PWD/bin:$PATH
        init() {{ "$0" init --worker --name one --address 127.0.0.1 --config-dir $1 --data-dir data/$1; }}
        init first >/dev/null
        {fault}
        if "$0" doctor --config first/worker.yaml >report; then exit 3; fi
        grep '^error' report
        if init second 2>&1; then exit 4; fi
        [ ! -e data/second ] && [ -z "$(find second -type f; find data -name 'balsa-trial-*')" ]"#
    );
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-ec", &script]).arg(binary()).current_dir(&dir);
    testkit::output(&mut command, "").unwrap()
}

#[test]
fn init_and_doctor_try_what_a_worker_will_do() {
    const NAME: &str = "init_and_doctor_try_what_a_worker_will_do";
    if !testkit::wanted(NAME) {
        return;
    }
    if testkit::output(Command::new("unshare").args(["--mount", "--net", "nft", "list", "tables"]), "").is_err() {
        return testkit::skip(NAME, "needs root and nft");
    }
    for (fault, expected) in [
        (r"printf '#!/bin/sh\necho too old >&2; exit 1\n' >bin/nft; chmod +x bin/nft", "rules are rejected"),
        ("mount -t overlay data -o lowerdir=lower,upperdir=upper,workdir=work data", "cannot hold the file systems"),
        ("mount -t tmpfs none /sys/fs/cgroup", "memory cannot be limited"),
    ] {
        let printed = with_fault(fault);
        assert_eq!(printed.matches(expected).count(), 2, "{printed}");
        assert_contains(&printed, "this host cannot run pods");
    }
}
