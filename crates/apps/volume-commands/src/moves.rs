//! `balsa volume move`: requests the move of a claim's volume, and follows it.

use crate::api::{Api, Name, POLL_EVERY};
use anyhow::{Context, Result, bail};
use cli_support::connection::Where;
use cli_support::progress::size;
use cli_support::text::printable;
use cli_support::{eprintln, println};
use objects::views::Object;
use objects::volumes::moves::REQUESTS;
use objects::{Value, json};
use protos::observe::{MovePlan, PlanMoveRequest};
use std::collections::BTreeMap;
use volume_moves::{Need, Request, Stage, Status};

#[derive(clap::Args)]
pub struct Args {
    /// The claim, as NAME or NAMESPACE/NAME.
    claim: String,
    /// Namespace of the claim. Defaults to that of the kubeconfig's context.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Node to move the volume to. By default, the scheduler chooses one.
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Bytes per second, such as 50Mi. Defaults to the claim's own limit, or 100Mi.
    #[arg(long)]
    rate: Option<String>,
    /// Print the plan, and change nothing. Exits with 1 if something blocks it.
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the move is requested.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Cancel the claim's move. That is possible until the switch.
    #[arg(long, conflicts_with_all = ["to", "rate", "dry_run", "no_wait"])]
    cancel: bool,
    #[command(flatten)]
    at: Where,
}

pub(crate) fn get(api: &Api, claim: &Name) -> Result<Value> {
    api.get(&claim.claim_path())?.with_context(|| format!("the claim {claim} does not exist"))
}

fn running(claim: &Value) -> Option<Status> {
    Status::of(Object::of(claim)).filter(|status| !status.phase.is_final())
}

/// The claim whose request moves this one at present.
pub fn requester(api: &Api, claim: &Name) -> Result<Option<Name>> {
    let Some(status) = running(&get(api, claim)?) else { return Ok(None) };
    let requester = Name { namespace: claim.namespace.clone(), name: status.requested_by };
    let has_request = api.get(&requester.claim_path())?.is_some_and(|claim| Request::of(Object::of(&claim)).is_some());
    Ok(if has_request { Some(requester) } else { None })
}

/// The restore of this claim that runs at present, and the claim that has its request.
pub fn running_restore(api: &Api, claim: &Name) -> Result<Option<(Name, Request)>> {
    let Some(requester) = requester(api, claim)? else { return Ok(None) };
    let request = Request::of(Object::of(&get(api, &requester)?)).filter(Request::is_restore);
    Ok(request.map(|request| (requester, request)))
}

/// Replaces the claim's request. With `None`, this cancels it.
pub fn request(api: &Api, claim: &Name, request: Option<&Request>, rate: Option<&str>) -> Result<()> {
    let mut annotations = Value::from_iter(REQUESTS.map(|key| (key, Value::Null)));
    let mut set = |key: &str, value: Value| annotations.as_object_mut().map(|all| all.insert(key.into(), value));
    if let Some((key, node)) = request.map(Request::annotation) {
        set(key, node.into());
        // The result of an earlier move must not be taken for that of this one.
        if running(&get(api, claim)?).is_none() {
            set(volume_moves::STATUS, Value::Null);
        }
    }
    if let Some(rate) = rate {
        set(volume_moves::RATE, rate.into());
    }
    api.merge(&claim.claim_path(), &json!({"metadata": {"annotations": annotations}})).map(drop)
}

fn describe(status: Option<&Status>) -> String {
    let Some(status) = status.filter(|status| !status.phase.is_final()) else { return "waiting for its turn".into() };
    let (to, percent) = (&status.to, status.percent / 10 * 10);
    let doing = match status.phase {
        Stage::Restoring => format!("restoring on {to}, {percent}%"),
        Stage::Stopping => "stopping the pods, and copying the rest".into(),
        Stage::Switching => format!("switching to {to}"),
        _ => format!("copying to {to}, {percent}%"),
    };
    if status.message.is_empty() { doing } else { format!("{doing}; waiting: {}", printable(&status.message)) }
}

