//! Finds the digest and the settings of each image that a project names and does not build.

use crate::check::{self, Trial};
use crate::object::{self, LiveState};
use crate::project::Project;
use crate::render::DesiredState;
use anyhow::{Context, Result, bail, ensure};
use cli_support::progress::Progress;
use compose::images::{Resolved, Stock};
use compose::{Model, label};
use objects::views::{Container, Pod};
use objects::{Value, ValueExt};
use protos::observe::try_pod_response::Image;
use protos::observe::{PulledImage, TryPodResponse};
use std::collections::BTreeMap;

pub(crate) struct Resolver<'a> {
    pub(crate) project: &'a Project,
    pub(crate) live: LiveState<'a>,
    /// The images of the previous release.
    pub(crate) earlier: &'a BTreeMap<String, Resolved>,
    pub(crate) pulls_all: bool,
}

#[derive(Default)]
pub(crate) struct Resolution {
    pub(crate) images: BTreeMap<String, Resolved>,
    /// Why a service cannot get its image.
    pub(crate) failures: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

fn with_digest(written: &str, digest: &str) -> String {
    if written.contains('@') { written.into() } else { format!("{written}@{digest}") }
}

/// A node can know an image by several digests, and the choice must not change between runs.
fn of_pull(written: &str, pulled: &PulledImage, earlier: Option<&Resolved>) -> Result<Resolved> {
    let names = pulled.digests.iter().map(|digest| with_digest(written, digest));
    let same = earlier.filter(|earlier| {
        earlier.id == pulled.id && (earlier.name == written || names.clone().any(|name| name == earlier.name))
    });
    let name = same.map(|earlier| earlier.name.clone()).or(names.min()).unwrap_or(written.into());
    let settings = serde_json::from_slice(&pulled.settings).context("its configuration is not valid")?;
    Ok(Resolved { written: written.into(), name, id: pulled.id.clone(), settings, platforms: Vec::new() })
}

impl Resolver<'_> {
    async fn built_in(&self, written: &str, name: &str) -> Result<Resolved> {
        let image: oci::Image = name.parse()?;
        let found = self.project.cluster.registry.inspect(&image).await?;
        let (digest, architectures, settings) =
            found.context("it does not exist; `balsa image list` shows the images")?;
        let mut nodes =
            self.live.cluster.all("Node", "").filter_map(|node| node.label("kubernetes.io/arch")).peekable();
        ensure!(
            nodes.peek().is_none() || nodes.any(|node| architectures.iter().any(|own| own == node)),
            "it is for [{}], and no node has that architecture",
            architectures.join(", ")
        );
        Ok(Resolved {
            written: written.into(),
            name: with_digest(written, &digest.to_string()),
            settings,
            ..Resolved::default()
        })
    }

    /// The inner error means that the result is unknown.
    async fn resolve_one(&self, service: &str, stock: &Stock, workload: &Value) -> Result<Result<Resolved, String>> {
        let earlier = self.earlier.get(service).filter(|earlier| earlier.written == stock.name);
        let is_pulled_again = stock.is_pulled_again || self.pulls_all || objects::images::is_built_in(&stock.name);
        let mut pod = check::pod_of(workload);
        for container in Pod::edit(&mut pod).spec().containers().iter_mut() {
            // Without a pull, nodes can have different images under one tag. The release keeps its own.
            match earlier {
                _ if is_pulled_again && Container::of(container).image_pull_policy() != "Never" => {
                    Container::edit(container).image_pull_policy().set("Always");
                }
                Some(earlier) if !earlier.id.is_empty() => {
                    Container::edit(container).image().set(earlier.name.as_str())
                }
                _ => {}
            }
        }
        let name = label(service);
        let active = self.live.pods(&name).filter(|pod| !inventory::pods::has_finished(pod));
        let node = active.map(|pod| Pod::of(pod).spec().node_name()).find(|node| !node.is_empty());
        let trial = Trial { pod: &pod, node: node.unwrap_or_default(), skips_image: false };
        Ok(match check::try_pod(self.project, self.live, trial).await? {
            TryPodResponse { image: Some(Image::Pulled(pulled)), .. } => Ok(of_pull(&stock.name, &pulled, earlier)?),
            TryPodResponse { image: Some(Image::Failure(why)), node, .. } if !node.is_empty() => {
                bail!("the node {node} cannot pull it: {why}")
            }
            TryPodResponse { image: Some(Image::Failure(why)), .. } => bail!("{why}"),
            TryPodResponse { image: Some(Image::BuiltIn(name)), .. } => {
                let is_own =
                    name.parse::<oci::Image>().is_ok_and(|image| image.repository.namespace == self.project.namespace);
                match self.built_in(&stock.name, &name).await {
                    // The pod can have a grant that this user lacks.
                    Err(error) if !is_own && error.is::<image_build::Denied>() => Err(format!("{error:#}")),
                    result => Ok(result?),
                }
            }
            TryPodResponse { image: Some(Image::Unchecked(why)), .. } => Err(why),
            _ if objects::images::is_built_in(&stock.name) => Ok(self.built_in(&stock.name, &stock.name).await?),
            _ => Err("the master reported no result for the image".into()),
        })
    }

