//! What all kinds of streams to a master share: channel numbers, parameters and failures.

use protos::dispatch as pb;

pub(crate) const STDOUT: u32 = 1;
pub(crate) const CLOSE: u32 = 255;

pub(crate) type Failed = (u16, String);

pub(crate) fn param<'a>(open: &'a pb::OpenStream, name: &str) -> Option<&'a str> {
    open.params.iter().find(|param| param.name == name).map(|param| param.value.as_str())
}
