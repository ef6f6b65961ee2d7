//! A position in the log of one container attempt, which moves on across rotated files.

use super::rotation;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Longer than any line, which the runtime splits at 16 KiB.
const BLOCK: usize = 64 << 10;
/// Longer than the time, the stream and the tag of a record.
const HEADER_MAX: u64 = 64;
/// The runtime can finish a write to a rotated file just after it has created the next one.
const HANDOVER: Duration = Duration::from_millis(50);

pub(super) struct Cursor {
    path: PathBuf,
    /// The file that is being read and the later ones that are known. They stay readable even if they are deleted.
    files: VecDeque<File>,
    offset: u64,
    /// The length at which the last of `files` ends for this reader.
    end: Option<u64>,
}

/// All files of a log, oldest first. The current one is opened first, so that a rotation meanwhile loses none.
fn open_all(path: &Path) -> io::Result<VecDeque<File>> {
    let current = File::open(path);
    let inode = current.as_ref().ok().map(File::metadata).transpose()?.map(|meta| meta.ino());
    let rotated = rotation::rotated(path).into_iter().filter_map(|(_, path)| File::open(path).ok());
    let mut files: VecDeque<File> =
        rotated.take_while(|file| file.metadata().ok().map(|meta| meta.ino()) != inode).collect();
    match current {
        Err(error) if files.is_empty() => return Err(error),
        current => files.extend(current.ok()),
    }
    Ok(files)
}

impl Cursor {
    pub(super) fn at_start(path: &Path) -> io::Result<Cursor> {
        Ok(Cursor { path: path.into(), files: open_all(path)?, offset: 0, end: None })
    }

    /// Before the last `n` lines. The runtime stores a long line as several records.
    pub(super) fn at_tail(path: &Path, n: usize) -> io::Result<Cursor> {
        let (mut cursor, mut n_seen, mut block) = (Cursor::at_start(path)?, 0, Vec::new());
        for index in (0..cursor.files.len()).rev() {
            let length = cursor.files[index].metadata()?.len();
            // The end of the record whose start comes next.
            let (mut end, mut record_end) = (length, None);
            while end > 0 {
                let start = end.saturating_sub(BLOCK as u64);
                block.resize((length.min(end + HEADER_MAX) - start) as usize, 0);
                cursor.files[index].read_exact_at(&mut block, start)?;
                let breaks = (0..(end - start) as usize).rev().filter(|at| block[*at] == b'\n');
                for at in breaks.map(|at| at + 1).chain((start == 0).then_some(0)) {
                    let Some(offset) = record_end.replace(start + at as u64) else { continue };
                    if n_seen > 0 && super::is_piece(&block[at..]) {
                        continue;
                    }
                    if n_seen == n {
                        cursor.files.drain(..index);
                        return Ok(Cursor { offset, ..cursor });
                    }
                    n_seen += 1;
                }
                end = start;
            }
        }
        Ok(cursor)
    }

    /// A container can write faster than its log is read, so a read that does not follow needs a fixed end.
    pub(super) fn stop_at_present_end(&mut self) -> io::Result<()> {
        self.end = self.files.back().map(File::metadata).transpose()?.map(|meta| meta.len());
        Ok(())
    }

    /// Adds the files that were created since the last known one.
    fn discover(&mut self) -> io::Result<()> {
        let inode = self.files[0].metadata()?.ino();
        if self.end.is_none() && self.path.metadata().is_ok_and(|meta| meta.ino() != inode) {
            let mut all = open_all(&self.path)?;
            let known = all.iter().position(|file| file.metadata().is_ok_and(|meta| meta.ino() == inode));
            self.files.extend(all.drain(known.map_or(0, |at| at + 1)..));
            std::thread::sleep(HANDOVER);
        }
        Ok(())
    }

    /// The next complete lines; empty if there are none now.
    pub(super) fn read(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let end = match self.end.filter(|_| self.files.len() == 1) {
                Some(end) => end,
                None => self.files[0].metadata()?.len(),
            };
            let mut block = vec![0; end.saturating_sub(self.offset).min(BLOCK as u64) as usize];
            self.files[0].read_exact_at(&mut block, self.offset)?;
            // A block without a line break is damaged, and is passed on so that it cannot stop the reader.
            let whole = block
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(if block.len() == BLOCK { BLOCK } else { 0 }, |last| last + 1);
            if whole > 0 {
                block.truncate(whole);
                self.offset += whole as u64;
                return Ok(block);
            }
            if self.files.len() > 1 {
                self.files.pop_front();
                self.offset = 0;
                continue;
            }
            self.discover()?;
            if self.files.len() == 1 {
                return Ok(Vec::new());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_falls_behind_several_rotations_misses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        std::fs::write(&path, "a\nhalf").unwrap();
        let (mut cursor, mut fixed) = (Cursor::at_start(&path).unwrap(), Cursor::at_start(&path).unwrap());
        fixed.stop_at_present_end().unwrap();
        assert_eq!([cursor.read().unwrap(), cursor.read().unwrap()], [b"a\n".to_vec(), Vec::new()]);
        std::fs::write(&path, "a\nhalf done\n").unwrap();
        for (number, text) in [(1, "b\n"), (2, "c\n")] {
            std::fs::rename(&path, dir.path().join(format!("0.log.{number}"))).unwrap();
            std::fs::write(&path, text).unwrap();
        }
        std::fs::remove_file(dir.path().join("0.log.1")).unwrap();
        let rest = |cursor: &mut Cursor| (0..5).flat_map(|_| cursor.read().unwrap()).collect::<Vec<u8>>();
        assert_eq!((rest(&mut cursor), rest(&mut fixed)), (b"half done\nb\nc\n".to_vec(), b"a\n".to_vec()));
    }

    #[test]
    fn a_tail_starts_at_the_first_piece_of_a_long_line() {
        let dir = tempfile::tempdir().unwrap();
        let (path, long) = (dir.path().join("0.log"), "t stdout P b\nt stdout P c\nt stdout F d\n");
        std::fs::write(&path, format!("t stdout F a\n{long}t stdout F e\n")).unwrap();
        let tail = |n| String::from_utf8(Cursor::at_tail(&path, n).unwrap().read().unwrap()).unwrap();
        assert_eq!(
            [tail(0), tail(1), tail(2)],
            [String::new(), "t stdout F e\n".into(), format!("{long}t stdout F e\n")]
        );
    }
}
