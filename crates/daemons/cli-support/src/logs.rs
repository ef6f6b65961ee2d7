//! Runs a log search, and resumes it on another master.

use crate::connection::cluster;
use anyhow::{Result, bail};
use client::Access;
use protos::observe::observe_client::ObserveClient;
use protos::observe::{LogLine, SearchLogsRequest};
use std::time::{Duration, Instant};

const RECONNECT_AFTER: Duration = Duration::from_millis(500);
const RECONNECT_FOR: Duration = Duration::from_secs(60);

pub async fn search(
    access: &Access,
    mut request: SearchLogsRequest,
    mut receive: impl FnMut(&[LogLine]),
) -> Result<()> {
    let (client, mut is_incomplete) = (cluster(access), false);
    let mut interrupted: Option<Instant> = None;
    loop {
        let opened = client.call(async |channel| ObserveClient::new(channel).search_logs(request.clone()).await).await;
        if opened.is_err() && interrupted.is_some_and(|since| since.elapsed() < RECONNECT_FOR) {
            tokio::time::sleep(RECONNECT_AFTER).await;
            continue;
        }
        let mut batches = opened?;
        let error = loop {
            let batch = match batches.message().await {
                Ok(Some(batch)) => batch,
                Ok(None) if is_incomplete => bail!("the result is incomplete"),
                Ok(None) => return Ok(()),
                Err(status) => break status,
            };
            batch.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            is_incomplete |= !batch.warnings.is_empty();
            receive(&batch.lines);
            request.since_ns = batch.lines.last().map_or(request.since_ns, |last| last.time_ns + 1);
        };
        eprintln!("warning: the stream was interrupted ({}); resuming", error.message());
        interrupted = Some(Instant::now());
        tokio::time::sleep(RECONNECT_AFTER).await;
    }
}
