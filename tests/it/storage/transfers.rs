//! Transfers a directory with the real helpers and rsync, but without a cluster, while the test changes it.

use disks::transfer::{Description, Link, Place, Sandbox, Source, Target, Wire};
use disks::{Children, Store};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use stdx::Rng;

/// A file counts as unchanged only if it is older than this.
const AGING: Duration = Duration::from_millis(3_100);

pub(super) struct Transfer {
    pub(super) roots: [PathBuf; 2],
    source: (Source, Link),
    target: (Target, Link),
    /// What the source has sent.
    n_bytes: Arc<AtomicU64>,
    stores: [Store; 2],
}

pub(super) fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("bash").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into()
}

/// Everything about a tree, as other programs report it.
pub(super) fn describe(root: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let scripts = [
        r"find . -printf '%p\t%y %m %U:%G %n %Ts %l\n' | sed -E 's/(\td [^ ]* [^ ]*) [0-9]+/\1/'",
        r"find . -type f -print0 | xargs -0r md5sum | sed -E 's/^(\S+)  (.*)/\2\t\1/'",
        r"find . ! -type d -links +1 -printf '%i %p\n' | LC_ALL=C sort -k2 | awk '{i=$1; $1=a[0]; if (!(i in first)) first[i]=$0; print substr($0,2) FS2 first[i]}' FS2='\t'",
        r"getfattr -RPhd -m '^(user|trusted.[a-z]|security.cap|system.posix)' -e hex . | awk '/^# file: /{f=substr($0,9); next} NF{print p f t $0}' p=./ t='\t' | sort",
    ];
    for line in scripts.iter().flat_map(|script| Vec::from_iter(shell(root, script).lines().map(String::from))) {
        let (path, fact) = line.split_once('\t').unwrap_or((&line, ""));
        *found.entry(path.to_string()).or_insert_with(String::new) += &format!("{fact}; ");
    }
    found
}

fn place(store: &Store) -> Place<'_> {
    Place { store, handle: "volume", is_block: false }
}

fn connect(n_bytes: Arc<AtomicU64>) -> [Link; 2] {
    let ((source, of_source), (target, of_target)) = (Link::new(), Link::new());
    let (Wire { outgoing: sent, incoming: to_source, .. }, Wire { outgoing: replied, incoming: to_target, .. }) =
        (of_source, of_target);
    for (mut from, to, n_bytes) in [(sent, to_target, n_bytes), (replied, to_source, Arc::default())] {
        tokio::spawn(async move {
            while let Some(frame) = from.recv().await {
                n_bytes.fetch_add(frame.data.len() as u64, Ordering::Relaxed);
                drop(to.send(frame).await);
            }
        });
    }
    [source, target]
}

/// `None` without root. The directories `a` and `b` in it are the data directories of the two ends.
pub(super) fn site(test: &str) -> Option<tempfile::TempDir> {
    if !nix::unistd::geteuid().is_root() || !Path::new("/usr/bin/rsync").exists() {
        testkit::skip(test, "needs root and rsync");
        return None;
    }
    let site = tempfile::tempdir().unwrap();
    shell(site.path(), "mkdir -p {a,b}/persistent/volume");
    Some(site)
}

impl Transfer {
    pub(super) async fn open(site: &Path) -> Transfer {
        let (stores, n_bytes) =
            (["a", "b"].map(|name| Store::in_data_dir(&site.join(name))), Arc::<AtomicU64>::default());
        let sandbox = |end: &str| Sandbox {
            program: testkit::binary(),
            cgroup: format!("/balsa-test-{}-{end}", std::process::id()),
            memory_bytes: 512 << 20,
        };
        let [mut to_target, mut to_source] = connect(n_bytes.clone());
        let mut source = Source::open(place(&stores[0]), &sandbox("a")).await.unwrap();
        let target =
            Target::open(place(&stores[1]), (&sandbox("b"), &Children::default()), 1 << 34, false).await.unwrap();
        let receiving = async {
            Description::receive(&mut to_source).await?;
            target.report_ready(&mut to_source).await
        };
        tokio::try_join!(source.describe(&mut to_target), receiving).unwrap();
        let roots = stores.each_ref().map(|store| store.0.join("volume"));
        Transfer { roots, source: (source, to_target), target: (target, to_source), n_bytes, stores }
    }

    /// Returns the bytes that were sent.
    pub(super) async fn pass(&mut self, is_last: bool) -> u64 {
        self.try_pass(is_last).await.unwrap()
    }

