//! The built-in registry and `balsa deploy`, with skopeo, buildah and curl.

mod deploy;
mod masters;
mod pods;

use crate::group::text;
use std::process::Command;

/// The standard output of a program, or all its output if it fails. It uses no proxy.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.envs([("no_proxy", "*"), ("NO_PROXY", "*")]).output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
}
