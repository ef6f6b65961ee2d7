//! Pushes to real masters that are loaded, killed, removed and restored.

use super::run;
use crate::cluster::wanted;
use crate::group::{Group, Written, write};
use serde_json::{Value, json};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use testkit::{assert_contains, eventually};

const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

/// An image of one random layer. Its file in the group's directory and its tag have the same name.
struct Image {
    name: &'static str,
    digest: String,
    size: u64,
}

fn shell(group: &Group, script: &str) -> Result<String, String> {
    run(Command::new("bash").args(["-eo", "pipefail", "-c", script]).current_dir(&group.dir))
}

fn curl(group: &Group, master: &str, path: &str, rest: &str) -> Result<String, String> {
    let login = "--cacert balsa-ca.crt --cert balsa-client.cert --key balsa-client.key";
    shell(
        group,
        &format!(
            "curl -sS --fail-with-body -m 300 {login} 'https://{}/v2/default/app/{path}' {rest}",
            group.api(master)
        ),
    )
}

fn start(masters: &[&str]) -> Group {
    let group = Group::of(masters);
    group.ok(&["image", "login", "--cert-dir", group.dir.path().to_str().unwrap()]);
    eventually("the namespace", || group.run(&["get", "namespace", "default"]).status.success());
    group
}

impl Image {
    fn new(group: &Group, name: &'static str, size: u64) -> Image {
        let sum = shell(group, &format!("head -c {size} /dev/urandom | tee {name} | sha256sum; sync {name}")).unwrap();
        Image { name, digest: format!("sha256:{sum:.64}"), size }
    }

    fn upload(&self, group: &Group, master: &str, flags: &str) -> Result<String, String> {
        curl(
            group,
            master,
            &format!("blobs/uploads/?digest={}", self.digest),
            &format!("{flags} -X POST -T - <{}", self.name),
        )
    }

    fn tag(&self, group: &Group, master: &str) -> Result<String, String> {
        let manifest = json!({"schemaVersion": 2, "mediaType": oci::manifest::IMAGE, "config": {"digest": self.digest, "size": self.size}});
        curl(group, master, &format!("manifests/{}", self.name), &format!("-X PUT -d '{manifest}'"))
    }

    fn push(&self, group: &Group, master: &str) -> Result<String, String> {
        self.upload(group, master, "").and_then(|_| self.tag(group, master))
    }

    fn pull(&self, group: &Group, master: &str) -> Result<String, String> {
        curl(group, master, &format!("manifests/{}", self.name), "")?;
        curl(group, master, &format!("blobs/{}", self.digest), &format!("| cmp - {}", self.name))
    }
}

fn memory_kb(group: &Group, master: &str, field: &str) -> u64 {
    shell(group, &format!("awk '/^{field}:/ {{print $2}}' /proc/{}/status", group.pid(master)))
        .unwrap()
        .trim()
        .parse()
        .unwrap()
}

fn copies(group: &Group) -> Vec<Value> {
    group.json(&["image", "list"])["images"].as_array().unwrap().iter().map(|image| image["copies"].clone()).collect()
}

#[test]
fn a_large_push_disturbs_no_master_and_survives_its_receiver() {
    if !wanted("a_large_push_disturbs_no_master_and_survives_its_receiver") {
        return;
    }
    let group = &start(&MASTERS);
    let (large, written, stop) =
        (Image::new(group, "large", 1 << 30), Mutex::<Written>::default(), AtomicBool::new(false));
    let (leader, term) = (group.leader(), group.json(&["status"])["term"].take());
    let before = MASTERS.map(|master| memory_kb(group, master, "VmRSS"));
    let pushed = std::thread::scope(|scope| {
        scope.spawn(|| write(&group.kubeconfig(), "load", &written, &stop));
        let pushed = large.push(group, &leader);
        stop.store(true, Ordering::Relaxed);
        pushed
    });
    pushed.unwrap();
    let growth = Vec::from_iter(
        MASTERS.iter().zip(before).map(|(master, kb)| (memory_kb(group, master, "VmHWM") - kb) * 1_024 / 1_000_000),
    );
    let Written { names, longest } = written.into_inner().unwrap();
    println!("the masters grew by {growth:?} MB; {} writes, the slowest {longest:?}", names.len());
    assert!(growth.iter().all(|megabytes| *megabytes <= 100));
    assert_eq!(group.json(&["status"])["term"], term);
    group.kill(&leader);
    MASTERS.iter().filter(|master| **master != leader).for_each(|master| _ = large.pull(group, master).unwrap());
}

