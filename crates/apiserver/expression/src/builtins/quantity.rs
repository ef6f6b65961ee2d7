//! Resource quantities of any size. They are exact to a billionth up to 10^29, and approximate above.

use crate::Val;
use crate::evaluate::{Outcome, failed};
use kube_cel::cel::objects::Opaque;
use std::cmp::Ordering;
use std::sync::Arc;

const NANO: i128 = 1_000_000_000;
const BINARY: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const DECIMAL: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];

#[derive(Clone, Copy, Debug)]
struct Quantity {
    billionths: Option<i128>,
    approximate: f64,
    /// It was written in units below one, such as `1000m`. Kubernetes then never takes it for an integer.
    has_fraction: bool,
}

impl Opaque for Quantity {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.Quantity"
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Quantity) -> bool {
        self.compare(other).is_eq()
    }
}

impl Eq for Quantity {}

/// `digits` times 10 to the `power`, rounded away from zero.
fn scaled(digits: i128, power: i32) -> Option<i128> {
    let factor = 10_i128.checked_pow(power.unsigned_abs());
    if power >= 0 {
        return digits.checked_mul(factor?);
    }
    Some(factor.map_or(digits.signum(), |factor| digits / factor + (digits % factor).signum()))
}

impl Quantity {
    fn parse(text: &str) -> Option<Quantity> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let suffix = unsigned.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
        let number = &text[..text.len() - suffix.len()];
        let approximate: f64 = number.parse().ok()?;
        let binary = BINARY.iter().position(|known| *known == suffix).map(|at| 1_i128 << (10 * (at + 1)));
        let power = match DECIMAL.iter().find(|(known, _)| *known == suffix) {
            Some((_, power)) => *power,
            None if binary.is_some() => 0,
            None => suffix.strip_prefix(['e', 'E'])?.parse::<i16>().ok()?.into(),
        };
        let (factor, (whole, fraction)) = (binary.unwrap_or(1), number.split_once('.').unwrap_or((number, "")));
        let digits = format!("{whole}{fraction}").parse::<i128>().ok().and_then(|digits| digits.checked_mul(factor));
        let n_fractional = i32::try_from(fraction.len()).ok()?;
        Some(Quantity {
            billionths: digits.and_then(|digits| scaled(digits, power + 9 - n_fractional)),
            approximate: approximate * factor as f64 * 10_f64.powi(power),
            has_fraction: power < n_fractional && binary.is_none(),
        })
    }

    fn of(value: &Val) -> Option<Quantity> {
        if let Val::Opaque(opaque) = value { opaque.downcast_ref().copied() } else { None }
    }

    fn compare(&self, other: &Quantity) -> Ordering {
        match self.billionths.zip(other.billionths) {
            Some((own, other)) => own.cmp(&other),
            None => self.approximate.total_cmp(&other.approximate),
        }
    }

    fn integer(self) -> Option<i64> {
        let whole = self.billionths.filter(|billionths| billionths % NANO == 0 && !self.has_fraction)?;
        (whole / NANO).try_into().ok()
    }

    fn plus(self, other: Quantity, sign: i8) -> Val {
        let exact = self.billionths.zip(other.billionths);
        Val::Opaque(Arc::new(Quantity {
            billionths: exact.and_then(|(own, other)| own.checked_add(other.checked_mul(sign.into())?)),
            approximate: self.approximate + other.approximate * f64::from(sign),
            has_fraction: self.has_fraction || other.has_fraction,
        }))
    }
}

pub(super) fn call(name: &str, values: &[Val]) -> Option<Outcome> {
    match (name, values) {
        ("isQuantity", [Val::String(text)]) => return Some(Ok(Val::Bool(Quantity::parse(text).is_some()))),
        ("quantity", [Val::String(text)]) => {
            let parsed = Quantity::parse(text).ok_or_else(|| failed(format!("{text:?} is not a quantity")));
            return Some(parsed.map(|quantity| Val::Opaque(Arc::new(quantity))));
        }
        _ => {}
    }
    let own = Quantity::of(values.first()?)?;
    let whole =
        |n: i64| Quantity { billionths: Some(i128::from(n) * NANO), approximate: n as f64, has_fraction: false };
    let other = match &values[1..] {
        [] => None,
        [Val::Int(n)] if ["add", "sub"].contains(&name) => Some(whole(*n)),
        [other] => Some(Quantity::of(other)?),
        _ => return None,
    };
    Some(Ok(match (name, other) {
        ("isInteger", None) => Val::Bool(own.integer().is_some()),
        ("asInteger", None) => {
            return Some(own.integer().map(Val::Int).ok_or_else(|| failed("cannot convert value to integer")));
        }
        ("asApproximateFloat", None) => Val::Float(own.approximate),
        ("sign", None) => Val::Int(own.compare(&whole(0)) as i64),
        ("add", Some(other)) => own.plus(other, 1),
        ("sub", Some(other)) => own.plus(other, -1),
        ("compareTo", Some(other)) => Val::Int(own.compare(&other) as i64),
        ("isGreaterThan", Some(other)) => Val::Bool(own.compare(&other).is_gt()),
        ("isLessThan", Some(other)) => Val::Bool(own.compare(&other).is_lt()),
        _ => return None,
    }))
}
