//! Feeds damaged input to the parsers. `cargo xtask fuzz` runs these for longer.

use crate::datagram::{Datagram, PingId, Probe, REFLECT_BYTES, Receipt};
use crate::frame::{Frame, Header, Welcome};
use crate::subnets::IpHeader;
use bytes::BytesMut;
use std::time::{Duration, Instant};

/// `check` returns whether it accepted the input.
fn fuzz(samples: &[Vec<u8>], check: fn(&[u8]) -> bool) {
    assert!(samples.iter().all(|sample| check(sample)));
    let seconds = std::env::var("BALSA_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());
    let (until, mut n_rejected) = (Instant::now() + Duration::from_secs(seconds), 0_u64);
    for seed in (0..).take_while(|seed| *seed < 20_000 || Instant::now() < until) {
        let mut rng = stdx::Rng::new(seed);
        let mut bytes = samples[rng.below(samples.len() as u64) as usize].clone();
        for _ in 0..=rng.below(4) {
            let at = rng.below(bytes.len() as u64 + 1) as usize;
            let byte = [0, 1, 0x7f, 0xff, rng.next_u64() as u8][rng.below(5) as usize];
            match rng.below(6) {
                0 => bytes.truncate(at),
                1 => drop(bytes.splice(at..at, vec![byte; 1 << rng.below(11)])),
                _ if at < bytes.len() => bytes[at] = byte,
                _ => bytes.push(byte),
            }
        }
        let is_accepted = std::panic::catch_unwind(|| check(&bytes)).unwrap_or_else(|_| panic!("seed {seed}"));
        n_rejected += u64::from(!is_accepted);
    }
    assert!(n_rejected > 0);
}

#[test]
fn datagrams() {
    let (id, address) = (PingId { instance: u64::MAX, sequence: 7 }, "[fd00::1]:9".parse().unwrap());
    let samples = [
        Datagram::Probe {
            sender: [1; 32],
            probe: Probe::Ping { id, has_traffic: true, candidates: vec![address; 12] },
        },
        Datagram::Probe { sender: [1; 32], probe: Probe::Pong { ping: id, instance: 3 } },
        Datagram::Challenge { sender: [1; 32], nonce: 2 },
        Datagram::Reflect { ticket: 1, nonce: 2 },
        Datagram::Reflected { nonce: 2, address },
    ];
    fuzz(&samples.map(|sample| sample.encode(REFLECT_BYTES)), |bytes| {
        let receipt = Receipt::parse(bytes);
        let Ok(parsed) = Datagram::parse(bytes) else { return false };
        if let Some(receipt) = receipt {
            assert_eq!(Receipt::parse(&receipt.append_to(parsed.encode(0))), Some(receipt));
        }
        assert_eq!(Datagram::parse(&parsed.encode(REFLECT_BYTES)), Ok(parsed));
        true
    });
}

#[test]
fn frames() {
    let samples = [
        Header::Register,
        Header::Welcome(Welcome { carries_data: true, seen_at: [10, 0, 0, 1].into(), ticket: 5 }),
        Header::Probe { peer: "a".into() },
        Header::Data { peer: "b".into(), stride: 8.try_into().unwrap() },
    ];
    fuzz(&samples.map(|header| header.frame(&[7; 20]).to_vec()), |bytes| {
        let mut received = BytesMut::from(bytes);
        let taken = Frame::take(&mut received);
        assert!(received.capacity() < 70_000);
        let Ok(Some(frame)) = taken else { return false };
        assert_eq!(Frame::take(&mut frame.header.frame(&frame.payload).into()), Ok(Some(frame)));
        true
    });
}

#[test]
fn ip_headers() {
    let samples = [[&[0x45, 0, 0, 24][..], &[1; 20]].concat(), [&[0x60, 0, 0, 0, 0, 4][..], &[1; 38]].concat()];
    fuzz(&samples, |bytes| {
        let Ok(header) = IpHeader::parse(bytes) else { return false };
        assert_eq!(IpHeader::parse(&bytes[..header.length]), Ok(header));
        true
    });
}
