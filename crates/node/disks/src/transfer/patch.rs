//! Updates the copy of a large file by comparing its blocks at the same offsets, which is how databases and disk images
//! change. rsync also looks for shifted data, and is several times slower for that.
//!
//! The target sends the ID of a file, the number of its blocks and their digests. The source responds with the offset and
//! the bytes of each block that differs, and ends with `COMPLETE` and the file's time, or with `INCOMPLETE`. A file that is not
//! completed keeps a wrong time, so rsync copies it.

use super::changes::{Large, Scan, Stale};
use super::tree::{Id, shortened};
use anyhow::{Context, Result, ensure};
use rustix::fs::{Timespec, Timestamps, UTIME_OMIT};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::time::{Duration, Instant};

/// The size of a page of PostgreSQL.
const BLOCK_BYTES: u64 = 8 << 10;
const BUFFER_BYTES: usize = 128 << 10;
/// A file counts as shifted if this fraction of it differs in a row.
const SHIFTED_DIVISOR: u64 = 8;
const COMPLETE: u64 = u64::MAX;
const INCOMPLETE: u64 = u64::MAX - 1;
/// How much of the time without data can be made up by a burst.
const BURST: Duration = Duration::from_millis(100);

/// Keeps the received bytes below a rate.
struct Pace {
    bytes_per_second: u64,
    due: Instant,
}

impl Pace {
    fn wait_for(&mut self, n_bytes: usize) {
        let now = Instant::now();
        let duration = Duration::from_secs_f64(n_bytes as f64 / self.bytes_per_second.max(1) as f64);
        self.due = self.due.max(now - BURST) + duration;
        std::thread::sleep(self.due.saturating_duration_since(now));
    }
}

fn read_number(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn read_id(input: &mut impl Read) -> io::Result<Id> {
    let mut id = Id::default();
    input.read_exact(&mut id)?;
    Ok(id)
}

/// The part of `buffer` for the block at `offset`, in a file of `size` bytes.
fn block_at(buffer: &mut [u8], offset: u64, size: u64) -> &mut [u8] {
    &mut buffer[..(size - offset).min(BLOCK_BYTES) as usize]
}

fn digest(block: &[u8]) -> Id {
    shortened(Sha256::new_with_prefix(block))
}

/// `None` if a pod has put something else at its path.
fn open_scanned(large: &Large) -> Option<(File, [i64; 2])> {
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags).open(&large.path).ok()?;
    let meta = file.metadata().ok()?;
    (meta.is_file() && (meta.dev(), meta.ino()) == large.inode).then(|| (file, [meta.mtime(), meta.mtime_nsec()]))
}

/// Returns the file's time, unless it is left to rsync: it cannot be read, or so many blocks in a row differ that its data
/// may have shifted.
fn send_file(
    large: &Large,
    known: &mut impl Iterator<Item = io::Result<Id>>,
    output: &mut impl Write,
) -> io::Result<Option<[i64; 2]>> {
    let Some((file, modified)) = open_scanned(large) else { return Ok(None) };
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    let mut buffer = [0; BLOCK_BYTES as usize];
    let mut n_differing = 0;
    for offset in (0..large.size).step_by(BLOCK_BYTES as usize) {
        let block = block_at(&mut buffer, offset, large.size);
        if file.read_exact(block).is_err() {
            return Ok(None);
        }
        match known.next().transpose()? {
            Some(known) if known == digest(block) => {
                n_differing = 0;
                continue;
            }
            Some(_) if n_differing * BLOCK_BYTES > large.size / SHIFTED_DIVISOR => return Ok(None),
            Some(_) => n_differing += 1,
            None => {}
        }
        output.write_all(&offset.to_le_bytes())?;
        output.write_all(block)?;
    }
    Ok(Some(modified))
}

