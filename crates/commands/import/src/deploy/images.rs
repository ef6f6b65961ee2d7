//! Builds and pushes the images of a project.

use super::{Args, warn};
use anyhow::{Context, Result};
use cli_support::eprintln;
use cli_support::progress::size;
use cli_support::rest::Rest;
use compose::builds::Build;
use compose::{Model, label};
use image_build::{Builder, Package, Packer, Remote, Saved, architecture};
use inventory::Inventory;
use objects::ValueExt;
use objects::kinds::node::{CAPABILITY_DETACHED, has_capability};
use oci::{Image, Reference, Repository};
use std::collections::BTreeSet;

/// The tag of a service's last image. Workloads use digests.
pub(super) fn tag(namespace: &str, name: &str) -> Image {
    Repository { namespace: namespace.into(), name: name.into() }.image(Reference::Tag("deployed".into()))
}

async fn platforms_of_nodes(rest: &Rest) -> Vec<String> {
    let mut cluster = Inventory::default();
    cluster.try_load(rest, &["Node"], "").await;
    let nodes = cluster.all("Node", "").filter(|node| !has_capability(node, CAPABILITY_DETACHED));
    let mut found = BTreeSet::from_iter(nodes.filter_map(|node| node.label("kubernetes.io/arch")));
    if found.is_empty() {
        warn("no node could be listed, so the image is for this host's architecture; choose others with --platform");
        found.insert(architecture(std::env::consts::ARCH));
    }
    found.into_iter().map(|architecture| format!("linux/{architecture}")).collect()
}

/// Writes each image's digest into the model.
pub(super) async fn build(
    args: &Args,
    builds: &[Build],
    model: &mut Model,
    rest: &Rest,
    remote: &Remote,
    packer: &mut Packer<'_>,
) -> Result<Vec<Package>> {
    if builds.is_empty() {
        return Ok(Vec::new());
    }
    remote.require_registry().await?;
    let (builder, mut packages) = (args.builder.map_or_else(Builder::detect, Ok)?, Vec::new());
    for Build { service, recipe, platforms, warnings } in builds {
        let platforms = match [&args.platform, platforms].into_iter().find(|stated| !stated.is_empty()) {
            Some(stated) => stated.clone(),
            None => platforms_of_nodes(rest).await,
        };
        let (tag, mut saved) = (tag(&model.namespace, &label(service)), Vec::new());
        for platform in &platforms {
            eprintln!("Building {} for {platform} with {}", tag.repository.name, builder.program());
            let local_name = format!("localhost/balsa/{}:{}", tag.repository, architecture(platform));
            saved
                .push(builder.build(recipe, &local_name, platform).with_context(|| format!("cannot build {service}"))?);
        }
        warnings.iter().for_each(|warning| warn(&format!("{service}: {warning}")));
        let package =
            packer.pack(tag, &saved).await.with_context(|| format!("cannot prepare the image of {service}"))?;
        model.use_image(
            service,
            &package.image().to_string(),
            &saved.first().map(Saved::settings).unwrap_or_default(),
            &platforms,
        );
        packages.push(package);
    }
    Ok(packages)
}

pub(super) async fn push(packages: &[Package], packer: &mut Packer<'_>) -> Result<()> {
    for package in packages {
        let name = package.image().repository.name;
        // A master can fail with the only copy of a layer, before the manifest is sent.
        let pushed = match packer.push(package).await {
            Err(_) => packer.push(package).await,
            pushed => pushed,
        };
        let n_bytes = pushed.with_context(|| format!("cannot push the image of {name}, so no service was changed"))?;
        if n_bytes > 0 {
            eprintln!("Pushed {name} ({} sent)", size(n_bytes));
        }
    }
    Ok(())
}