    pub(super) async fn try_pass(&mut self, is_last: bool) -> Result<u64, String> {
        let ((source, to_target), (target, to_source)) = (&mut self.source, &mut self.target);
        let receiving = async {
            let pass = target.next_pass(to_source).await?;
            target.receive_pass(to_source, pass, &|_| ()).await
        };
        tokio::try_join!(source.send_pass(to_target, is_last), receiving).map_err(|error| format!("{error:#}"))?;
        Ok(self.n_bytes.swap(0, Ordering::Relaxed))
    }

    async fn verify(&mut self) -> Result<(), String> {
        let verified =
            tokio::try_join!(self.source.0.verify(&mut self.source.1), self.target.0.verify(&mut self.target.1));
        verified.map(drop).map_err(|error| error.to_string())
    }

    pub(super) async fn close(self) {
        self.source.0.close().await.unwrap();
        self.target.0.close(place(&self.stores[1])).await.unwrap();
    }

    pub(super) async fn finish(mut self, case: &str) {
        self.try_pass(true).await.unwrap_or_else(|why| panic!("{case}: {why}"));
        let ([source, target], verified) = (self.roots.each_ref().map(|root| describe(root)), self.verify().await);
        self.close().await;
        let differences = Vec::from_iter(
            source.iter().filter(|(path, facts)| target.get(*path) != Some(facts)).map(|one| (one, target.get(one.0))),
        );
        assert_eq!((differences, source.len(), verified), (Vec::new(), target.len(), Ok(())), "{case}");
    }
}

/// Maps the first page of a file, and returns a function that fills it.
#[expect(unsafe_code, reason = "the test needs a shared mapping")]
fn mapped(path: &Path) -> impl Fn(u8) + use<> {
    use nix::libc::{MAP_FAILED, MAP_SHARED, PROT_WRITE, mmap};
    let file = File::options().read(true).write(true).open(path).unwrap();
    // SAFETY: the kernel chooses the address, and the mapping is never removed.
    let page =
        unsafe { mmap(std::ptr::null_mut(), 4096, PROT_WRITE, MAP_SHARED, std::os::fd::AsRawFd::as_raw_fd(&file), 0) };
    assert_ne!(page, MAP_FAILED);
    // SAFETY: the file has at least this size, and nothing else in this process reads the page.
    move |byte| unsafe { page.cast::<u8>().write_bytes(byte, 4096) }
}

pub(super) const ODD_FILES: &str = r#"
    head -c 8192 /dev/urandom > mapped; echo old > rewritten; head -c 8M /dev/urandom > large
    mkdir -p one two 'a b/sticky' empty; echo 1 > one/f; echo 2 > two/f; touch -r one/f two/f
    echo linked > first; ln first second; ln first 'a b/third'; echo same > twin; ln twin was-twin
    ln -s /etc/passwd absolute; ln -s ../../.. up; ln -s one to-directory; ln -s nothing dangling
    truncate -s 600M sparse; echo end >> sparse; mkfifo fifo; mknod device c 1 3; touch -d @-86400 $'\xff\xfe' ./-rf
    chown 1234:4321 first 'a b' && chown -h 7:8 absolute; chmod 6755 first; chmod 1777 'a b/sticky'; chmod 0 empty
    echo x > 'a b/sticky/theirs'; chown 55 'a b/sticky/theirs'; chmod 444 twin
    setfacl -m u:77:rw,g:88:r large; setfacl -d -m u:77:rx one
    setfattr -n 'user.rsync.%stat' -v '100644 0,0 5:5' twin
    setfattr -n user.short -v 1 rewritten; setfattr -n user.long -v "$(seq 200)" large; setfattr -n trusted.overlay.opaque -v y two
    setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 rewritten"#;

#[tokio::test]
async fn files_arrive_as_they_were_when_their_writer_stopped() {
    let Some(site) = site("storage::transfers::files_arrive") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    let [root, copy] = transfer.roots.clone();
    shell(&root, ODD_FILES);
    let fill = mapped(&root.join("mapped"));
    fill(1);
    tokio::time::sleep(AGING).await;
    assert!((8 << 20..20 << 20).contains(&transfer.pass(false).await), "the holes are not sent");
    let inode = || copy.join("second").metadata().map(|meta| (meta.ino(), meta.ctime(), meta.ctime_nsec())).unwrap();
    let copied = inode();
    transfer.pass(false).await;
    assert_eq!(inode(), copied, "a file that is proven unchanged is not touched again");

    fill(2);
    shell(
        &root,
        r#"
        touch -r rewritten /tmp/time.$$; printf new | dd of=rewritten conv=notrunc status=none; touch -r /tmp/time.$$ rewritten; rm /tmp/time.$$
        setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 rewritten
        mv one swap; mv two one; mv swap two
        cp -p twin new; mv new was-twin; cp -p second new; echo LINKED > new; touch -r first new; mv new second
        rm to-directory; mkdir to-directory; echo inside > to-directory/f; rmdir empty; ln -s /etc empty"#,
    );
    transfer.finish("the last pass").await;
    assert!(copy.join("sparse").metadata().unwrap().blocks() < 100);
}

