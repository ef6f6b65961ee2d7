//! `sized` volumes on disks with project quotas.

use super::checks::{CRUN_CLASS, IDLE, create};
use super::{Lab, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub(super) const STORE: &str = "/var/lib/balsa-worker/persistent";
/// Appends a byte to each of nine files in turn.
const WRITER: &str = "trap exit TERM; cd /v; while :; do for i in 1 2 3 4 5 6 7 8 9; do echo >> $i; done; done";

pub(super) fn on_xfs(lab: &Lab) -> Result<String> {
    check(lab, "mkfs.xfs -q", "No space left")
}

pub(super) fn on_ext4(lab: &Lab) -> Result<String> {
    check(lab, "mkfs.ext4 -q -O quota,project -E lazy_itable_init,lazy_journal_init -N 20000", "quota exceeded")
}

pub(super) fn claim(lab: &Lab, name: &str, size: &str, source: Value) -> Result<()> {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "storageClassName": "sized", "dataSource": source,
        "resources": {"requests": {"storage": size}},
    });
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec});
    lab.dev.apply(&claim.to_string()).map(drop)
}

pub(super) fn pod(lab: &Lab, name: &str, claim: &str, script: &str) -> Result<()> {
    let volumes = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]});
    create(lab, name, script, json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}), volumes)
}

pub(super) fn exec(lab: &Lab, pod: &str, script: &str) -> Result<String> {
    lab.dev.run(&["exec", pod, "--", "sh", "-c", script])
}

/// Writes 100 MiB, of which the volume must accept nearly `mib` and no more.
pub(super) fn fill(lab: &Lab, pod: &str, mib: u64, error: &str) -> Result<()> {
    let printed = exec(lab, pod, "dd if=/dev/zero of=/v/fill bs=1M count=100 2>&1; du -sk /v; rm /v/fill")?;
    let used: u64 = printed.lines().last().and_then(|line| line.split('\t').next()).context("du prints")?.parse()?;
    let is_full = ((mib - 4) << 10..=mib << 10).contains(&used);
    ensure!(is_full && printed.contains(error), "filling a volume of {mib} MiB printed {printed}");
    Ok(())
}

pub(super) fn mount_store(lab: &Lab, options: &str) -> Result<()> {
    wait("the store to be unused", || {
        lab.machine
            .run(&format!("! grep _quota/ /proc/self/mountinfo && (! mountpoint {STORE} || umount {STORE})"))
            .map(Some)
    })?;
    lab.machine.run(&format!("mkdir -p {STORE} && mount -o {options} /root/store {STORE}")).map(drop)
}

/// Checks that the deleted volumes have left no file and no quota.
pub(super) fn remove_store(lab: &Lab) -> Result<()> {
    wait("the volumes to be deleted", || lab.machine.run(&format!("! ls {STORE} | grep -v lost+found")).map(Some))?;
    let projects = lab.machine.run(&format!("xfs_quota -f -x -c 'report -p -b -N -n' {STORE}"))?;
    let has_limit = |line: &str| line.split_whitespace().nth(3) != Some("0");
    ensure!(!projects.is_empty() && !projects.lines().any(has_limit), "the quotas that remain are {projects}");
    lab.machine.run(&format!("umount {STORE} && rm /root/store")).map(drop)
}

fn a_pod_cannot_leave_its_project(lab: &Lab) -> Result<()> {
    lab.dev.apply(CRUN_CLASS)?;
    // The node can, so a failure in the pod is not the file system's.
    lab.machine.run(&format!("cd {STORE} && touch probe && chattr -p 7 probe && rm probe"))?;
    for (name, profile, class) in [
        ("unconfined", "Unconfined", None),
        ("default", "RuntimeDefault", None),
        ("crun", "RuntimeDefault", Some("fast")),
    ] {
        let spec = json!({
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "first"}}],
            "securityContext": {"seccompProfile": {"type": profile}}, "runtimeClassName": class,
        });
        create(lab, name, IDLE, json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}), spec)?;
        lab.ready(name)?;
        let attributes = || exec(lab, name, "/bin/lsattr -p /v");
        exec(lab, name, "mkdir -p /v/d && touch /v/f")?;
        let before = attributes()?;
        for change in ["-p 0 /v/f", "-p 0 /v/d", "-P /v/d"] {
            let printed = exec(lab, name, &format!("! /bin/chattr {change} 2>&1"))?;
            let is_denied = printed.contains("not permitted") || printed.contains("not implemented");
            ensure!(is_denied, "`chattr {change}` in the pod {name} printed {printed}");
        }
        ensure!(before.lines().count() == 2 && attributes()? == before, "the attributes were {before}");
        exec(lab, name, "rm -r /v/d /v/f")?;
        lab.delete_pods(&[name])?;
    }
    Ok(())
}