/// On the source.
pub(super) fn send(scan: &Scan, connection: &TcpStream) -> Result<()> {
    let files: HashMap<Id, &Large> = scan.large.iter().map(|large| (large.id, large)).collect();
    let mut input = BufReader::new(connection);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, connection);
    while !input.fill_buf()?.is_empty() {
        let large = files.get(&read_id(&mut input)?).context("the other worker has asked for an unknown file")?;
        let n_blocks = read_number(&mut input)?;
        let mut known = (0..n_blocks).map(|_| read_id(&mut input));
        let modified = send_file(large, &mut known, &mut output)?;
        known.try_for_each(|digest| digest.map(drop))?;
        match modified {
            Some([seconds, nanoseconds]) => output
                .write_all(&[COMPLETE.to_le_bytes(), seconds.to_le_bytes(), nanoseconds.to_le_bytes()].concat())?,
            None => output.write_all(&INCOMPLETE.to_le_bytes())?,
        }
        output.flush()?;
    }
    Ok(())
}

/// A block is written only after its digest was sent.
fn send_digests(files: &[Stale], output: impl Write) -> Result<()> {
    let mut output = BufWriter::new(output);
    let mut buffer = [0; BLOCK_BYTES as usize];
    for stale in files {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(&stale.path)?);
        output.write_all(&stale.id)?;
        output.write_all(&stale.kept_size.div_ceil(BLOCK_BYTES).to_le_bytes())?;
        for offset in (0..stale.kept_size).step_by(BLOCK_BYTES as usize) {
            let block = block_at(&mut buffer, offset, stale.kept_size);
            file.read_exact(block)?;
            output.write_all(&digest(block))?;
        }
    }
    Ok(output.flush()?)
}

/// `advance` is called with the offset of each block, and its size.
fn receive_file(stale: &Stale, input: &mut impl Read, mut advance: impl FnMut(u64, usize)) -> Result<()> {
    let file = File::options().write(true).open(&stale.path)?;
    let mut modified = Timespec { tv_sec: file.metadata()?.mtime(), tv_nsec: 0 };
    let mut buffer = [0; BLOCK_BYTES as usize];
    // rsync deletes the files that are gone, and then has room for the rest.
    let mut has_room = true;
    loop {
        match read_number(input)? {
            INCOMPLETE => break,
            COMPLETE => {
                let tv_sec = read_number(input)?.cast_signed();
                let tv_nsec = read_number(input)?.cast_signed();
                if has_room {
                    modified = Timespec { tv_sec, tv_nsec };
                }
                break;
            }
            offset => {
                ensure!(offset < stale.size, "the other worker has sent a block beyond the end of its file");
                let block = block_at(&mut buffer, offset, stale.size);
                input.read_exact(block)?;
                match file.write_all_at(block, offset) {
                    Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                        has_room = false;
                    }
                    written => written?,
                }
                advance(offset, block.len());
            }
        }
    }
    let last_access = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    Ok(rustix::fs::futimens(&file, &Timestamps { last_access, last_modification: modified })?)
}

fn receive_files(files: &[Stale], input: impl Read, mut pace: Pace, progress: &mut dyn FnMut(u64)) -> Result<()> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
    let mut n_compared: u64 = 0;
    for stale in files {
        receive_file(stale, &mut input, |offset, n_bytes| {
            pace.wait_for(n_bytes);
            progress(n_compared.saturating_add(offset));
        })?;
        n_compared = n_compared.saturating_add(stale.size);
    }
    Ok(())
}

/// On the target. `progress` is called with the number of bytes that have been compared.
pub(super) fn receive(
    files: &[Stale],
    connection: &TcpStream,
    bytes_per_second: u64,
    progress: &mut dyn FnMut(u64),
) -> Result<()> {
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| {
            let sent = send_digests(files, connection);
            drop(connection.shutdown(Shutdown::Write));
            sent
        });
        let received = receive_files(files, connection, Pace { bytes_per_second, due: Instant::now() }, progress);
        if received.is_err() {
            // The other thread may be waiting for room in the socket.
            drop(connection.shutdown(Shutdown::Both));
        }
        let sent = sending.join().ok().context("the thread that reads the copy has panicked")?;
        received.and(sent).context("cannot update a file of the copy")
    })
}
