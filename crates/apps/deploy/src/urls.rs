//! Waits for the certificates of a project, and prints where it is served.

use crate::apply::{Executor, SETTLE, pause};
use crate::hosts::{self, Ca};
use crate::kind::Kind;
use crate::object::{self, LiveState, addresses, is_entrance, kind, name};
use crate::plan::{Plan, Write};
use crate::{merge, warn};
use anyhow::{Result, bail};
use cli_support::text::printable;
use cli_support::{eprintln, println};
use objects::views::Service;
use objects::{Value, ValueExt};
use std::time::Instant;

/// The URLs of one Service or Ingress.
pub(crate) fn of(entrance: &Value, live: LiveState) -> Vec<String> {
    if kind(entrance) == Kind::Ingress {
        // A reader cannot see the certificate.
        let is_secure = hosts::secret(name(entrance), live.namespace, live.cluster).is_some()
            || entrance.annotation(hosts::REDIRECT).is_some();
        return vec![format!("{}://{}", if is_secure { "https" } else { "http" }, name(entrance))];
    }
    let Some(address) = addresses(entrance).first().copied() else { return Vec::new() };
    let host = if address.contains(':') { format!("[{address}]") } else { address.into() };
    let url = |(protocol, number): (&str, i64)| match (protocol, number) {
        ("TCP", 443) => format!("https://{host}:{number}"),
        ("TCP", _) => format!("http://{host}:{number}"),
        _ => format!("{}://{host}:{number}", protocol.to_lowercase()),
    };
    Service::of(entrance).spec().ports().iter().map(|port| url((port.protocol(), port.port().unwrap_or(0)))).collect()
}

/// Waits for the certificate, and then adds the redirect.
async fn secure(executor: &Executor<'_>, ingress: &Value, ca: Ca) -> Result<()> {
    let (started, host) = (Instant::now(), name(ingress));
    let cluster = loop {
        let cluster = executor.read(&[Kind::Secret, Kind::Event]).await;
        let event = |reason: &str| hosts::event(ingress, reason, &cluster).map(printable);
        let is_ordered = ingress.annotation(edge_config::acme::ANNOTATION).is_some();
        let failure = match (event("HostnameConflict"), event("CertificateFailed"), event("CertificateNotOrdered")) {
            // The event outlasts the conflict.
            (Some(why), ..) => {
                warn(&why);
                return Ok(());
            }
            _ if hosts::secret(host, &executor.project.namespace, &cluster).is_some() => break cluster,
            _ if !is_ordered => return Ok(()),
            (_, Some(why), _) => Some(why),
            (.., Some(why)) if ca == Ca::Unknown => {
                warn(&why);
                return Ok(());
            }
            (.., why) => (started.elapsed() > executor.timeout)
                .then(|| why.unwrap_or("it is still being ordered; see --timeout".into())),
        };
        if let Some(why) = failure {
            bail!(
                "the release runs, but {host} has no certificate, so it is served over plain HTTP: {why}\nThe name must resolve to {}, \
                 with port 80 open to the CA. Deploy again to add the redirect to HTTPS.",
                addresses(ingress).join(" or ")
            );
        }
        pause(started).await;
    };
    if ingress.annotation(hosts::REDIRECT).is_none() {
        let object = hosts::secured(&merge::applied(ingress), ca, &cluster);
        executor.write(&Write::update(object)).await?;
        tokio::time::sleep(SETTLE).await;
    }
    Ok(())
}

/// Prints the URLs, with those of hosts last.
pub(crate) async fn finish(executor: &Executor<'_>, plan: &Plan, ca: Ca) -> Result<()> {
    let project = executor.project;
    let kinds = [Kind::Service, Kind::Ingress, Kind::Secret];
    let (cluster, mut has_new_host) = (project.read(&kinds).await?, false);
    for ingress in project.live(&cluster).own(&[Kind::Ingress]) {
        if plan.writes().any(|write| write.is_new() && object::is_same(&write.object, ingress)) {
            eprintln!("{} must resolve to {}", name(ingress), addresses(ingress).join(" or "));
            has_new_host |= hosts::secret(name(ingress), &project.namespace, &cluster).is_none();
        }
        secure(executor, ingress, ca).await?;
    }
    if has_new_host && ca == Ca::Absent {
        eprintln!(
            "The cluster has no CA, so this is plain HTTP. To get certificates, name a CA as docs/guides/https.md shows, and deploy again."
        );
    }
    if plan.is_empty() {
        println!("No changes.");
    }
    let cluster = project.read(&kinds).await?;
    let live = project.live(&cluster);
    live.own(&kinds)
        .filter(|object| is_entrance(object))
        .flat_map(|entrance| of(entrance, live))
        .for_each(|url| println!("{url}"));
    Ok(())
}