    /// `draft` is the project without what its stock images add.
    pub(crate) async fn resolve(
        &self,
        model: &Model,
        built: &BTreeMap<String, Resolved>,
        draft: &DesiredState,
    ) -> Resolution {
        let mut resolution = Resolution::default();
        for (service, _) in model.services().filter(|(service, _)| !built.contains_key(*service)) {
            let workload =
                draft.contents.workload(&label(service)).filter(|one| !draft.untouched.contains(object::name(one)));
            let (Some(stock), Some(workload)) = (model.stock_image(service), workload) else { continue };
            let progress = Progress::start("Checking the images");
            progress.step(format!("Checking the image of {}", label(service)));
            let earlier = self.earlier.get(service).filter(|earlier| earlier.written == stock.name);
            let image = match self.resolve_one(service, &stock, workload).await {
                Ok(Ok(image)) => Some(image),
                Ok(Err(why)) => {
                    let is_running = self.live.workload(&label(service)).is_some_and(object::stops_first);
                    let list = if is_running && earlier.is_none() && !self.is_as_written(service, &stock) {
                        &mut resolution.failures
                    } else {
                        &mut resolution.warnings
                    };
                    list.push(format!("{service}: {} could not be checked: {why}", stock.name));
                    earlier.cloned().or_else(|| self.assumed(service, &stock))
                }
                Err(error) => {
                    resolution.failures.push(format!("{:#}", error.context(format!("{service}: {}", stock.name))));
                    earlier.cloned().or_else(|| self.assumed(service, &stock))
                }
            };
            resolution.images.extend(image.map(|image| (service.clone(), image)));
        }
        resolution
    }

    fn is_as_written(&self, service: &str, stock: &Stock) -> bool {
        self.live.workload(&label(service)).is_some_and(|workload| object::image(workload) == stock.name)
    }

    /// An image that could not be inspected keeps the volumes of its predecessor, which have the service's data.
    fn assumed(&self, service: &str, stock: &Stock) -> Option<Resolved> {
        let settings = self.earlier.get(service)?.settings.clone();
        Some(Resolved { written: stock.name.clone(), name: stock.name.clone(), settings, ..Resolved::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_keeps_its_name_until_it_changes() {
        let pull = |id: &str, digests: &[&str], earlier: Option<&Resolved>| {
            let digests = digests.iter().map(ToString::to_string).collect();
            of_pull("db:1", &PulledImage { id: id.into(), digests, settings: "{}".into() }, earlier).unwrap()
        };
        let first = pull("1", &["b"], None);
        assert_eq!([&first.name, &pull("1", &["a", "b"], Some(&first)).name], ["db:1@b"; 2]);
        assert_eq!(pull("2", &["c"], Some(&first)).name, "db:1@c");
        assert_eq!(pull("2", &[], Some(&first)).name, "db:1");
    }
}
