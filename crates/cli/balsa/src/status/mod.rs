//! `balsa status`: the problems first, and Raft's details last.

mod margin;
pub(crate) mod masters;
mod overview;

pub(crate) use masters::print_members;

use anyhow::Result;
use cli_support::connection::{self, Where};
use cli_support::output::Format;
use cli_support::problems::List;
use client::Access;
use protos::cluster::cluster_client::ClusterClient;
use protos::cluster::{OverviewRequest, OverviewResponse};

const PROBLEMS_SHOWN: usize = 10;

async fn overview(access: &Access) -> Option<OverviewResponse> {
    let ask = async |channel| ClusterClient::new(channel).overview(OverviewRequest {}).await;
    connection::cluster(access).call(ask).await.ok()
}

pub(crate) fn run(at: &Where, output: Format) -> Result<()> {
    let mut access = at.access()?;
    let status = connection::present_status(&access)?;
    let is_source = |server: &client::Server| {
        status.members.iter().any(|member| member.name == status.answered_by && member.api_addr == server.address)
    };
    // A server that has not responded would cost its timeout again.
    access.servers.sort_by_key(|server| !is_source(server));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (problems, overview) =
        runtime.block_on(async { tokio::join!(List::fetch_or_doubt(&access, ""), overview(&access)) });
    if output == Format::Json {
        let parts = [connection::status_json(&status), problems.to_json()];
        let fields = parts.iter().flat_map(|part| part.as_object()).flatten();
        let document = objects::Value::from_iter(fields.map(|(key, value)| (key.as_str(), value.clone())));
        println!("{document:#}");
        return Ok(());
    }
    let now = cli_support::now();
    println!("{}\n", problems.to_text(PROBLEMS_SHOWN, now));
    let state_backup = status.backup.iter().map(|backup| masters::backup_line(backup, now));
    let registry = Vec::from_iter(status.registry.iter().map(crate::image::status_line));
    for section in overview::sections(overview.as_ref(), state_backup.collect(), now).into_iter().chain([registry]) {
        if !section.is_empty() {
            println!("{}\n", section.join("\n  "));
        }
    }
    masters::print(&status, now);
    Ok(())
}
