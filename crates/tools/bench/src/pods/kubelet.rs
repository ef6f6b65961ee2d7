//! The peer: a control plane, containerd and a kubelet.

use super::measure::{self, Figures};
use super::{Options, output};
use crate::kubernetes::Kubernetes;
use anyhow::{Context, Result};
use objects::json;
use reference::node;
use std::path::Path;
use std::time::Duration;

pub(super) fn measure(dir: &Path) -> Result<Figures> {
    Ok(serde_json::from_str(&node::isolated(dir, output)?)?)
}

/// Prints the figures as JSON.
pub(super) async fn measure_inside(options: &Options, dir: &Path) -> Result<()> {
    let kubernetes = Kubernetes::start(&options.peer, "kube-scheduler", &dir.join("control")).await?;
    let mut kubernetes = kubernetes.context("--kubernetes is missing")?;
    node::start(&mut kubernetes.plane, &options.at.balsa, dir, &[]).await?;
    let has_exited = async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            kubernetes.plane.check()?;
        }
    };
    let figures: Result<Figures> = tokio::select! {
        figures = measure::figures(&kubernetes.api, options.pods.into()) => figures,
        exited = has_exited => exited,
    };
    println!("{}", json!(figures?));
    Ok(())
}
