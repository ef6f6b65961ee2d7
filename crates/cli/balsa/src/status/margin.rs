//! The lines of `balsa status` that say how close the masters are to losing their quorum.

use cli_support::connection::clock_offset_ms;
use objects::Timestamp;
use protos::cluster as pb;

/// Far more than a request takes, and than synchronized clocks differ by.
const CLOCK_OFFSET_MAX_MS: u64 = 60_000;

pub(crate) fn lines(status: &pb::StatusResponse, now: Timestamp) -> Vec<String> {
    let margin = status.margin.map(|margin| match margin {
        ..0 => "NO QUORUM: too few masters are reachable and caught up".to_string(),
        0 => "no master may fail".into(),
        1 => "1 more master may fail".into(),
        n => format!("{n} more masters may fail"),
    });
    let skew = |member: &pb::Member| {
        let ms = clock_offset_ms(member, now).filter(|ms| ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS)?;
        let (name, seconds, way) =
            (&member.name, ms.unsigned_abs() / 1_000, if ms > 0 { "ahead of" } else { "behind" });
        Some(format!("the clock of {name} is {seconds} s {way} this host's; correct the one that is wrong"))
    };
    margin.into_iter().chain(status.members.iter().filter_map(skew)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_and_wrong_clocks_are_printed() {
        let of = |margin, clock_ms| {
            let members = vec![pb::Member { name: "m1".into(), clock_ms, ..Default::default() }];
            lines(&pb::StatusResponse { margin, members, ..Default::default() }, Timestamp(100_000))
        };
        assert!(of(None, None).is_empty(), "an older master reports neither");
        assert_eq!(of(Some(1), Some(160_000)), ["1 more master may fail"]);
        assert_eq!(
            of(Some(0), Some(0)),
            ["no master may fail", "the clock of m1 is 100 s behind this host's; correct the one that is wrong"]
        );
        assert!(of(Some(-1), None)[0].starts_with("NO QUORUM"));
    }
}
