//! Copies between directories of this host.

use super::*;
use std::fs::File;
use tar::EntryType;
use tempfile::TempDir;

fn sh(directory: &TempDir, script: &str) -> String {
    let output = std::process::Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into()
}

/// In memory, because each copy syncs its file system.
fn tree(script: &str) -> TempDir {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    sh(&directory, script);
    directory
}

fn packed(directory: &TempDir) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(&File::open(directory).unwrap(), &mut archive).unwrap();
    archive
}

fn write(archive: &[u8], directory: &TempDir, may_overwrite: bool) -> io::Result<Option<Summary>> {
    Staging::COPY.replace(&File::open(directory).unwrap(), may_overwrite, |staged| {
        unpack(archive, staged, Restrictions::default())
    })
}

#[test]
fn a_tree_is_the_same_after_a_copy_and_through_gnu_tar() {
    let source = tree(
        "long=$(printf %0200d 0); mkdir -p a/$long empty; echo x > a/$long/$long; ln a/$long/$long hard
         ln -s /etc/passwd absolute; ln -s ./a//b/ odd; ln -s $long long; mkfifo pipe; truncate -s 1M holes
         echo y > \"$(printf 'a\\nb\\377')\"; chown -hR 3000000:70 . || :; chmod 4751 hard; chmod 750 .
         touch -hd 2001-01-01 hard a odd .",
    );
    let list = "find . -printf '%p %y %m %U:%G %n %l\\n' | sort; stat -c %Y hard a odd .; cat hard holes | cksum";
    let (direct, gnu, back) = (tree(""), tree("mkdir x"), tree(""));
    assert_eq!(write(&packed(&source), &direct, false).unwrap().unwrap().n_files, 3);
    assert_eq!(sh(&direct, list), sh(&source, list));
    assert_eq!(sh(&direct, "stat -c %b holes"), "0\n");
    std::fs::write(gnu.path().join("ours"), packed(&source)).unwrap();
    sh(&gnu, "tar -C x -xpf ours; tar -C x -cSf theirs .");
    write(&std::fs::read(gnu.path().join("theirs")).unwrap(), &back, false).unwrap();
    assert_eq!(sh(&back, list), sh(&source, list));
}

#[test]
fn an_acl_with_a_line_break_in_its_bytes_is_kept() {
    // (tag, ID) of the owner, the user 10, the group, the mask and the others.
    let entries = [(1, u32::MAX), (2, 10), (4, u32::MAX), (16, u32::MAX), (32, u32::MAX)];
    let entries = entries.into_iter().flat_map(|(tag, id)| [[tag, 0, 6, 0], id.to_le_bytes()].concat());
    let (acl, name) = (Vec::from_iter([2, 0, 0, 0].into_iter().chain(entries)), "system.posix_acl_access");
    let (source, target) = (tree("touch f"), tree(""));
    rustix::fs::setxattr(source.path().join("f"), name, &acl, rustix::fs::XattrFlags::empty()).unwrap();
    write(&packed(&source), &target, false).unwrap();
    let found = attributes::Attributes::of_file(&File::open(target.path().join("f")).unwrap()).unwrap();
    assert_eq!(found.extended, [(name.to_string(), acl.clone())]);

    rustix::fs::setxattr(target.path(), "system.posix_acl_default", &acl, rustix::fs::XattrFlags::empty()).unwrap();
    write(&packed(&tree("touch g")), &target, true).unwrap();
    assert!(!sh(&target, "ls -ld . g").contains('+'), "an ACL of the old data remains");
}

#[test]
fn old_data_stays_unless_a_complete_archive_may_replace_it() {
    let (archive, target) = (packed(&tree("echo 1 > a; echo 2 > b")), tree("touch old"));
    assert_eq!(write(&archive, &target, false).unwrap(), None);
    for length in (0..archive.len() - 512).step_by(256) {
        assert!(write(&archive[..length], &target, true).is_err(), "{length}");
    }
    assert!(write(&[0; 10_240], &target, true).is_err());
    assert!(write(&archive.repeat(2), &target, true).is_err());
    assert!(
        unpack(
            &archive[..],
            &File::open(&target).unwrap(),
            Restrictions { spared_bytes: u64::MAX, ..Restrictions::default() }
        )
        .unwrap_err()
        .to_string()
        .contains("free")
    );
    assert_eq!(sh(&target, "ls -A"), "old\n");
    write(&archive, &target, true).unwrap();
    assert_eq!(sh(&target, "ls -A"), "a\nb\n");
}

