//! Parses the small JSON files that a worker writes without syncing them.

use serde::de::DeserializeOwned;
use std::io;

/// `None` if a power failure has torn the file. Complete JSON of another shape is an error, because it records something.
pub fn unsynced_record<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<Option<T>> {
    match serde_json::from_slice(bytes) {
        Ok(record) => Ok(Some(record)),
        Err(error) if error.is_data() => Err(error.into()),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_torn_file_is_absent() {
        let read = |bytes: &[u8]| unsynced_record::<Vec<u8>>(bytes).map_err(drop);
        assert_eq!(read(b"[1]"), Ok(Some(vec![1])));
        assert_eq!([read(b""), read(b"[1"), read(b"\0\0")], [Ok(None), Ok(None), Ok(None)]);
        assert_eq!(read(b"{}"), Err(()));
    }
}