/// Prints the progress until the claim has neither a request nor a running move. Returns the last status.
pub fn follow(api: &Api, claim: &Name) -> Result<Option<Status>> {
    let mut printed = String::new();
    loop {
        let object = get(api, claim)?;
        let status = Status::of(Object::of(&object));
        if Request::of(Object::of(&object)).is_none() && running(&object).is_none() {
            return Ok(status);
        }
        let line = describe(status.as_ref());
        if line != printed {
            eprintln!("{claim}: {line}");
            printed = line;
        }
        std::thread::sleep(POLL_EVERY);
    }
}

/// Waits for a request, and checks where the volume is afterwards.
pub fn finish(api: &Api, claim: &Name, request: &Request) -> Result<()> {
    let status = follow(api, claim)?.unwrap_or_default();
    if let Request::Replace(_) = request {
        match status.phase {
            Stage::Completed => println!("Restored {claim} on {}.", status.to),
            Stage::Failed => bail!("{claim} was not restored, and is unchanged: {}", printable(&status.message)),
            _ => bail!("{claim} was not restored, because the request was cancelled"),
        }
        return Ok(());
    }
    let node = api.plan_move(claim, "", true)?.from;
    if !request.is_met_on(&node) {
        let why =
            if status.phase == Stage::Failed { printable(&status.message) } else { "the request was cancelled".into() };
        bail!("the volume of {claim} is still on node {node}: {why}");
    }
    if request.is_restore() {
        println!("Restored {claim} on {node}.");
    } else if status.phase == Stage::Completed {
        println!(
            "Moved {claim} ({}) from {} to {node}; {}.",
            size(status.bytes),
            status.from,
            printable(&status.message)
        );
    } else {
        println!("{claim} is on {node}.");
    }
    Ok(())
}

fn cancel(api: &Api, claim: &Name) -> Result<()> {
    let requester = requester(api, claim)?.unwrap_or_else(|| claim.clone());
    let Some(running) = Request::of(Object::of(&get(api, &requester)?)) else {
        println!("{claim} is not being moved.");
        return Ok(());
    };
    request(api, &requester, None, None)?;
    match follow(api, &requester)? {
        Some(Status { phase: Stage::Completed, .. }) if running.is_restore() => {
            bail!("too late: {claim} has been restored")
        }
        Some(Status { phase: Stage::Completed, to, .. }) => {
            bail!("too late: the volume of {claim} has already moved to {to}")
        }
        _ if running.is_restore() => println!("Cancelled the restore of {claim}."),
        _ => println!("Cancelled the move of {claim}."),
    }
    Ok(())
}

pub(crate) fn parse_claim(text: &str, flag: Option<&str>, of_context: Option<&str>) -> Result<Name> {
    let (namespace, name) = match text.strip_prefix("claim:").unwrap_or(text).split_once('/') {
        Some((namespace, _)) if flag.is_some_and(|flag| flag != namespace) => {
            bail!("--namespace differs from the namespace in {text:?}")
        }
        Some(parts) => parts,
        None => (flag.or(of_context).unwrap_or("default"), text.strip_prefix("claim:").unwrap_or(text)),
    };
    if !objects::validate::is_dns_label(namespace) || !objects::validate::is_dns_subdomain(name) {
        bail!("{text:?} is not a claim; write it as NAME or NAMESPACE/NAME");
    }
    Ok(Name { namespace: namespace.into(), name: name.into() })
}

