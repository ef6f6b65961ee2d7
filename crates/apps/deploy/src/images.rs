//! Builds and pushes the images of a project.

use crate::args::Args;
use crate::project::Project;
use crate::release::History;
use crate::warn;
use anyhow::{Context, Result, anyhow};
use cli_support::eprintln;
use cli_support::progress::size;
use compose::builds::Build;
use compose::images::Resolved;
use compose::label;
use image_build::{Builder, NoRoom, Package, Packer, Recipe, Saved, architecture};
use inventory::Inventory;
use objects::ValueExt;
use objects::compose::FILES_DIRECTORY;
use objects::kinds::node::{CAPABILITY_DETACHED, has_capability};
use oci::{Image, Reference, Repository};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The images that this run has made.
pub(crate) struct Images<'a> {
    project: &'a Project,
    packer: Packer<'a>,
    packages: Vec<Package>,
    /// Of the nodes, or of `--platform`.
    platforms: Vec<String>,
    /// By the name of a service in the file.
    pub(crate) built: BTreeMap<String, Resolved>,
    /// By a directory, as the file writes it.
    pub(crate) directories: BTreeMap<String, String>,
}

/// The tag of a repository's current image. Workloads use digests.
pub(crate) fn tag(repository: &Repository) -> Image {
    repository.image(Reference::Tag("deployed".into()))
}

fn platforms_of_nodes(cluster: &Inventory) -> Vec<String> {
    let nodes = cluster.all("Node", "").filter(|node| !has_capability(node, CAPABILITY_DETACHED));
    let found = BTreeSet::from_iter(nodes.filter_map(|node| node.label("kubernetes.io/arch")));
    found.into_iter().map(|architecture| format!("linux/{architecture}")).collect()
}

/// The flags that the command adds to every build. They follow those of the file, and so take precedence.
fn flags(args: &Args) -> Result<Vec<String>> {
    let mut flags = Vec::from_iter(args.pull.then(|| "--pull".to_string()));
    for argument in &args.build_arg {
        let inherited = || std::env::var(argument).map(|value| format!("{argument}={value}"));
        let pair = if argument.contains('=') { Ok(argument.clone()) } else { inherited() };
        flags.push(format!(
            "--build-arg={}",
            pair.context("--build-arg: an argument has no value, and is not in the environment")?
        ));
    }
    Ok(flags)
}

fn build_all(builder: Builder, recipe: &Recipe, repository: &Repository, platforms: &[String]) -> Result<Vec<Saved>> {
    let build = |platform: &String| {
        eprintln!("Building {} for {platform} with {}", repository.name, builder.program());
        builder.build(recipe, &format!("localhost/balsa/{repository}:{}", architecture(platform)), platform)
    };
    platforms.iter().map(build).collect()
}

impl<'a> Images<'a> {
    pub(crate) fn new(project: &'a Project, args: &Args, cluster: &Inventory) -> Images<'a> {
        let platforms = if args.platform.is_empty() { platforms_of_nodes(cluster) } else { args.platform.clone() };
        let packer = Packer::new(&project.cluster.registry);
        Images {
            project,
            packer,
            packages: Vec::new(),
            platforms,
            built: BTreeMap::new(),
            directories: BTreeMap::new(),
        }
    }

    fn platforms(&mut self) -> Vec<String> {
        if self.platforms.is_empty() {
            warn(
                "no node could be listed, so the image is for this host's architecture; choose others with --platform",
            );
            self.platforms.push(format!("linux/{}", architecture(std::env::consts::ARCH)));
        }
        self.platforms.clone()
    }

    fn tag(&self, name: String) -> Image {
        tag(&Repository { namespace: self.project.namespace.clone(), name })
    }

    /// Returns the image's name by digest.
    async fn pack(&mut self, tag: Image, saved: &[Saved]) -> Result<String> {
        let package = self.packer.pack(tag, saved).await?;
        Ok(self.packages.push_mut(package).image().to_string())
    }

    pub(crate) async fn build(&mut self, builds: Vec<Build>, args: &Args) -> Result<()> {
        if builds.is_empty() {
            return Ok(());
        }
        self.project.cluster.registry.require_registry().await?;
        let (builder, flags) = (Builder::choose(args.builder)?, flags(args)?);
        // Services with the same `build` keep their own repositories, so that renaming one does not restart the others.
        let mut done: Vec<(Recipe, Vec<String>, Vec<Saved>)> = Vec::new();
        for Build { service, mut recipe, platforms, warnings, users } in builds {
            recipe.flags.extend(flags.iter().cloned());
            recipe.is_quiet = !args.rollout.verbose;
            let platforms =
                if platforms.is_empty() || !args.platform.is_empty() { self.platforms() } else { platforms };
            let tag = self.tag(label(&service));
            let position = done.iter().position(|(other, others, _)| *other == recipe && *others == platforms);
            let saved = match position.and_then(|position| done.get(position)) {
                Some((.., saved)) => saved,
                None => {
                    let saved = build_all(builder, &recipe, &tag.repository, &platforms);
                    &done
                        .push_mut((
                            recipe,
                            platforms.clone(),
                            saved.with_context(|| format!("cannot build {service}"))?,
                        ))
                        .2
                }
            };
            warnings.iter().for_each(|warning| warn(&format!("{service}: {warning}")));
            let name = self.pack(tag, saved).await.with_context(|| format!("cannot prepare the image of {service}"))?;
            let settings = saved.first().map(Saved::settings).unwrap_or_default();
            let image = Resolved { name, settings, platforms, ..Resolved::default() };
            self.built.extend(users.into_iter().map(|user| (user, image.clone())));
        }
        Ok(())
    }

    /// For a directory that is mounted read-only, and does not fit into a Secret.
    pub(crate) async fn add_directory(&mut self, written: &str, path: &Path) -> Result<()> {
        let saved = image_build::image_of_directory(path, FILES_DIRECTORY, &self.platforms());
        let saved = saved.with_context(|| format!("cannot mount {written}"))?;
        let name = self.pack(self.tag(format!("files/{}", label(written))), &saved).await?;
        self.directories.insert(written.into(), name);
        Ok(())
    }

    /// Those that the registry does not have yet.
    pub(crate) fn names(&self) -> BTreeSet<Image> {
        self.packages.iter().map(Package::image).collect()
    }

    pub(crate) async fn push(&mut self, history: &History) -> Result<()> {
        for package in &self.packages {
            let name = &package.tag().repository.name;
            // A master can fail with the only copy of a layer, before the manifest is sent.
            let pushed = match self.packer.push(package).await {
                Err(_) => self.packer.push(package).await,
                pushed => pushed,
            };
            let older = Vec::from_iter(history.succeeded().skip(1).map(|release| release.number.to_string()));
            let explain = |error: anyhow::Error| match error.downcast_ref::<NoRoom>() {
                Some(full) => anyhow!(
                    "{full}. The project's old revisions{} keep their images; `balsa app prune --keep 1` drops them",
                    if older.is_empty() { String::new() } else { format!(" and the releases {}", older.join(", ")) }
                ),
                None => error,
            };
            let n_bytes = pushed.map_err(explain).with_context(|| format!("cannot push the image of {name}"))?;
            if n_bytes > 0 {
                eprintln!("Pushed {name} ({} sent)", size(n_bytes));
            }
        }
        Ok(())
    }
}