#[tokio::test]
async fn a_file_that_now_ends_in_zeros_keeps_no_old_bytes() {
    let Some(site) = site("storage::transfers::a_file_that_now_ends") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    shell(&transfer.roots[0], "truncate -s 1M sparse; head -c 1M /dev/urandom > table");
    transfer.pass(false).await;
    shell(&transfer.roots[0], "dd if=/dev/zero of=table bs=4096 seek=255 count=1 conv=notrunc status=none");
    transfer.finish("the last page is cleared").await;
}

#[tokio::test]
async fn only_the_changed_blocks_of_large_files_are_sent() {
    let Some(site) = site("storage::transfers::only_the_changed_blocks") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    let [root, copy] = transfer.roots.clone();
    // Beside a sparse file, rsync sends each changed file whole.
    shell(&root, "truncate -s 4K sparse; for f in table grown cut; do head -c 3000000 /dev/urandom > $f; done");
    transfer.pass(false).await;
    shell(
        &root,
        "printf x | dd of=table bs=1 seek=1500000 conv=notrunc; seq 100 >> grown; truncate -s 2000001 cut
        setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 table; chmod 4755 table",
    );
    let n_sent = transfer.pass(true).await;
    assert!(n_sent < 30_000, "{n_sent}");
    let modified = |root: &Path| root.join("table").metadata().unwrap().modified().unwrap();
    assert_eq!(modified(&root), modified(&copy));
    transfer.finish("after the patches").await;
}

#[tokio::test]
async fn a_hard_link_can_replace_a_directory() {
    let Some(site) = site("storage::transfers::a_hard_link_can") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    shell(&transfer.roots[0], "echo 1 > a; mkdir b; echo 2 > b/f");
    transfer.pass(false).await;
    shell(&transfer.roots[0], "rm -r b; ln a b");
    transfer.finish("after the link").await;
}

#[tokio::test]
async fn a_large_file_whose_data_has_shifted_is_not_sent_again() {
    let Some(site) = site("storage::transfers::a_large_file_whose_data") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    shell(&transfer.roots[0], "head -c 8M /dev/urandom > log");
    transfer.pass(false).await;
    shell(&transfer.roots[0], "tail -c +8 log > new; mv new log");
    let n_sent = transfer.pass(true).await;
    assert!(n_sent < 3 << 20, "{n_sent}");
    transfer.finish("after the shift").await;
}

#[tokio::test]
async fn a_large_file_that_is_renamed_is_not_sent_again() {
    let Some(site) = site("storage::transfers::a_large_file_that_is_renamed") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    let root = transfer.roots[0].clone();
    shell(&root, "mkdir old; for f in a b; do head -c 3M /dev/urandom > $f; done");
    transfer.pass(false).await;
    shell(&root, "mv a c; mv b old; echo new > a");
    let n_sent = transfer.pass(true).await;
    assert!(n_sent < 30_000, "{n_sent}");
    transfer.finish("after the renames").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_link_leads_either_end_out_of_its_volume() {
    let Some(site) = site("storage::transfers::no_link") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    let [root, copy] = transfer.roots.clone();
    shell(
        site.path(),
        "mkdir outside; echo secret > outside/f; ln -s $PWD/outside b/persistent/volume/d; ln -s $PWD/outside/f b/persistent/volume/g",
    );
    shell(&root, "mkdir d bin; echo own | tee d/f g > bin/env; ln -s /usr/bin link; ln -s ../../../outside other");
    let (is_over, before) = (AtomicBool::new(false), describe(&site.path().join("outside")));
    let swapping = || {
        while !is_over.load(Ordering::Relaxed) {
            for (from, to) in [
                ("bin", "x"),
                ("link", "bin"),
                ("bin", "link"),
                ("x", "bin"),
                ("d", "x"),
                ("other", "d"),
                ("d", "other"),
                ("x", "d"),
            ] {
                std::fs::rename(root.join(from), root.join(to)).unwrap();
            }
        }
    };
    let runtime = tokio::runtime::Handle::current();
    let passes = async {
        for _ in 0..15 {
            transfer.pass(false).await;
            assert_eq!(shell(&copy, "find . -type f -size +4c"), "", "only the volume's own files arrive");
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(swapping);
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            tokio::task::block_in_place(|| runtime.block_on(passes))
        }));
        is_over.store(true, Ordering::Relaxed);
        ran.unwrap();
    });
    transfer.finish("after the swaps").await;
    assert_eq!(describe(&site.path().join("outside")), before);
}