#[test]
fn no_tag_lacks_its_layers_after_kills_removals_and_restores_exclusive() {
    if !wanted("no_tag_lacks_its_layers_after_kills_removals_and_restores_exclusive") {
        return;
    }
    let group = &start(&["m1"]);
    let [first, second] = ["first", "second"].map(|name| Image::new(group, name, 8 << 20));
    first.push(group, "m1").unwrap();
    the_last_copy_is_not_removed(group);

    let has_partial = || shell(group, "ls m1/image-layers").unwrap().contains("partial");
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| second.upload(group, "m1", "--limit-rate 200k"));
        eventually("the upload", has_partial);
        group.kill("m1");
        slow.join().unwrap().unwrap_err();
    });
    let tagged = eventually("the tag to be rejected", || match second.tag(group, "m2") {
        Err(error) if !error.contains("MANIFEST_BLOB_UNKNOWN") => Err(error),
        tagged => Ok(tagged),
    });
    tagged.expect_err("the image lacks its layer");
    second.upload(group, "m2", "").unwrap();
    assert_eq!(group.json(&["image", "prune"])["layers"], 0);
    second.tag(group, "m3").unwrap();
    group.kill("m2");
    [&first, &second].into_iter().for_each(|image| _ = image.pull(group, "m3").unwrap());
    group.start("m1");
    eventually("the new copy", || {
        assert!(group.run(&["image", "list"]).status.success());
        assert_eq!(copies(group), [2, 2]);
    });
    assert!(!has_partial());
    backups_have_the_layers_on_request(group, &first);
}

/// The new masters have no room at first.
fn the_last_copy_is_not_removed(group: &Group) {
    let join = json!({"server": group.api("m1"), "token": group.json(&["token"])["master"]});
    for master in &MASTERS[1..] {
        group.configure_with(master, join.clone(), json!({"limits": {"registryKeepFree": "1Ei"}}));
        group.start(master);
    }
    group.adopt("m1");
    group.wait_voters(&MASTERS);
    eventually("the report", || assert_contains(&group.ok(&["status"]), "1 have TOO FEW COPIES"));
    assert!(group.refused(&["members", "remove", "m1"]).contains("balsa.internal/default/app:first"));
    group.configure("m4", json!({"server": join["server"], "token": join["token"], "replaces": "m1"}));
    group.start("m4");
    eventually("the rejection", || assert_contains(&group.log("m4"), "balsa.internal/default/app:first"));
    group.kill("m4");
    for master in &MASTERS[1..] {
        group.stop(master);
        group.configure(master, join.clone());
        group.start(master);
    }
    eventually("the copies", || {
        assert_contains(&group.ok(&["status"]), "enough copies");
        assert_eq!(copies(group), [3]);
    });
}

fn backups_have_the_layers_on_request(group: &Group, image: &Image) {
    let [whole, plain] = ["whole", "plain"].map(|name| group.path(name).display().to_string());
    assert_eq!(group.json(&["backup", "save", &whole, "--images"])["layers"], 2);
    assert!(group.ok(&["backup", "save", &plain]).contains("lacks the layers of 2 images"));
    group.kill("m3");
    for (file, has_layers) in [(&whole, true), (&plain, false)] {
        group.kill("m1");
        group.wipe("m1");
        let printed = group.must(&["backup", "restore", file, "--config", &group.config("m1")]);
        assert_eq!(printed.contains("balsa.internal/default/app:first"), !has_layers, "{printed}");
        group.start("m1");
        group.leader();
        assert_eq!(image.pull(group, "m1").is_ok(), has_layers);
    }
    image.push(group, "m1").unwrap();
    assert_eq!(copies(group), [1, 0]);
    an_incomplete_backup_replaces_no_other(group, &whole);
}

fn an_incomplete_backup_replaces_no_other(group: &Group, whole: &str) {
    assert!(group.refused(&["backup", "save", whole, "--images"]).contains("specify another file"));
    let incomplete = group.path("incomplete");
    group.refused(&["backup", "save", incomplete.to_str().unwrap(), "--images"]);
    assert!(incomplete.exists());
    let directory = group.path("backups");
    std::fs::create_dir(&directory).unwrap();
    group.stop("m1");
    let backup = json!({"directory": directory, "interval": "10s", "keep": 1, "images": true});
    group.configure_with("m1", json!({}), json!({"backup": backup}));
    group.start("m1");
    group.leader();
    eventually("three backups", || {
        assert!(std::fs::read_dir(&directory).unwrap().count() >= 3);
        assert_contains(&group.ok(&["status"]), "the last backup lacks image layers");
    });
}
