//! Rejects the arguments on which the function library would panic.

use crate::evaluate::failed;
use crate::{Error, Val};

/// Rust's formatter panics above 65,535. A double has no more than 1,074 decimal places.
const PRECISION_MAX: usize = 1_100;

/// `values` starts with the target, if the call has one.
pub(crate) fn check(function: &str, values: &[&Val]) -> Result<(), Error> {
    match (function, values) {
        ("format", [Val::String(format), ..]) => precisions(format),
        _ => Ok(()),
    }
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
