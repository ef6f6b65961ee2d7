//! The Balsa cluster that a command writes to.

use anyhow::{Result, ensure};
use cli_support::rest::{self, JSON, Rest};
use http::{Method, StatusCode};
use objects::views::{Object, Workload};
use objects::{Value, ValueExt, json};
use std::time::{Duration, Instant};

/// Above the longest timeout of an admission webhook, which is 30 s.
pub const REQUEST_MAX: Duration = Duration::from_secs(60);
/// On an imported object: a digest of the source's object, or `pending` while a second write is due.
pub const DIGEST: &str = "import.balsa.dev/digest";
pub use objects::compose::PROJECT;
/// For an object to disappear, beyond the grace period of its pods.
const REMOVAL_MAX: Duration = Duration::from_secs(60);

/// Returns the address of the target.
pub async fn connect(rest: &Rest, access: &client::Access) -> Result<String> {
    let address = access.servers.first().map_or("", |server| server.address.as_str());
    require_balsa(&rest.get("/version").await?.unwrap_or_default(), address)?;
    Ok(address.into())
}

/// Deletes an object, and returns once it and its pods are gone.
pub async fn remove(rest: &Rest, object: &Value) -> Result<()> {
    let [kind, namespace, name, uid] =
        ["kind", "metadata.namespace", "metadata.name", "metadata.uid"].map(|path| object.text(path));
    let path = crate::resource(kind).path(namespace, name);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_balsa_cluster_is_a_target() {
        let check = |version: &str| require_balsa(&json!({"gitVersion": version}), "a:6443").is_ok();
        assert_eq!(["v1.36.0+balsa-0.1.0", "v1.34.3+k3s1", ""].map(check), [true, false, false]);
    }
}
