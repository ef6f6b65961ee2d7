//! `balsa image`: lists and deletes the images of the built-in registry.

mod login;

use crate::user::{self, Scope};
use anyhow::{Context, Result, ensure};
use cli_support::output::Format;
use cli_support::progress::size;
use cli_support::rest::{self, JSON, Rest};
use client::Access;
use http::Method;
use objects::images::{DOMAIN, is_built_in};
use oci::extension::{IMAGES_PATH, Listing, PRUNE_PATH, Pruned};
use protos::cluster as pb;
use std::time::Duration;

const REQUEST_MAX: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Print the steps with which docker, podman and skopeo push and pull.
    #[command(
        after_help = "Examples:\n  balsa image login\n  balsa image login --cert-dir /etc/docker/certs.d/10.0.0.1:6443"
    )]
    Login(login::Args),
    /// List images, and how many masters have their layers.
    #[command(after_help = "Examples:\n  balsa image list -n shop\n  balsa image list -A -o json")]
    List(Selection),
    /// Delete tags, or manifests with their tags. Layers are collected about an hour later.
    #[command(
        after_help = "Examples:\n  balsa image delete -n shop web:1\n  balsa image delete balsa.internal/shop/web:1"
    )]
    Delete {
        #[command(flatten)]
        scope: Scope,
        /// NAME:TAG or NAME@DIGEST in the namespace, or a full name.
        #[arg(required = true)]
        images: Vec<String>,
        /// Delete an image even if a pod or a template uses it.
        #[arg(long)]
        force: bool,
    },
    /// Remove now what no tag, pod, template, revision or push in progress needs.
    #[command(after_help = "Examples:\n  balsa image prune -n shop")]
    Prune {
        #[command(flatten)]
        selection: Selection,
        /// Also remove the layers of unfinished pushes. A push in progress then fails.
        #[arg(long)]
        unfinished: bool,
    },
}

#[derive(clap::Args)]
pub(crate) struct Selection {
    #[command(flatten)]
    scope: Scope,
    /// Include all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

fn send(access: &Access, method: Method, path: &str) -> Result<Vec<u8>> {
    let (rest, runtime) = (Rest::of(access, REQUEST_MAX)?, cli_support::multi_thread("image", 1)?);
    let response = runtime.block_on(rest.send(method, path, JSON, Default::default()))?;
    ensure!(
        response.headers().contains_key("docker-distribution-api-version"),
        "the cluster has no image registry ({}); it needs Balsa 0.5.0 on all masters",
        response.status()
    );
    ensure!(response.status().is_success(), "{}", rest::message(&response));
    Ok(response.into_body().into())
}

impl Selection {
    fn send(&self, method: Method, path: &str, query: &str) -> Result<Vec<u8>> {
        let access = self.scope.at.access()?;
        let namespace = if self.all_namespaces { "" } else { self.scope.namespace(&access) };
        ensure!(self.all_namespaces || oci::is_component(namespace), "--namespace: {namespace:?} is not a valid name");
        send(&access, method, &format!("{path}?namespace={namespace}&{query}"))
    }

    fn list(&self) -> Result<()> {
        let page = |last: &str| {
            anyhow::Ok(serde_json::from_slice::<Listing>(&self.send(
                Method::GET,
                IMAGES_PATH,
                &format!("last={last}"),
            )?)?)
        };
        let mut listing = page("")?;
        while let (true, Some(last)) = (listing.has_more, listing.images.last()) {
            let next = page(&last.name)?;
            listing.has_more = next.has_more;
            listing.images.extend(next.images);
        }
        if self.output == Format::Json {
            println!("{}", serde_json::to_string_pretty(&listing)?);
            return Ok(());
        }
        let mut rows = vec![["IMAGE", "DIGEST", "SIZE", "COPIES", "AGE"].map(String::from).to_vec()];
        let mut causes = Vec::new();
        for image in listing.images {
            if let (0, Some(user)) = (image.copies, &image.kept_by) {
                causes.push(format!("{} lacks layers, and stays because {user} uses it.", image.name));
            }
            let copies = if image.copies == 0 { "MISSING".into() } else { image.copies.to_string() };
            let age = objects::time::age(Some(&image.pushed), cli_support::now());
            rows.push(vec![image.name, format!("{:.12}", image.digest.hex()), size(image.bytes), copies, age]);
        }
        user::print_table(&rows);
        if !causes.is_empty() {
            println!(
                "{}\n`balsa app prune -n NAMESPACE` drops such old revisions of a deployed project.",
                causes.join("\n")
            );
        }
        eprintln!("The layers use {} of {}.", size(listing.bytes), size(listing.bytes_max));
        Ok(())
    }

    fn prune(&self, unfinished: bool) -> Result<()> {
        let pruned: Pruned =
            serde_json::from_slice(&self.send(Method::POST, PRUNE_PATH, &format!("unfinished={unfinished}"))?)?;
        match self.output {
            Format::Json => println!("{}", serde_json::to_string(&pruned)?),
            Format::Text => println!("removed {} manifests and {} layers", pruned.manifests, pruned.layers),
        }
        Ok(())
    }
}

fn delete(scope: &Scope, names: &[String], force: bool) -> Result<()> {
    let access = scope.at.access()?;
    let parse = |name: &String| {
        let full =
            if is_built_in(name) { name.clone() } else { format!("{DOMAIN}/{}/{name}", scope.namespace(&access)) };
        full.parse::<oci::Image>().with_context(|| format!("{name:?}"))
    };
    for image in names.iter().map(parse).collect::<Result<Vec<_>>>()? {
        send(&access, Method::DELETE, &format!("{}?force={force}", image.path()))?;
        println!("{image} deleted");
    }
    Ok(())
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    match verb {
        Verb::Login(args) => login::run(&args),
        Verb::List(selection) => selection.list(),
        Verb::Delete { scope, images, force } => delete(&scope, &images, force),
        Verb::Prune { selection, unfinished } => selection.prune(unfinished),
    }
}

/// For `balsa status`.
pub(crate) fn status_line(status: &pb::RegistryStatus) -> String {
    let mut line = format!("registry: {} layers, {} of {}", status.layers, size(status.bytes), size(status.bytes_max));
    for (n_layers, problem) in [(status.under_replicated, "have TOO FEW COPIES"), (status.missing, "are MISSING")] {
        if n_layers > 0 {
            line += &format!("; {n_layers} {problem}");
        }
    }
    let is_healthy = status.under_replicated == 0 && status.missing == 0;
    line + if is_healthy { "; all have enough copies" } else { "; see `balsa image list -A`" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_with_too_few_copies_are_reported() {
        let line = |under_replicated, missing| {
            status_line(&pb::RegistryStatus {
                layers: 3,
                bytes: 1 << 20,
                bytes_max: 1 << 30,
                under_replicated,
                missing,
            })
        };
        assert_eq!(line(0, 0), "registry: 3 layers, 1.00 MiB of 1.00 GiB; all have enough copies");
        assert!(line(2, 1).ends_with("; 2 have TOO FEW COPIES; 1 are MISSING; see `balsa image list -A`"));
    }
}
