//! The process that works on a volume during its move: `balsa transfer-volume`.
//!
//! Its root has the system's libraries, rsync, and the volume as `/data`, which is read-only on the source. The worker
//! writes commands to its standard input, a socket, and reads the replies there. Each is one line of JSON.

use super::changes::{Proven, Scan, Stale};
use super::digests::Digests;
use super::{patch, renames, rsync, tree};
use crate::images::FileSystem;
use crate::privileges;
use crate::root::{self, bind, mount_memory, restrict};
use anyhow::{Context, Result, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::mount::MsFlags;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, statfs};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

pub const HELPER_COMMAND: &str = "transfer-volume";
/// The root is built here. Every host has this directory, so even a full disk needs no new one.
const ROOT: &str = "/sys";
pub(super) const DATA: &str = "/data";
const IMAGE: &str = "image";
/// Twice the longest tick of the kernel's clock.
const TICKS: Duration = Duration::from_millis(20);

/// What is mounted as `/data`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Mount {
    Directory(PathBuf),
    Device {
        device: String,
        file_system: FileSystem,
    },
    /// A raw block volume, as the only file of a directory.
    Image(PathBuf),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) mount: Mount,
    pub(super) is_target: bool,
    /// The worker listens on it.
    pub(super) port: u16,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Pull {
    pub(super) is_last: bool,
    pub(super) is_empty: bool,
    pub(super) holes: Holes,
    pub(super) bytes_per_second: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Confine(Setup),
    Measure,
    /// On the source, in the order of a pass.
    Scan {
        is_last: bool,
    },
    SendRenames,
    SendUnproven,
    SendPatches,
    Serve,
    Prove,
    SendListing,
    /// On the target.
    MeasureCapacity,
    ReceiveRenames,
    ReceiveUnproven,
    ReceivePatches {
        used_bytes: u64,
        bytes_per_second: u64,
    },
    Pull(Pull),
    Hash,
    CompareListing,
    Sync,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Size {
    pub(super) used_bytes: u64,
    /// Of the files that have at least one whole block less than their size.
    pub(super) hole_bytes: u64,
}

/// How much of a volume is holes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Holes {
    /// Looking for zeros would halve rsync's rate.
    None,
    Few,
    /// rsync reads and sends the zeros of a hole, so the pass is compressed.
    Many,
}

