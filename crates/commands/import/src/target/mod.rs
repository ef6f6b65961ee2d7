//! The Balsa cluster that an import checks its objects against, and writes them to.

mod apply;
mod check;
mod update;
pub(crate) mod webhooks;
mod writer;

pub(crate) use apply::{Settings, apply, apply_one};
pub(crate) use check::check;

use crate::inventory;
use anyhow::{Result, ensure};
use cli_support::rest::{self, JSON, Rest};
use http::{Method, StatusCode};
use objects::views::{Object, Workload};
use objects::{Value, ValueExt, json};
use sha2::{Digest, Sha256};
use std::time::{Duration, Instant};

/// On an imported object: a digest of the source's object, or `pending` while a second write is due.
pub(crate) const DIGEST: &str = "import.balsa.dev/digest";
/// For an object to disappear, beyond the grace period of its pods.
const REMOVAL_MAX: Duration = Duration::from_secs(60);

/// Returns the address of the target.
pub(crate) async fn connect(rest: &Rest, access: &client::Access) -> Result<String> {
    let address = access.servers.first().map_or("", |server| server.address.as_str());
    require_balsa(&rest.get("/version").await?.unwrap_or_default(), address)?;
    Ok(address.into())
}

/// Deletes an object, and returns once it and its pods are gone.
pub(crate) async fn remove(rest: &Rest, object: &Value) -> Result<()> {
    let [kind, namespace, name, uid] =
        ["kind", "metadata.namespace", "metadata.name", "metadata.uid"].map(|path| object.text(path));
    let path = inventory::resource(kind).path(namespace, name);
    let options = json!({"propagationPolicy": "Foreground", "preconditions": {"uid": uid}});
    let response = rest.send(Method::DELETE, &path, JSON, options.to_string().into()).await?;
    if !matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
        rest::document(&response)?;
    }
    let grace = Duration::from_secs(
        Workload::of(object)
            .spec()
            .template()
            .spec()
            .termination_grace_period_seconds()
            .and_then(|n| u64::try_from(n).ok())
            .unwrap_or(0),
    );
    let started = Instant::now();
    while rest.get(&path).await?.is_some_and(|present| Object::of(&present).uid() == uid) {
        ensure!(
            started.elapsed() < grace.saturating_add(REMOVAL_MAX),
            "the {kind} {name} is still being deleted; check its node"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// `$KUBECONFIG` often still names the source. `version` is the server's response to `/version`.
fn require_balsa(version: &Value, address: &str) -> Result<()> {
    let named = version.text("gitVersion");
    ensure!(
        named.contains("+balsa"),
        "the target at {address} is not a Balsa cluster (its version is {named:?}); pass the Balsa cluster's \
         kubeconfig with --kubeconfig"
    );
    Ok(())
}

/// The object as it is first written.
pub(crate) fn body(object: &Value) -> Value {
    let mut body = object.clone();
    for field in ["metadata.uid", "metadata.ownerReferences", "metadata.managedFields"] {
        body.remove_at(field);
    }
    body
}

fn digest(object: &Value) -> String {
    let mut content = body(object);
    Object::edit(&mut content).status().remove();
    Sha256::digest(content.to_string()).iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

/// An import changes only what it created, and the default ServiceAccount, which always exists.
fn may_change(present: &Value) -> bool {
    let present = Object::of(present);
    present.annotation(DIGEST).is_some() || (present.kind(), present.name()) == ("ServiceAccount", "default")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_balsa_cluster_is_a_target() {
        let check = |version: &str| require_balsa(&json!({"gitVersion": version}), "a:6443").is_ok();
        assert_eq!(["v1.36.0+balsa-0.1.0", "v1.34.3+k3s1", ""].map(check), [true, false, false]);
    }
}
