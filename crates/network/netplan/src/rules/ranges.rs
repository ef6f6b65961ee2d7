//! Long lists of networks and ports as interval sets.
//!
//! One rule for each combination would take their product, and the kernel limits a rule to 128 expressions.

use crate::nft::{Family, Items, digest_name};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Up to this many networks or ports are written into rules.
pub(super) const INLINE_MAX: usize = 4;

/// The first and the last value.
pub(super) type Range = (u128, u128);

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

pub(super) fn of_network(network: &IpNet) -> Range {
    (number(network.network()), number(network.broadcast()))
}

/// The same values as sorted ranges that neither overlap nor touch, which a set requires.
pub(super) fn merged(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort_unstable();
    let mut merged: Vec<Range> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// The parts of a range that no hole covers.
pub(super) fn without((mut first, last): Range, holes: Vec<Range>) -> Vec<Range> {
    let mut parts = Vec::new();
    for (hole_first, hole_last) in merged(holes) {
        if hole_last < first || hole_first > last {
            continue;
        }
        if hole_first > first {
            parts.push((first, hole_first - 1));
        }
        if hole_last >= last {
            return parts;
        }
        first = hole_last + 1;
    }
    parts.push((first, last));
    parts
}

/// The set is named after its content and never changes, because the kernel rejects some changes of intervals.
fn add_set(items: &mut Items, family: Family, ty: &str, ranges: Vec<Range>, show: impl Fn(u128) -> String) -> String {
    let element =
        |(first, last): Range| if first == last { show(first) } else { format!("{}-{}", show(first), show(last)) };
    let elements: Vec<String> = merged(ranges).into_iter().map(element).collect();
    let name = digest_name("ranges", &format!("{ty} {}", elements.join(",")));
    items.set(family, &name, format!("type {ty}; flags interval"));
    elements.iter().for_each(|element| items.element(family, &name, element, ""));
    name
}

/// Adds a set of addresses of one family, and returns its name.
pub(super) fn address_set(items: &mut Items, family: Family, ranges: Vec<Range>) -> String {
    add_set(items, family, family.address_type(), ranges, |value| match family {
        Family::V4 => Ipv4Addr::from_bits(value as u32).to_string(),
        Family::V6 => Ipv6Addr::from_bits(value).to_string(),
    })
}

pub(super) fn port_set(items: &mut Items, family: Family, ranges: Vec<Range>) -> String {
    add_set(items, family, "inet_service", ranges, |port| port.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use stdx::Rng;

    #[test]
    fn ranges_contain_exactly_the_values_outside_the_holes() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            // The values end at the largest IPv6 address.
            let value = |offset: u64| u128::MAX - 31 + u128::from(offset);
            let mut draw = || {
                let first = rng.below(32);
                (value(first), value(first + rng.below(32 - first)))
            };
            let (range, holes) = (draw(), vec![draw(), draw(), draw()]);
            let parts = merged(without(range, holes.clone()));
            let has = |ranges: &[Range], x: u128| ranges.iter().any(|(first, last)| (*first..=*last).contains(&x));
            for x in (0..32).map(value) {
                assert_eq!(has(&parts, x), has(&[range], x) && !has(&holes, x), "seed {seed}");
            }
        }
    }
}
