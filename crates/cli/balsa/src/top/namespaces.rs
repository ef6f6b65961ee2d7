//! `balsa top namespaces`: the CPU time and the storage that each namespace takes from the control plane.

use crate::user::print_table;
use anyhow::Result;
use cli_support::connection::{Where, call, cluster_status};
use cli_support::output::Format;
use client::Access;
use objects::{Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::{NamespaceUsage, NamespacesRequest};
use std::collections::BTreeMap;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    at: Where,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

fn ask(access: &Access) -> Result<Vec<NamespaceUsage>> {
    let response = call(access, async |channel| {
        ObserveClient::new(channel).max_decoding_message_size(64 << 20).namespaces(NamespacesRequest {}).await
    })?;
    Ok(response.namespaces)
}

/// The response of each master that is reachable. Each one counts only its own CPU time.
fn ask_masters(access: &Access) -> Result<Vec<Vec<NamespaceUsage>>> {
    let first = ask(access)?;
    let members = match cluster_status(access) {
        Ok(status) => status.members,
        Err(error) => {
            eprintln!("warning: cannot list the masters, so the CPU time is that of one master: {error}");
            return Ok(vec![first]);
        }
    };
    let mut responses = Vec::new();
    for member in members {
        match ask(&access.at(&member.api_addr)) {
            Ok(response) => responses.push(response),
            Err(_) => {
                eprintln!(
                    "warning: {} did not respond at {}, so its CPU time may be missing",
                    member.name, member.api_addr
                )
            }
        }
    }
    Ok(if responses.is_empty() { vec![first] } else { responses })
}

/// Adds up the CPU time, and sorts by recent CPU time and then by size.
fn merge(responses: Vec<Vec<NamespaceUsage>>) -> Vec<NamespaceUsage> {
    let mut by_name: BTreeMap<String, NamespaceUsage> = BTreeMap::new();
    for one in responses.into_iter().flatten() {
        let sum = by_name.entry(one.name.clone()).or_default();
        sum.api_cores += one.api_cores;
        sum.controller_cores += one.controller_cores;
        sum.scheduler_cores += one.scheduler_cores;
        sum.cpu_seconds += one.cpu_seconds;
        (sum.name, sum.objects, sum.stored_bytes) = (one.name, one.objects, one.stored_bytes);
    }
    let mut all: Vec<NamespaceUsage> = by_name.into_values().collect();
    all.sort_by_key(|one| {
        std::cmp::Reverse((milli(one.api_cores + one.controller_cores + one.scheduler_cores), one.stored_bytes))
    });
    all
}

fn milli(cores: f64) -> u64 {
    (cores * 1e3).round() as u64
}

fn document(one: &NamespaceUsage) -> Value {
    json!({
        "name": one.name, "apiCores": one.api_cores, "controllerCores": one.controller_cores,
        "schedulerCores": one.scheduler_cores, "cpuSeconds": one.cpu_seconds, "objects": one.objects,
        "storedBytes": one.stored_bytes,
    })
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let all = merge(ask_masters(&args.at.access()?)?);
    if matches!(args.output, Format::Json) {
        println!("{:#}", json!({"namespaces": all.iter().map(document).collect::<Value>()}));
        return Ok(());
    }
    let header = ["NAMESPACE", "API", "CONTROLLERS", "SCHEDULER", "CPU-TOTAL", "OBJECTS", "STORED"];
    let mut rows = vec![Vec::from(header.map(String::from))];
    for one in all {
        let mut row = vec![one.name];
        row.extend(
            [one.api_cores, one.controller_cores, one.scheduler_cores].map(|cores| format!("{}m", milli(cores))),
        );
        row.push(format!("{:.1}s", one.cpu_seconds));
        row.push(one.objects.to_string());
        row.push(format!("{}Ki", one.stored_bytes.div_ceil(1 << 10)));
        rows.push(row);
    }
    print_table(&rows);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_is_summed_over_the_masters_and_size_is_not() {
        let usage = |name: &str, api_cores| NamespaceUsage {
            name: name.into(),
            api_cores,
            stored_bytes: 7,
            ..Default::default()
        };
        let merged = merge(vec![vec![usage("a", 0.5), usage("b", 0.25)], vec![usage("a", 0.0), usage("b", 0.5)]]);
        assert_eq!(merged, [usage("b", 0.75), usage("a", 0.5)]);
    }
}