fn clones_are_of_one_moment(lab: &Lab, error: &str) -> Result<()> {
    pod(lab, "writer", "first", WRITER)?;
    wait("the writer", || exec(lab, "first", "test -s /v/9").map(Some))?;
    claim(lab, "clone", "80Mi", json!({"kind": "PersistentVolumeClaim", "name": "first"}))?;
    pod(lab, "clone", "clone", IDLE)?;
    lab.ready("clone")?;
    let sizes = |pod: &str| -> Result<Vec<u64>> {
        exec(lab, pod, "stat -c %s /v/[1-9]")?.lines().map(|line| Ok(line.parse()?)).collect()
    };
    let copied = sizes("clone")?;
    let is_consistent = copied.len() == 9 && copied.is_sorted_by(|a, b| a >= b) && copied[0] <= copied[8] + 1;
    ensure!(is_consistent, "the files of the clone have the sizes {copied:?}");
    wait("the writer to continue", || Ok((sizes("first")?.first() > copied.first()).then_some(())))?;
    lab.delete_pods(&["writer"])?;
    fill(lab, "clone", 80, error)
}

/// The volume is copied as by an administrator who moves it to another disk, which loses its project.
fn a_volume_is_never_mounted_without_its_limit(lab: &Lab, error: &str) -> Result<()> {
    let volume = lab.dev.json(&["get", "pvc", "first"])?;
    let path = format!("{STORE}/{}_quota", volume["spec"]["volumeName"].as_str().context("the claim is bound")?);
    mount_store(lab, "loop")?;
    lab.machine.run(&format!("cp -a {path} {STORE}/moved && rm -r {path} && mv {STORE}/moved {path}"))?;
    pod(lab, "first", "first", IDLE)?;
    let is_rejected = || anyhow::Ok(lab.dev.run(&["get", "events"])?.contains(&format!("{path} needs project quotas")));
    wait("the mount to be rejected", || Ok(is_rejected()?.then_some(())))?;
    ensure!(lab.dev.json(&["get", "pod", "first"])?["status"]["phase"] == "Pending", "a pod started without a limit");
    mount_store(lab, "loop,prjquota")?;
    lab.ready("first")?;
    exec(lab, "first", "test -s /v/9")?;
    fill(lab, "first", 64, error)
}

fn check(lab: &Lab, mkfs: &str, error: &str) -> Result<String> {
    lab.machine.run(&format!("truncate -s 3G /root/store && {mkfs} /root/store"))?;
    mount_store(lab, "loop,prjquota")?;
    claim(lab, "first", "32Mi", Value::Null)?;
    pod(lab, "first", "first", IDLE)?;
    lab.ready("first")?;
    lab.machine.run(&format!("ls -d {STORE}/pvc-*_quota"))?;
    fill(lab, "first", 32, error)?;
    a_pod_cannot_leave_its_project(lab)?;

    claim(lab, "first", "64Mi", Value::Null)?;
    lab.until("pvc", "first", |claim| claim["status"]["capacity"]["storage"] == "64Mi")?;
    fill(lab, "first", 64, error)?;
    clones_are_of_one_moment(lab, error)?;
    lab.delete_pods(&["first", "clone"])?;
    a_volume_is_never_mounted_without_its_limit(lab, error)?;

    lab.delete_pods(&["first"])?;
    lab.dev.run(&["delete", "pvc", "first", "clone"])?;
    remove_store(lab)?;
    Ok("the limit held, also against chattr, after an expansion and a move; a clone was consistent; deletion left no quota".into())
}
