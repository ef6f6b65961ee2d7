//! Changes a tree between and during the passes, and compares the copy with it.

use super::*;
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};

struct Trees {
    directory: tempfile::TempDir,
    mirror: Mirror,
}

impl Trees {
    fn new(script: &str) -> Trees {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("source")).unwrap();
        let mirror = Mirror::new(File::open(directory.path().join("source")).unwrap(), &directory.path().join("copy"));
        let trees = Trees { mirror: mirror.unwrap(), directory };
        trees.run(script);
        trees
    }

    fn run(&self, script: &str) {
        let source = self.directory.path().join("source");
        assert!(std::process::Command::new("sh").args(["-ec", script]).current_dir(source).status().unwrap().success());
    }

    fn pass(&mut self) {
        self.mirror.pass(None, &Cancel::default()).unwrap();
    }

    /// Everything that a backup records.
    fn describe(&self, name: &str) -> Vec<String> {
        let root = self.directory.path().join(name);
        let mut lines = Vec::new();
        let mut first_names = HashMap::new();
        let mut waiting = vec![PathBuf::new()];
        while let Some(path) = waiting.pop() {
            let whole = root.join(&path);
            let meta = whole.symlink_metadata().unwrap();
            let mut contents = Vec::new();
            if meta.is_file() {
                File::open(&whole).unwrap().read_to_end(&mut contents).unwrap();
            } else if meta.is_dir() {
                waiting.extend(whole.read_dir().unwrap().map(|entry| path.join(entry.unwrap().file_name())));
                waiting.sort();
            }
            let mut attribute = [0; 16];
            rustix::fs::lgetxattr(&whole, "user.a", &mut attribute[..]).ok();
            let first = first_names.entry(meta.ino()).or_insert(path.clone());
            let digest = std::hash::BuildHasher::hash_one(
                &std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::new(),
                contents,
            );
            let numbers = (meta.mode(), meta.uid(), meta.mtime(), meta.mtime_nsec(), digest);
            lines.push(format!("{path:?} {first:?} {numbers:?} {:?} {attribute:?}", whole.read_link().ok()));
        }
        lines
    }

    fn check(&mut self, what: &str) {
        self.pass();
        assert_eq!(self.describe("copy"), self.describe("source"), "after {what}");
    }
}

const TREE: &str = "mkdir -p a/b c; echo 1 > a/f; echo 2 > c/f; ln a/f a/b/link; ln -s /etc/passwd s; mkfifo p
    head -c 300000 /dev/urandom > big; truncate -s 3M holes; echo x >> holes; chmod 4750 c/f";

#[test]
fn every_kind_of_change_reaches_the_copy() {
    let mut trees = Trees::new(TREE);
    trees.check("the first pass");
    // Only now does a pass trust the files' times.
    std::thread::sleep(RECENT + Duration::from_secs(1));
    trees.check("a quiet time");
    rustix::fs::setxattr(trees.directory.path().join("source/c/f"), "user.a", b"v", rustix::fs::XattrFlags::empty())
        .ok();
    for script in [
        "cp -p big old; printf y | dd of=big bs=1 seek=200000 conv=notrunc 2>/dev/null; touch -r old big",
        "mv a t; mv c a; mv t c",
        "rm c/f; echo 3 > c/f",
        "ln c/f a/g; echo 4 >> a/g",
        "truncate -s 5 big; truncate -s 0 holes; truncate -s 4M holes",
        "rm -r c; echo 5 > c; rm s; mkdir s; echo 6 > s/passwd; rm p; ln -s a p",
        "rm c; mkdir -p c/b; chmod 700 .",
    ] {
        trees.run(script);
        trees.check(script);
    }
}

#[test]
fn a_pass_skips_only_files_that_are_proven_unchanged() {
    let mut trees = Trees::new("echo 1 > quiet");
    std::thread::sleep(RECENT + Duration::from_secs(1));
    trees.run("echo 1 > recent");
    trees.pass();
    let copy = |name: &str| trees.directory.path().join("copy").join(name);
    let paths = ["quiet", "recent"].map(copy);
    paths.iter().for_each(|path| File::options().write(true).open(path).unwrap().write_all_at(b"2", 0).unwrap());
    trees.pass();
    let quiet = if trees.mirror.has_reliable_times { "2\n" } else { "1\n" };
    assert_eq!(paths.map(|path| std::fs::read_to_string(path).unwrap()), [quiet, "1\n"]);
}

#[test]
fn a_file_with_names_in_many_directories_is_copied_once() {
    let mut trees = Trees::new("mkdir 0; echo 1 > 0/f; for n in $(seq 40); do mkdir $n; ln 0/f $n/f; done");
    std::thread::sleep(RECENT + Duration::from_secs(1));
    trees.check("the first pass");
    // Each name has the proof, so no pass reads the file again, whichever name it reaches first.
    let listed = trees.mirror.directories.values().filter_map(|(_, listing)| listing.get(std::ffi::OsStr::new("f")));
    let n_proven = listed.filter(|seen| seen.proof.is_some()).count();
    assert_eq!(n_proven, if trees.mirror.has_reliable_times { 41 } else { 0 });
    trees.run("echo 2 >> 7/f; rm 0/f");
    trees.check("a write through one name");
}

#[test]
fn a_tree_that_changes_during_the_passes_leads_nowhere_else() {
    let mut trees = Trees::new(TREE);
    let outside = trees.directory.path().join("outside");
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(outside.join("secret"), "").unwrap();
    std::fs::set_permissions(&outside, std::fs::Permissions::from_mode(0o711)).unwrap();
    let source = trees.directory.path().join("source");
    let swapping = std::thread::spawn(move || {
        for _ in 0..2_000 {
            std::fs::rename(source.join("a"), source.join("moved")).unwrap();
            std::os::unix::fs::symlink("../outside", source.join("a")).unwrap();
            std::fs::remove_file(source.join("a")).unwrap();
            std::fs::rename(source.join("moved"), source.join("a")).unwrap();
        }
    });
    while !swapping.is_finished() {
        trees.pass();
        assert!(!trees.describe("copy").concat().contains("secret"));
    }
    trees.check("the swaps");
    assert_eq!((outside.metadata().unwrap().mode() & 0o777, outside.read_dir().unwrap().count()), (0o711, 1));
}

#[test]
fn a_pause_ends_at_its_deadline() {
    let error = Trees::new(TREE).mirror.pass(Some(Instant::now()), &Cancel::default()).unwrap_err();
    assert!(error.is::<NoMoment>(), "{error:#}");
}

#[test]
fn a_fingerprint_notices_a_write_that_keeps_the_size_and_the_time() {
    let trees = Trees::new(TREE);
    let source = trees.directory.path().join("source");
    let Some(before) = Fingerprint::before_reading(&source).unwrap() else { return };
    assert_eq!(Fingerprint::of(&source).unwrap(), Some(before));
    trees.run("echo 9 | dd of=c/f conv=notrunc 2>/dev/null; touch -r a/f c/f");
    assert_ne!(Fingerprint::of(&source).unwrap(), Some(before));
}