impl Size {
    pub(super) fn holes(self) -> Holes {
        const FEW_BYTES_MAX: u64 = 256 << 20;
        match self.hole_bytes {
            0 => Holes::None,
            1..=FEW_BYTES_MAX => Holes::Few,
            _ => Holes::Many,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Progress(u8),
    Done(Size),
    Failed(String),
}

#[derive(Default)]
struct Helper {
    port: u16,
    is_block: bool,
    /// The volume. It stays open, because `syncfs` reports only the failed writes since the opening.
    data: Option<File>,
    /// The scan at the start of the current pass.
    scan: Scan,
    /// Since the scan before that.
    renames: Vec<[PathBuf; 2]>,
    proven: Proven,
    stale: Vec<Stale>,
    /// The part of the current pass that its patches have taken, in percent.
    patched: u8,
    digests: Digests,
}

fn mount_data(mount: &Mount, at: &Path, flags: MsFlags) -> Result<()> {
    std::fs::create_dir(at)?;
    match mount {
        Mount::Directory(path) => bind(path, at)?,
        Mount::Device { device, file_system } => {
            file_system.mount_again(device, at).context("cannot mount the volume")?
        }
        Mount::Image(image) => {
            mount_memory(at, "size=4k,nr_inodes=8,mode=700")?;
            File::create(at.join(IMAGE))?;
            bind(image, &at.join(IMAGE))?;
            restrict(&at.join(IMAGE), flags)?;
        }
    }
    restrict(at, flags)
}

impl Helper {
    fn confine(&mut self, Setup { mount, is_target, port }: &Setup) -> Result<()> {
        let at = Path::new(ROOT);
        root::build(at, "rsync")?;
        for directory in ["dev", "tmp"] {
            std::fs::create_dir(at.join(directory))?;
        }
        mount_memory(&at.join("tmp"), "size=1m,mode=700")?;
        // No real device is needed, and rsync could change its mode.
        File::create(at.join("tmp/null"))?;
        std::os::unix::fs::symlink("/tmp/null", at.join("dev/null"))?;
        std::fs::write(at.join(rsync::CONFIG_FILE), rsync::CONFIG)?;
        let access = if *is_target { MsFlags::empty() } else { MsFlags::MS_RDONLY };
        mount_data(mount, &at.join("data"), MsFlags::MS_NOEXEC | access)?;
        restrict(at, MsFlags::MS_RDONLY)?;
        root::enter(at)?;
        privileges::limit_to(if *is_target { &privileges::FOR_FILES } else { &privileges::FOR_SERVING })?;
        (self.port, self.is_block) = (*port, matches!(mount, Mount::Image(_)));
        self.data = Some(File::open(if self.is_block { Path::new(DATA).join(IMAGE) } else { DATA.into() })?);
        Ok(())
    }

    fn data(&self) -> Result<&File> {
        self.data.as_ref().context("the process is not confined")
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Whether the first write to a mapped page after a sync changes the file's `ctime`, and so does a rename.
    fn has_reliable_times(&self) -> Result<bool> {
        let known = [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC];
        Ok(!self.is_block && known.contains(&statfs(DATA)?.filesystem_type()))
    }

    /// The sync follows the scan. A page that is dirty before it is read by this pass, and a later write changes a time.
    fn scan(&mut self, is_last: bool) -> Result<Size> {
        let scan = Scan::of(Path::new(DATA), SystemTime::now())?;
        self.renames = renames::between(&self.scan, &scan);
        self.scan = scan;
        if self.is_block {
            // The loop device writes past the cache.
            posix_fadvise(self.data()?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        } else if !is_last {
            nix::unistd::syncfs(self.data()?).context("cannot sync the volume")?;
        }
        Ok(self.scan.size)
    }

    fn send(&self, write: impl FnOnce(&mut BufWriter<TcpStream>) -> Result<()>) -> Result<()> {
        let mut output = BufWriter::new(self.connect()?);
        write(&mut output)?;
        Ok(output.flush()?)
    }

    /// Only rsync writes to the copy, and it maps no file. So any later write changes the `ctime`, unless the file system
    /// stores whole seconds.
    fn hash_copy(&mut self) -> Result<()> {
        let has_reliable_times = self.has_reliable_times()?;
        std::thread::sleep(TICKS);
        self.digests.prepare(Path::new(DATA), |entry| has_reliable_times && entry.meta.ctime_nsec() != 0)
    }

    fn receive_patches(&mut self, used_bytes: u64, bytes_per_second: u64, progress: &mut dyn FnMut(u8)) -> Result<()> {
        let connection = self.connect()?;
        patch::receive(&self.stale, &connection, bytes_per_second, &mut |n_compared| {
            let percent = (n_compared.saturating_mul(100) / used_bytes.max(1)).min(100) as u8;
            if percent > self.patched {
                self.patched = percent;
                progress(percent);
            }
        })
    }

    fn perform(&mut self, command: &Command, progress: &mut dyn FnMut(u8)) -> Result<Size> {
        let data = Path::new(DATA);
        if !matches!(command, Command::Confine(_)) {
            self.data()?;
        }
        match command {
            Command::Confine(setup) => self.confine(setup)?,
            Command::Measure => return Ok(Scan::of(data, SystemTime::now())?.size),
            Command::Scan { is_last } => return self.scan(*is_last),
            Command::SendRenames => self.send(|output| Ok(renames::write(&self.renames, output)?))?,
            Command::SendPatches => patch::send(&self.scan, &self.connect()?)?,
            Command::SendUnproven => self.send(|output| Ok(self.scan.write_unproven(&self.proven, output)?))?,
            Command::Serve => rsync::serve(self.connect()?)?,
            Command::Prove if self.has_reliable_times()? => {
                self.proven = Proven::default();
                self.proven = self.scan.proven_by(&Scan::of(data, SystemTime::now())?);
                self.digests.prepare(data, |entry| self.proven.has(entry))?;
            }
            Command::Prove => {}
            Command::SendListing => {
                let listing = tree::listing(data, &mut self.digests)?;
                // Before the target compares, so that the error names the cause.
                let is_unchanged = self.scan.is_same_as(&Scan::of(data, SystemTime::now())?);
                ensure!(
                    is_unchanged,
                    "the volume was modified after its pods had stopped; stop the program that writes to it"
                );
                self.send(|output| Ok(output.write_all(listing.as_flattened().as_flattened())?))?;
            }
            Command::MeasureCapacity => {
                let disk = rustix::fs::fstatvfs(self.data()?)?;
                return Ok(Size { used_bytes: disk.f_blocks * disk.f_frsize, hole_bytes: 0 });
            }
            Command::ReceiveRenames => renames::repeat(BufReader::new(self.connect()?))?,
            Command::ReceiveUnproven => {
                self.stale = super::changes::invalidate(data, BufReader::new(self.connect()?), self.is_block)?;
            }
            Command::ReceivePatches { used_bytes, bytes_per_second } => {
                self.receive_patches(*used_bytes, *bytes_per_second, progress)?;
            }
            Command::Pull(pull) => {
                let patched = std::mem::take(&mut self.patched);
                rsync::pull(self.port, *pull, self.is_block, &mut |percent| progress((patched + percent).min(100)))?;
            }
            Command::Hash => self.hash_copy()?,
            Command::CompareListing => {
                let input = BufReader::new(self.connect()?);
                tree::compare_listing(data, &tree::listing(data, &mut self.digests)?, input)?;
            }
            Command::Sync => nix::unistd::syncfs(self.data()?)?,
        }
        Ok(Size::default())
    }
}

/// The body of the process.
pub fn run_helper() -> Result<()> {
    let mut socket = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let ((sender, commands), lines) = (std::sync::mpsc::channel(), BufReader::new(socket.try_clone()?).lines());
    std::thread::Builder::new().spawn(move || {
        lines.map_while(Result::ok).for_each(|line| drop(sender.send(line)));
        // The worker has exited, possibly during a command.
        std::process::exit(0)
    })?;
    let mut helper = Helper::default();
    for line in commands {
        let mut reply = |reply: Reply| writeln!(socket, "{}", objects::json!(reply));
        let performed =
            helper.perform(&serde_json::from_str(&line)?, &mut |percent| drop(reply(Reply::Progress(percent))));
        reply(performed.map_or_else(|error| Reply::Failed(format!("{error:#}")), Reply::Done))?;
    }
    Ok(())
}