/// The masters do not know the sizes of volumes, so this asks the node, and then plans with them.
fn measured_plan(api: &Api, claim: &Name, to: &str) -> Result<(MovePlan, BTreeMap<String, Need>)> {
    let plan = api.plan_move(claim, to, false)?;
    if !plan.blockers.is_empty() || plan.from == plan.to {
        return Ok((plan, BTreeMap::new()));
    }
    let by_handle = api.volume_needs(&plan.from);
    let mut needs = BTreeMap::new();
    for listed in crate::list::claims(api, &claim.namespace)?.into_iter().filter(|one| plan.claims.contains(&one.name))
    {
        needs.extend(by_handle.get(&listed.handle).map(|need| (listed.name, *need)));
    }
    let local = needs.iter().filter(|(_, need)| need.room_bytes.is_none());
    let local_bytes = local.map(|(name, need)| (name.clone(), need.bytes)).collect();
    let mut plan = api.plan_move_as(claim, PlanMoveRequest { to: to.into(), local_bytes, ..Default::default() })?;
    plan.blockers.extend(needs.iter().filter_map(|(name, need)| Some(format!("claim {name}: {}", need.shortage()?))));
    Ok((plan, needs))
}

/// Returns the request, unless the volume is already there.
fn plan(api: &Api, claim: &Name, to: Option<&str>) -> Result<Option<Request>> {
    let (plan, needs) = measured_plan(api, claim, to.unwrap_or_default())?;
    if !plan.blockers.is_empty() {
        bail!(
            "the volume of {claim} cannot move:\n  {}",
            Vec::from_iter(plan.blockers.iter().map(|why| printable(why))).join("\n  ")
        );
    }
    if plan.from == plan.to {
        println!("{claim} is already on {}.", plan.to);
        return Ok(None);
    }
    println!("Claims to move from {} to {}: {}", plan.from, plan.to, plan.claims.join(", "));
    if !needs.is_empty() {
        println!("Data to copy: {}", size(needs.values().map(|need| need.bytes).sum()));
    }
    println!("Pods to restart: {}", if plan.pods.is_empty() { "none".into() } else { plan.pods.join(", ") });
    plan.delays.iter().for_each(|why| println!("The move will wait, because {}.", printable(why)));
    plan.warnings.iter().for_each(|what| eprintln!("warning: {}", printable(what)));
    // Without the sizes, the leader could choose a node that is too full.
    Ok(Some(if to.is_some() || !needs.is_empty() { Request::To(plan.to) } else { Request::From(plan.from) }))
}

pub fn run(args: &Args) -> Result<()> {
    let api = Api::new(args.at.access()?)?;
    let claim = parse_claim(&args.claim, args.namespace.as_deref(), api.access.namespace.as_deref())?;
    if args.cancel {
        return cancel(&api, &claim);
    }
    let (subject, wanted) = match requester(&api, &claim)? {
        Some(requester) => {
            let object = get(&api, &requester)?;
            let (status, wanted) = (running(&object).unwrap_or_default(), Request::of(Object::of(&object)));
            if args.to.as_ref().is_some_and(|to| *to != status.to) {
                bail!("{claim} is being moved to {}; pass --cancel first", printable(&status.to));
            }
            println!("{claim} is already being moved to {}.", printable(&status.to));
            (requester, wanted)
        }
        None => (claim.clone(), plan(&api, &claim, args.to.as_deref())?),
    };
    if args.dry_run {
        return Ok(());
    }
    let Some(wanted) = wanted else { return Ok(()) };
    request(&api, &subject, Some(&wanted), args.rate.as_deref())?;
    eprintln!("The move continues without this command. To stop it, run `balsa volume move {claim} --cancel`.");
    if args.no_wait { Ok(()) } else { finish(&api, &subject, &wanted) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_has_one_namespace() {
        let parsed = |text, flag| parse_claim(text, flag, Some("context")).map(|name| name.to_string()).ok();
        assert_eq!(parsed("data", None).unwrap(), "context/data");
        for (text, flag) in [("data", Some("shop")), ("shop/data", None), ("claim:shop/data", Some("shop"))] {
            assert_eq!(parsed(text, flag).unwrap(), "shop/data");
        }
        assert_eq!(
            [parsed("shop/data", Some("other")), parsed("a/b/c", None), parsed("shop/", None)],
            [None, None, None]
        );
    }
}
