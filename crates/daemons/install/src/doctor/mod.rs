//! `balsa doctor`: checks a host, and gives a remedy for each problem. It changes no setting.

mod checks;
pub(crate) mod firewall;
mod network;
pub(crate) mod trials;
mod volumes;

use crate::{CONFIG_DIR, Config};
use anyhow::{Result, bail};
use cli_support::output::Format;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub struct Args {
    /// Configuration file of a master or worker. Can be repeated. Default: the files in /etc/balsa, or else the default
    /// settings of both roles.
    #[arg(long)]
    config: Vec<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    Warning,
    Error,
}

#[derive(Debug, Serialize)]
struct Finding {
    role: &'static str,
    check: &'static str,
    level: Level,
    message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
}

impl Finding {
    fn new(level: Level, check: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { role: "host", check, level, message: message.into(), remedy: remedy.into() }
    }

    fn ok(check: &'static str, message: impl Into<String>) -> Finding {
        Finding::new(Level::Ok, check, message, "")
    }
}

/// The settings that `balsa init` and `balsa join` would write.
fn defaults() -> Result<[Config; 2]> {
    let master = serde_json::json!({"name": "", "dataDir": "/var/lib/balsa", "address": "0.0.0.0"});
    let worker =
        serde_json::json!({"name": "", "dataDir": "/var/lib/balsa-worker", "address": "0.0.0.0", "masters": []});
    Ok([Config::Master(serde_json::from_value(master)?), Config::Worker(serde_json::from_value(worker)?)])
}

pub fn run(args: &Args) -> Result<()> {
    let installed = ["master.yaml", "worker.yaml"].map(|name| Path::new(CONFIG_DIR).join(name));
    let paths = match args.config.is_empty() {
        true => installed.into_iter().filter(|path| path.exists()).collect(),
        false => args.config.clone(),
    };
    let (mut findings, mut configs) = (Vec::new(), Vec::new());
    for path in &paths {
        findings.push(match Config::load(path) {
            Ok(config) => {
                configs.push(config);
                Finding::ok("configuration", format!("{} is valid", path.display()))
            }
            Err(error) => Finding::new(
                Level::Error,
                "configuration",
                format!("{error:#}"),
                "Correct the file; see docs/reference/configuration.md.",
            ),
        });
    }
    if paths.is_empty() {
        findings.push(Finding::ok("configuration", "none yet; checking the defaults of both roles"));
        configs.extend(defaults()?);
    }
    findings.push(checks::clock());
    for config in &configs {
        findings.extend(checks::all(config).into_iter().map(|finding| Finding { role: config.role(), ..finding }));
    }
    match args.output {
        Format::Json => println!("{}", serde_json::to_string_pretty(&findings)?),
        Format::Text => findings.iter().for_each(print),
    }
    match findings.iter().filter(|finding| finding.level == Level::Error).count() {
        0 => Ok(()),
        n => bail!("{n} of {} checks failed", findings.len()),
    }
}

fn print(Finding { role, check, level, message, remedy }: &Finding) {
    println!("{:<8} {role:<7} {check:<14} {message}", format!("{level:?}").to_lowercase());
    if !remedy.is_empty() {
        println!("{:9}{remedy}", "");
    }
}
