//! Rejects the arguments on which the function library would panic.

use crate::evaluate::failed;
use crate::{Error, Val};
use std::collections::HashSet;

/// Rust's formatter panics above 65,535. A double has no more than 1,074 decimal places.
const PRECISION_MAX: usize = 1_100;

/// `values` starts with the target, if the call has one.
pub(crate) fn check(function: &str, values: &[&Val]) -> Result<(), Error> {
    match (function, values) {
        ("format", [Val::String(format), ..]) => precisions(format),
        ("sort", [Val::List(items)]) if !have_total_order(items) => {
            Err(failed("sort: the items must have one comparable type, and must not be NaN"))
        }
        _ => Ok(()),
    }
}

fn have_total_order(items: &[Val]) -> bool {
    let types: HashSet<_> = items.iter().map(std::mem::discriminant).collect();
    items.len() < 2 || (types.len() == 1 && items.iter().all(|item| item.partial_cmp(item).is_some()))
}

fn precisions(format: &str) -> Result<(), Error> {
    for clause in format.split("%.").skip(1) {
        let digits = clause.split(|c: char| !c.is_ascii_digit()).next().unwrap_or("");
        if !digits.is_empty() && !digits.parse().is_ok_and(|precision: usize| precision <= PRECISION_MAX) {
            return Err(failed(format!("format: the precision may not be more than {PRECISION_MAX}")));
        }
    }
    Ok(())
}
