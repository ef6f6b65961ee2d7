//! Predicts the move of a volume, by the rules with which the leader starts one.

use crate::Sender;
use crate::placement::compute;
use api::move_plan::{Member, Plan};
use authz::Attributes;
use front::Front;
use objects::{Key, Status, Timestamp, registry};
use protos::observe as pb;
use scheduler::{Model, PodInfo, Relocation};
use state::View;
use volume_moves::Request;

fn predict(asked: &pb::PlanMoveRequest, view: &View, now: Timestamp) -> Result<pb::MovePlan, Status> {
    let key = Key::new(registry::PERSISTENT_VOLUME_CLAIM, &asked.namespace, &asked.claim);
    let claim = view.get(&key).ok_or_else(|| Status::not_found(registry::must(key.kind), &key.name))?;
    let from = Member::of(claim, view).map_or("", |member| member.node()).to_string();
    let request = match (asked.lost, asked.to.as_str()) {
        (true, "") => Request::Restore(from.clone()),
        (true, _) => return Err(Status::bad_request("the scheduler chooses the node of a restore").at("to")),
        (false, "") => Request::From(from.clone()),
        (false, to) => Request::To(to.into()),
    };
    let Some(mut plan) = Plan::of(claim, &request, view, now) else {
        return Ok(pb::MovePlan { to: from.clone(), from, ..pb::MovePlan::default() });
    };
    let (claims, pods, mut to) = (plan.claims(), plan.remaining_pods(), String::new());
    if plan.blockers.is_empty() {
        let mut model = Model::default();
        model.sync(view);
        let future = Vec::from_iter(plan.future_records(view, now).iter().map(|pod| PodInfo::of(pod, view)));
        let sizes = claims.iter().filter_map(|claim| asked.local_bytes.get(claim.name.as_str()));
        let relocation = Relocation {
            future: &future,
            local_bytes: sizes.fold(0, |sum, bytes| sum.saturating_add(*bytes)),
            claims: &claims,
            abandoned: &plan.abandoned,
            pods: &pods,
            followers: &plan.followers(view),
            from: &from,
            to: request.named_target(),
            capability: if asked.lost { volume_moves::CAPABILITY } else { volume_moves::TRANSFERS },
            is_reserved: plan.has_moving_member(),
            incoming: &[],
        };
        match model.relocation_target(relocation) {
            Ok(node) => to = node,
            Err(why) => plan.blockers.push(why),
        }
    }
    let names = |keys: &[Key]| keys.iter().map(|key| key.name.to_string()).collect();
    let Plan { blockers, delays, warnings, .. } = plan;
    Ok(pb::MovePlan { from, to, claims: names(&claims), pods: names(&pods), blockers, delays, warnings })
}

pub(crate) async fn plan(front: &Front, sender: &Sender, request: pb::PlanMoveRequest) -> Result<pb::MovePlan, Status> {
    for resource in ["persistentvolumeclaims", "pods"] {
        let needed = Attributes {
            verb: "list",
            resource: resource.into(),
            namespace: &request.namespace,
            ..Attributes::default()
        };
        front.authorize_read((&sender.0, &sender.1), &needed)?;
    }
    let now = front.now();
    compute(front, sender, move |view| predict(&request, &view, now)).await
}