#[test]
fn a_copy_that_stopped_in_any_state_can_be_repeated() {
    let archive = packed(&tree("touch a b"));
    for (state, beside, expected) in
        [("partial", "", "a\nb\n"), ("complete", "old", "b\n"), ("moving", "mine", "b\nmine\n")]
    {
        let target = tree(&format!("mkdir .balsa-copy.{state}; touch .balsa-copy.{state}/b {beside}"));
        assert!(Staging::COPY.is_unfinished(&File::open(&target).unwrap()).unwrap());
        // A verified copy is finished, and then counts as data.
        assert_eq!(write(&archive, &target, false).unwrap().is_some(), state == "partial");
        assert_eq!(sh(&target, "ls -A"), expected, "{state}");
    }
}

#[test]
fn no_generated_archive_reaches_outside_or_creates_a_device() {
    let outside = tree("echo kept > b");
    let (absolute, list) = (outside.path().display().to_string(), "find . -printf '%p %m %U %n %s %T@\\n'");
    let climbing = format!("../../../..{absolute}");
    let names = ["a", "a", "a/b", "a/c", "b", ".", &absolute, &climbing, &format!("{absolute}/b")];
    let types = [EntryType::Regular, EntryType::Directory, EntryType::Symlink, EntryType::Link, EntryType::Char];
    let (before, targets, mut n_accepted) = (sh(&outside, list), tree(""), 0);
    for seed in 0..2_000 {
        let (mut rng, mut builder) = (stdx::Rng::new(seed), tar::Builder::new(Vec::new()));
        for _ in 0..3 {
            let [name, link] = [(); 2].map(|()| names[rng.below(names.len() as u64) as usize]);
            let mut header = tar::Header::new_gnu();
            header.set_metadata(&targets.path().metadata().unwrap());
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(link).unwrap();
            header.set_entry_type(types[rng.below(5) as usize]);
            header.set_cksum();
            builder.append(&header, io::empty()).unwrap();
        }
        let target = File::open(tempfile::tempdir_in(&targets).unwrap().keep()).unwrap();
        n_accepted += usize::from(unpack(&builder.into_inner().unwrap()[..], &target, Restrictions::default()).is_ok());
    }
    assert!(n_accepted > 100);
    assert_eq!((sh(&outside, list), sh(&targets, "find . -type c")), (before, String::new()));
}

#[test]
fn a_running_copy_and_a_failed_one_show_on_the_volume() {
    let (full, empty) = (tree("touch old; mkdir .balsa-copy.partial"), tree(""));
    let is_running = || Staging::COPY.is_running(&File::open(&full).unwrap()).unwrap();
    assert!(!is_running());
    let [copying, failed] = [&full, &empty].map(|volume| File::open(volume).unwrap());
    confined::lock(&copying).unwrap();
    Staging::COPY.leave_unfinished(&failed).unwrap();
    assert!(is_running() && Staging::COPY.is_unfinished(&failed).unwrap());
}

#[test]
fn an_export_opens_nothing_on_its_host() {
    let (archive, target) = (packed(&tree("touch f; chmod 6755 f; chmod 777 .")), tree("chmod 700 ."));
    let restrictions = Restrictions { keeps_root: true, drops_privileges: true, spared_bytes: 0 };
    let summary = Staging::COPY
        .replace(&File::open(&target).unwrap(), false, |staged| unpack(&archive[..], staged, restrictions));
    assert_eq!((summary.unwrap().unwrap().n_inexact, sh(&target, "stat -c %a . f").as_str()), (1, "700\n755\n"));
}
