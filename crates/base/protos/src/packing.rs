//! Compression of the values of feed entries. A value is JSON, so it never starts like a gzip stream.

use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use prost::bytes::Bytes;
use std::io::Read;

const GZIP: [u8; 2] = [0x1f, 0x8b];
/// A shorter value is not worth the compressor's setup.
const PACKED_FROM_BYTES: usize = 1 << 10;

/// Compresses a long value, and returns a short one unchanged.
pub fn pack(value: &Bytes) -> Bytes {
    let mut packed = Vec::new();
    if value.len() < PACKED_FROM_BYTES
        || GzEncoder::new(&value[..], Compression::new(4)).read_to_end(&mut packed).is_err()
    {
        return value.clone();
    }
    packed.into_boxed_slice().into()
}

/// Reverses `pack`. A damaged value stays as it is, and then fails to parse like any other.
pub fn unpack(value: &Bytes) -> Bytes {
    let mut plain = Vec::new();
    if !value.starts_with(&GZIP) || GzDecoder::new(&value[..]).read_to_end(&mut plain).is_err() {
        return value.clone();
    }
    plain.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_values_are_compressed() {
        let (short, long) = (Bytes::from("{}"), Bytes::from(format!("[{}0]", "12345,".repeat(500))));
        assert_eq!(pack(&short), short);
        assert!(pack(&long).len() < long.len() / 10);
        assert_eq!([unpack(&short), unpack(&pack(&long))], [short, long]);
    }
}