#[tokio::test]
async fn a_write_after_the_last_pass_fails_the_verification() {
    let Some(site) = site("storage::transfers::a_write_after") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    shell(&transfer.roots[0], "echo old > f; touch -d @1 f");
    transfer.pass(true).await;
    shell(&transfer.roots[0], "echo new > f; touch -d @1 f");
    let why = transfer.verify().await.unwrap_err();
    transfer.close().await;
    assert!(why.contains("modified after its pods had stopped"), "{why}");
}

#[tokio::test]
async fn a_byte_that_changes_on_the_target_fails_the_verification_and_the_next_attempt_repairs_it() {
    let Some(site) = site("storage::transfers::a_byte_that_changes") else { return };
    let mut transfer = Transfer::open(site.path()).await;
    shell(&transfer.roots[0], "yes | head -c 3M > table");
    tokio::time::sleep(AGING).await;
    transfer.pass(false).await;
    shell(
        &transfer.roots[1],
        "touch -r table ../time; printf n | dd of=table bs=1 seek=2M conv=notrunc; touch -r ../time table",
    );
    transfer.pass(true).await;
    let why = transfer.verify().await.unwrap_err();
    transfer.close().await;
    assert!(why.contains(r#"the copy of "/table" differs in its contents"#), "{why}");
    Transfer::open(site.path()).await.finish("the next attempt").await;
}

/// A script of changes among a few names. Most keep sizes and times equal, and those that fail are skipped.
fn changes(rng: &mut Rng, n_changes: usize) -> String {
    let mut script = String::from("set +e\n");
    for _ in 0..n_changes {
        let mut path = || Vec::from_iter((0..=rng.below(3)).map(|_| ["a", "b", "c"][rng.below(3) as usize])).join("/");
        let (path, other, number) = (path(), path(), rng.below(1_000));
        // A link has a target that does not exist, so that this script never follows one.
        let if_file = |change: String| format!("[ -f {path} ] && {change} && touch -d @5 {path}");
        script += &match rng.below(14) {
            0 | 1 => format!("mkdir -p {path}"),
            2 | 3 => format!(
                "[ -e {path} -o -L {path} ] || {{ seq {number} 99999 | head -c 70000 > {path}; touch -d @5 {path}; }}"
            ),
            4 => if_file(format!("echo {number} | dd of={path} bs=1 seek={} conv=notrunc", number * 60)),
            5 => if_file(format!("fallocate -p -o {} -l 20000 {path}", number * 50)),
            6 => if_file(format!("truncate -s {} {path}", number * 200)),
            7 => format!("mv -T {path} {other}"),
            8 => format!(
                "[ -e {path} -a -e {other} ] && mv -T {path} swap && mv -T {other} {path}; mv -T swap {other}; rm -rf swap"
            ),
            9 => format!("ln -PfT {path} {other}"),
            10 => format!("ln -sT /none/{number} {path} || rm -r {path}"),
            11 => format!("chown -h {number}:{} {path}; chmod {:o} {path}", number / 2, number * 4),
            12 => format!(
                "setfacl -P -m {}u:{number}:rw {path} || setfacl -Pb {path}",
                if number % 3 == 0 { "d:" } else { "" }
            ),
            _ => format!(
                "setfattr -hx user.{} {path} || setfattr -hn user.{0} -v \"$(seq {})\" {path}",
                number % 2,
                number % 40
            ),
        };
        script.push('\n');
    }
    script + "true"
}

async fn check_seeds(seeds: impl Iterator<Item = u64>) {
    let Some(site) = site("storage::transfers::generated") else { return };
    let mut cases = Vec::from_iter(seeds.map(|seed| (format!("seed-{seed}"), Rng::new(seed))));
    let mut transfer = Transfer::open(site.path()).await;
    let root = transfer.roots[0].clone();
    let mut change = |n_changes: usize| {
        let script =
            cases.iter_mut().map(|(name, rng)| format!("mkdir -p {name}; (cd {name}\n{})\n", changes(rng, n_changes)));
        let (script, root) = (Vec::from_iter(script), root.clone());
        tokio::task::spawn_blocking(move || script.iter().for_each(|script| drop(shell(&root, script))))
    };
    change(40).await.unwrap();
    tokio::time::sleep(AGING).await;
    transfer.pass(false).await;
    let changing = change(6);
    while !changing.is_finished() {
        transfer.pass(false).await;
    }
    changing.await.unwrap();
    tokio::time::sleep(AGING).await;
    transfer.pass(false).await;
    change(6).await.unwrap();
    transfer.finish("the path names the seed").await;
}

#[tokio::test]
async fn generated_changes_arrive() {
    check_seeds(0..12).await;
}

#[tokio::test]
async fn fresh_seeds_of_changes_arrive() {
    let first = testkit::seed();
    check_seeds(first..first + 400).await;
}
