//! Gives the `VOLUME` of a Compose service's image a claim, as Docker gives it an anonymous volume.

use crate::Target;
use crate::report::Report;
use anyhow::{Context, Result, bail};
use cli_support::progress::Progress;
use compose::{Model, Translation, label};
use image_build::{Remote, Settings};
use inventory::entry::{Action, Category, Entry};
use inventory::{Inventory, pods};
use objects::compose::DECLARED_VOLUMES;
use objects::node_failure::HOLDS_IMAGE_VOLUME;
use objects::views::{Pod, PodTemplateSpec};
use objects::{ValueExt, json};
use protos::observe::TryPodRequest;
use protos::observe::observe_client::ObserveClient;
use protos::observe::try_pod_response::Image;
use std::collections::BTreeMap;

/// A node pulls the image if it lacks it.
async fn inspect(target: &Target, namespace: &str, template: PodTemplateSpec<'_>) -> Result<Settings> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "import-trial"}, "spec": template.spec()});
    let request =
        TryPodRequest { namespace: namespace.into(), pod: pod.to_string().into(), ..TryPodRequest::default() };
    let client = target.rest.grpc();
    let response = client.call(async |channel| ObserveClient::new(channel).try_pod(request.clone()).await).await?;
    match response.image.context("the master reported no result")? {
        Image::Pulled(pulled) => serde_json::from_slice(&pulled.settings).context("its configuration is not valid"),
        Image::BuiltIn(name) => {
            let (.., settings) =
                Remote::new(&target.rest.access())?.inspect(&name.parse()?).await?.context("it does not exist")?;
            Ok(settings)
        }
        Image::Failure(why) | Image::Unchecked(why) => bail!(why),
    }
}

/// Whether a pod of the service has data of a `VOLUME` that is in no claim.
fn holds_data(cluster: &Inventory, namespace: &str, workload: &str) -> bool {
    let own = cluster.all("Pod", namespace).filter(|pod| pod.label(compose::NAME) == Some(workload));
    own.filter(|pod| !pods::has_finished(pod)).any(|pod| Pod::of(pod).status().conditions().is_true(HOLDS_IMAGE_VOLUME))
}

/// Adds the volumes to `model`, whose translation is `draft`. Returns why a workload must be left out, by its name.
pub(crate) async fn add(
    target: &Target,
    cluster: &Inventory,
    draft: &Translation,
    model: &mut Model,
) -> BTreeMap<String, String> {
    let progress = Progress::start("Checking the images");
    let templates =
        draft.entries.iter().filter_map(|entry| Some((&entry.name, pods::template(entry.object.as_ref()?)?)));
    let templates = BTreeMap::from_iter(templates);
    // Before the first import, another namespace stands in for the project's.
    let namespace = if cluster.get("Namespace", "", &draft.namespace).is_some() { &draft.namespace } else { "default" };
    let mut rejected = BTreeMap::new();
    for service in Vec::from_iter(model.services().map(|(name, _)| name.clone())) {
        let name = label(&service);
        let Some(template) = templates.get(&name) else { continue };
        let has_volumes = template.metadata().annotations().get(DECLARED_VOLUMES).is_some();
        // A new claim would replace the pod that has the data.
        if !has_volumes || holds_data(cluster, &draft.namespace, &name) {
            continue;
        }
        progress.step(format!("Checking the image of {name}"));
        match inspect(target, namespace, *template).await {
            Ok(settings) => match model.replicas_lose_data(&service, &settings) {
                Some(why) => drop(rejected.insert(name, why)),
                None => model.use_image_volumes(&service, &settings),
            },
            Err(error) => {
                let remedy = "make it available to the nodes, and import again";
                rejected.insert(name, format!("its image cannot be checked for a VOLUME; {remedy}: {error:#}"));
            }
        }
    }
    rejected
}

fn workloads(report: &mut Report) -> impl Iterator<Item = &mut Entry> {
    report.entries.iter_mut().filter(|entry| entry.object.as_ref().and_then(pods::spec).is_some())
}

/// Leaves out each workload whose image can have a `VOLUME` that no claim would keep.
pub(crate) fn leave_out(report: &mut Report, rejected: &BTreeMap<String, String>) {
    for entry in workloads(report) {
        if let Some(why) = rejected.get(&entry.name) {
            entry.note(Category::Unsupported, why);
        }
    }
}

/// Leaves out each change that would erase what the pods of an earlier import have in a `VOLUME`.
pub(crate) fn protect(report: &mut Report, cluster: &Inventory) {
    let Some(namespace) = report.project_namespace.clone() else { return };
    for entry in workloads(report).filter(|entry| holds_data(cluster, &namespace, &entry.name)) {
        if matches!(entry.action, Some(Action::Update | Action::Replace)) {
            let note = "its pod has data in a VOLUME of its image, which this change would erase; \
                        save that with `kubectl cp`, delete the workload, and import again";
            entry.note(Category::Unsupported, note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_would_erase_the_volume_of_an_image_is_left_out() {
        let metadata = json!({"name": "db", "namespace": "shop", "labels": {compose::NAME: "db"}});
        let conditions = json!([{"type": HOLDS_IMAGE_VOLUME, "status": "True"}]);
        let workload =
            json!({"kind": "Deployment", "metadata": metadata, "spec": {"replicas": 2, "template": {"spec": {}}}});
        for (phase, action, is_left_out) in
            [("Running", Action::Update, true), ("Running", Action::Keep, false), ("Failed", Action::Update, false)]
        {
            let pod =
                json!({"kind": "Pod", "metadata": metadata, "status": {"phase": phase, "conditions": conditions}});
            let entries = vec![Entry { action: Some(action), ..Entry::of(workload.clone()) }];
            let mut report = Report { entries, project_namespace: Some("shop".into()), ..Report::default() };
            protect(&mut report, &Inventory::from_iter([pod]));
            assert_eq!(report.entries[0].category == Category::Unsupported, is_left_out, "{phase} {action:?}");
        }
    }
}
