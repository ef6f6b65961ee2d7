//! A `Disk` that encrypts every value. Keys, which are log indexes and object names, stay in plain text.

use at_rest::Key;
use bytes::Bytes;
use raft_node::{Batch, Disk, Origin, REMEDY, ROWS_START, Row};
use std::io;
use std::sync::Arc;

/// Holds the ID of the key, in plain text. Storage that is not encrypted lacks it.
pub const KEY_ID: &[u8] = b"Mkey-id";
/// The pairs that `copy` holds in memory.
const PAGE: usize = 256;

struct Encrypted {
    inner: Arc<dyn Disk>,
    key: Arc<Key>,
}

/// A view of storage that was written with `key`.
pub fn over(inner: Arc<dyn Disk>, key: Option<&Arc<Key>>) -> Arc<dyn Disk> {
    match key {
        Some(key) => Arc::new(Encrypted { inner, key: key.clone() }),
        None => inner,
    }
}

/// Marks empty storage as written with `key`.
pub fn create(inner: Arc<dyn Disk>, key: Option<&Arc<Key>>) -> io::Result<Arc<dyn Disk>> {
    if let Some(key) = key {
        let mut batch = Batch::default();
        batch.put(KEY_ID, key.id().to_string());
        inner.write(batch, true)?;
    }
    Ok(over(inner, key))
}

/// The pairs in `start..end`, read a page at a time. An error ends them and is left in `failure`.
fn pairs<'a>(
    disk: &'a dyn Disk,
    (start, end): (&[u8], &'a [u8]),
    failure: &'a mut io::Result<()>,
) -> impl Iterator<Item = Vec<Row>> + use<'a> {
    let mut next = start.to_vec();
    std::iter::from_fn(move || {
        let page = disk.scan(&next, end, PAGE).map_err(|error| *failure = Err(error)).ok()?;
        next = [&page.last()?.0[..], &[0]].concat();
        Some(page.into_iter().filter(|(key, _)| key != KEY_ID).map(|(key, value)| (key.into(), Some(value))).collect())
    })
}

/// Copies everything to empty storage, durably. After an error the copy is incomplete and must be discarded.
pub fn copy(from: &dyn Disk, to: &dyn Disk) -> io::Result<()> {
    let (mut of_log, mut of_rows) = (Ok(()), Ok(()));
    for puts in pairs(from, (b"", ROWS_START), &mut of_log) {
        to.write(Batch { puts, ..Batch::default() }, true)?;
    }
    let mut rows = pairs(from, (ROWS_START, &[0xFF]), &mut of_rows).flatten().peekable();
    if rows.peek().is_some() {
        to.write_rows(Origin::Snapshot, &mut rows)?;
    }
    drop(rows);
    of_log.and(of_rows)
}

impl Encrypted {
    fn encrypt(&self, (key, value): Row) -> Row {
        let value = value.map(|value| self.key.encrypt(&key, &value).into());
        (key, value)
    }

    fn decrypt(&self, key: &[u8], value: Bytes) -> io::Result<Bytes> {
        if key == KEY_ID {
            return Ok(value);
        }
        self.key.decrypt(key, &value).map(Bytes::from).ok_or_else(|| {
            let why = format!("the Raft storage is damaged ({} cannot be decrypted); {REMEDY}", key.escape_ascii());
            io::Error::new(io::ErrorKind::InvalidData, why)
        })
    }

    fn decrypt_pair(&self, (key, value): (Bytes, Bytes)) -> io::Result<(Bytes, Bytes)> {
        self.decrypt(&key, value).map(|value| (key, value))
    }
}

impl Disk for Encrypted {
    fn write(&self, batch: Batch, sync: bool) -> io::Result<()> {
        let puts = batch.puts.into_iter().map(|row| self.encrypt(row)).collect();
        self.inner.write(Batch { puts, ..batch }, sync)
    }

    fn write_rows(&self, origin: Origin, rows: &mut dyn Iterator<Item = Row>) -> io::Result<()> {
        self.inner.write_rows(origin, &mut rows.map(|row| self.encrypt(row)))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.inner.get(key)?.map(|value| self.decrypt(key, value)).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], max: usize) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.scan(from, to, max)?.into_iter().map(|pair| self.decrypt_pair(pair)).collect()
    }

    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<(Bytes, Bytes)>> {
        self.inner.last(from, to)?.map(|pair| self.decrypt_pair(pair)).transpose()
    }

    fn flush(&self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use at_rest::Keyring;
    use raft_node::MemoryDisk;

    fn all(disk: &dyn Disk) -> Vec<(Bytes, Bytes)> {
        disk.scan(b"", &[0xFF], usize::MAX).unwrap().into_iter().filter(|(key, _)| key != KEY_ID).collect()
    }

    #[test]
    fn a_copy_has_the_same_pairs_and_no_plain_text() {
        let keys = Keyring::parse(&at_rest::generate()).unwrap();
        let (plain, raw) = (MemoryDisk::default(), Arc::new(MemoryDisk::default()));
        let mut batch = Batch::default();
        (0..600).for_each(|i| batch.put(format!("L{i:04}"), "secret"));
        batch.put("Mvote", "secret");
        plain.write(batch, true).unwrap();
        let mut rows = (0..600).map(|i| (format!("O{i:04}").into_bytes(), Some("secret".into())));
        plain.write_rows(Origin::Checkpoint, &mut rows).unwrap();
        let encrypted = create(raw.clone(), keys.current()).unwrap();
        copy(&plain, &*encrypted).unwrap();
        raw.crash(0);
        assert_eq!(all(&*encrypted), all(&plain));
        assert!(all(&*raw).iter().all(|(_, value)| !value.windows(6).any(|part| part == b"secret")));

        let back = MemoryDisk::default();
        copy(&*encrypted, &back).unwrap();
        assert_eq!((all(&back), back.get(KEY_ID).unwrap()), (all(&plain), None));

        let mut moved = std::iter::once((b"O0599".to_vec(), raw.get(b"O0000").unwrap()));
        raw.write_rows(Origin::Checkpoint, &mut moved).unwrap();
        assert_eq!(copy(&*encrypted, &MemoryDisk::default()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
