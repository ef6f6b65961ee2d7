//! Transfers generated trees between two small file systems of the same size, which are up to 90 % full.

use super::transfers::{Transfer, shell, site};
use std::path::{Path, PathBuf};
use stdx::Rng;

/// The least that XFS accepts. A file of filler leaves `ROOM_KIB` free.
const DISK_MIB: u64 = 300;
const ROOM_KIB: u64 = 16 << 10;
/// `fits N` says whether the volume is at most 90 % full with N KiB more. Clones count in full, as their copies will.
const FUNCTIONS: &str = r#"set +e
    fits() { [ $(( $(du -sk . | cut -f1) + $1 )) -le $LIMIT ]; }
    data() { head -c ${1}K /dev/urandom; }
    size() { echo $(( $(stat -c %s $1) / 1024 + 4 )); }
"#;

struct Disks(Vec<PathBuf>);

impl Disks {
    fn mount(site: &Path, file_system: &str) -> Disks {
        let mut disks = Disks(Vec::new());
        for end in ["a", "b"] {
            let options = if file_system == "ext4" { "-m0 -b4096 -E nodiscard" } else { "-K" };
            shell(
                site,
                &format!(
                    "truncate -s {DISK_MIB}M {end}.img; mkfs.{file_system} -q {options} {end}.img; mount -o loop {end}.img {end}"
                ),
            );
            disks.0.push(site.join(end));
            let fill = format!("fallocate -l $(( $(df -k --output=avail . | tail -n 1) - {ROOM_KIB} ))K filler");
            shell(&site.join(end), &format!("mkdir -p persistent/volume; {fill}"));
        }
        disks
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            drop(std::process::Command::new("umount").arg("--lazy").arg(disk).status());
        }
    }
}

fn script(lines: impl Iterator<Item = String>) -> String {
    format!("LIMIT={}\n{FUNCTIONS}{}\ntrue", ROOM_KIB / 10 * 9, Vec::from_iter(lines).join("\n"))
}

fn change(rng: &mut Rng) -> String {
    let file = format!("f{}", rng.below(6));
    let other = format!("f{}", rng.below(6));
    let kib = 4 << rng.below(11);
    let page = rng.below(300);
    let change = match rng.below(11) {
        0 | 1 => format!("fits {kib} && data {kib} >> {file}"),
        2 => format!("truncate -s '<{kib}K' {file}"),
        3 => format!("mv -T {file} {other}"),
        4 => format!("[ ! -e {other} ] && fits $(size {file}) && cp --reflink=auto {file} {other}"),
        5 => format!("fallocate -p -o {}K -l {kib}K {file}", page * 4),
        6 => format!("fits {kib} && dd if=/dev/zero of={file} bs=4K seek={page} count={} conv=notrunc", kib / 4),
        7 => {
            format!("fits 64 && dd if=/dev/zero of={file} bs=1K seek=$(( $(size {file}) - 20 )) count=16 conv=notrunc")
        }
        // The space goes to a file that rsync writes earlier.
        8 => format!("n=$(du -k {file} | cut -f1); : > {file}; fits $n && data $n >> a"),
        9 => format!("ln -fT {file} {other}"),
        _ => format!("mkdir d; mv {file} d; mv d {file}"),
    };
    format!("if [ -f {file} ]; then {change}; else rm -rf {file} a; fits {kib} && data {kib} > {file}; fi")
}

async fn check(site: &Path, seed: u64) {
    let rng = &mut Rng::new(seed);
    let mut transfer = Transfer::open(site).await;
    let root = transfer.roots[0].clone();
    let file_kib = ROOM_KIB * [0, 30, 60, 88][rng.below(4) as usize] / 100 / 6;
    shell(&root, &script((0..6).map(|number| format!("data {file_kib} > f{number}"))));
    transfer.pass(false).await;
    let during = script((0..6).map(|_| change(rng)));
    let directory = root.clone();
    let changing = tokio::task::spawn_blocking(move || shell(&directory, &during));
    // A pass can read a file under both its old and its new name. The masters then start another attempt.
    if let Err(why) = transfer.try_pass(false).await {
        assert!(why.contains("No space left"), "seed {seed}: {why}");
        transfer.close().await;
        transfer = Transfer::open(site).await;
    }
    changing.await.unwrap();
    shell(&root, &script((0..6).map(|_| change(rng))));
    transfer.finish(&format!("seed {seed}")).await;
    shell(site, "find {a,b}/persistent/volume -mindepth 1 -delete; sync -f a b");
}

async fn check_seeds(seeds: std::ops::Range<u64>) {
    for (parity, file_system) in [(0, "ext4"), (1, "xfs")] {
        let Some(site) = site("storage::full_volumes") else { return };
        let _disks = Disks::mount(site.path(), file_system);
        for seed in seeds.clone().filter(|seed| seed % 2 == parity) {
            check(site.path(), seed).await;
        }
    }
}

#[tokio::test]
async fn a_tree_that_fits_on_its_source_arrives() {
    check_seeds(0..6).await;
}

#[tokio::test]
async fn a_large_file_can_grow_into_the_space_of_another() {
    let Some(site) = site("storage::full_volumes::a_large_file") else { return };
    let _disks = Disks::mount(site.path(), "ext4");
    for removal in ["rm other", "ln -f grown other"] {
        let mut transfer = Transfer::open(site.path()).await;
        shell(&transfer.roots[0], "head -c 2M /dev/urandom > grown; head -c 12M /dev/urandom > other");
        transfer.pass(false).await;
        shell(&transfer.roots[0], &format!("{removal}; sync -f .; head -c 12M /dev/urandom >> grown"));
        transfer.finish(removal).await;
        shell(site.path(), "rm {a,b}/persistent/volume/*; sync -f a b");
    }
}

#[tokio::test]
async fn fresh_seeds_of_full_trees_arrive() {
    let first = testkit::seed();
    check_seeds(first..first + 200).await;
}
