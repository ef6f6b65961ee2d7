//! `balsa deploy` and `balsa app`: each change to a project is a release, which works or is rolled back.
//!
//! The pure stages are `render` (files to objects), `plan` (objects to ordered steps), `guards` (changes that the user did not
//! ask for), `progress` (whether a version works) and `baseline` (what a failure returns to). `command` runs them for a deploy,
//! and `transaction` for every kind of release. docs/internals/deploy.md has the reasons.

pub mod app;
mod apply;
mod args;
mod baseline;
mod check;
mod command;
mod diff;
mod environment;
mod guards;
mod hosts;
mod images;
mod index;
mod isolation;
mod kind;
mod lock;
mod merge;
mod nodes;
mod object;
mod old_values;
mod origin;
mod plan;
mod ports;
mod progress;
mod project;
mod quota;
mod release;
mod renames;
mod render;
mod request;
mod retention;
mod rollback;
mod setup;
mod stock;
#[cfg(test)]
mod tests;
mod traces;
mod transaction;
mod urls;
mod variables;

pub use args::Args;

fn warn(text: &str) {
    cli_support::eprintln!("warning: {}", cli_support::text::printable(text));
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    block_on(command::deploy(args))
}
