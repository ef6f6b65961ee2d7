//! The formats that a schema can require of a string.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::{Timestamp, validate};
use std::ops::RangeInclusive;

/// Unknown formats are accepted, as in Kubernetes.
pub(crate) fn has_format(format: &str, text: &str) -> bool {
    match format {
        "date-time" | "datetime" => Timestamp::parse(text).is_some(),
        "date" => expression::formatted(format, text).is_some(),
        "duration" => {
            expression::formatted(format, text).is_some()
                || text.starts_with(|c: char| c.is_ascii_digit()) && text.ends_with(['d', 'w'])
        }
        "byte" => BASE64_STANDARD.decode(text).is_ok(),
        "ipv4" => text.parse::<std::net::Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<std::net::Ipv6Addr>().is_ok(),
        "cidr" => text.parse::<ipnet::IpNet>().is_ok(),
        "hexcolor" => {
            let digits = text.strip_prefix('#').unwrap_or(text);
            [3, 6].contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        }
        "hostname" => {
            let is_international = |c: char| !c.is_ascii() && c.is_alphabetic();
            validate::is_dns_subdomain(&text.replace(is_international, "a").to_lowercase())
        }
        "k8s-long-name" => validate::is_dns_subdomain(text),
        "k8s-short-name" => validate::is_dns_label(text),
        "uuid3" | "uuid4" | "uuid5" => {
            has_format("uuid", text) && text.replace('-', "")[12..].starts_with(&format[4..])
        }
        "uuid" => text.replace('-', "").len() == 32 && text.chars().all(|c| c == '-' || c.is_ascii_hexdigit()),
        "mac" if text.contains('.') => {
            [3, 4, 10].contains(&text.split('.').count())
                && text.split('.').all(|part| part.len() == 4 && part.bytes().all(|byte| byte.is_ascii_hexdigit()))
        }
        "mac" => {
            text.split([':', '-']).count() >= 6
                && text.split([':', '-']).all(|part| part.len() == 2 && u8::from_str_radix(part, 16).is_ok())
        }
        "email" => text.rsplit_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty()),
        "uri" => {
            text.starts_with('/')
                || text
                    .split_once(':')
                    .is_some_and(|(scheme, _)| scheme.starts_with(char::is_alphabetic) && !scheme.contains(['/', ' ']))
        }
        "bsonobjectid" => text.len() == 24 && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "rgbcolor" => {
            let channels =
                text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')')).unwrap_or_default().split(',');
            channels.clone().count() == 3 && channels.map(str::trim).all(|channel| channel.parse::<u8>().is_ok())
        }
        "ssn" => text.split(['-', ' ']).map(str::len).eq([3, 2, 4]) && has_checksum(text, 9..=9, 1, |_, digit| digit),
        "isbn" => has_format("isbn10", text) || has_format("isbn13", text),
        "isbn10" => has_checksum(text, 10..=10, 11, |place, digit| (place + 1) * digit),
        "isbn13" => has_checksum(text, 13..=13, 10, |place, digit| (1 + place % 2 * 2) * digit),
        "creditcard" => has_checksum(text, 13..=16, 10, |place, digit| digit + place % 2 * (digit + digit / 5)),
        _ => true,
    }
}

/// Whether the weighted digits add up to a multiple of `modulus`. Places count from the right, and `X` is the digit ten.
fn has_checksum(text: &str, length: RangeInclusive<usize>, modulus: u32, weigh: fn(u32, u32) -> u32) -> bool {
    let digit = |c: char| if c == 'X' && modulus == 11 { Some(10) } else { c.to_digit(10) };
    let digits = text.chars().rev().filter(|c| !"- ".contains(*c)).map(digit);
    if !length.contains(&digits.clone().count()) {
        return false;
    }
    let sum: Option<u32> = (0..).zip(digits).map(|(place, digit)| Some(weigh(place, digit?))).sum();
    sum.is_some_and(|sum| sum.is_multiple_of(modulus))
}

#[cfg(test)]
mod tests {
    use super::has_format;

    #[test]
    fn each_format_tells_a_valid_text_from_a_near_one() {
        for (format, valid, invalid) in [
            ("uuid4", "ABCDEF00-0000-4000-8000-000000000000", "ABCDEF00-0000-3000-8000-000000000000"),
            ("bsonobjectid", "0123456789abcdef01234567", "0123456789abcdef0123456"),
            ("rgbcolor", "rgb(0, 1,255)", "rgb(0,1,256)"),
            ("ssn", "000-12-3456", "000-12-345a"),
            ("isbn", "0-00-000006-X", "0-00-000006-1"),
            ("isbn", "978-0-00-000000-2", "978-0-00-000000-3"),
            ("creditcard", "5555 5555 5555 4444", "5555 5555 5555 4445"),
        ] {
            assert!(has_format(format, valid) && !has_format(format, invalid), "{valid}");
        }
    }
}
