//! The subcommands that change what a cluster trusts: `balsa token`, `balsa revoke` and `balsa ca`.

pub(crate) mod revoke;
pub(crate) mod rotate;
mod rotation_steps;
pub(crate) mod tokens;

use ::trust::{NAME, NAMESPACE, Trust};
use anyhow::{Context, Result, bail};
use cli_support::connection::{self, objects_client};
use client::Access;
use objects::Value;
use protos::objects as pb;

/// Attempts at a change that conflicts with other writers.
const ATTEMPTS_MAX: usize = 5;

fn key() -> Option<pb::Key> {
    Some(pb::Key { resource: "secrets".into(), namespace: NAMESPACE.into(), name: NAME.into(), ..Default::default() })
}

fn secret(access: &Access) -> Result<Value> {
    let request = pb::GetRequest { key: key(), ..Default::default() };
    let stored = connection::call(access, async |channel| objects_client(channel).get(request.clone()).await);
    Ok(serde_json::from_slice(
        &stored.context("cannot read the cluster's CA and tokens; this requires an administrator")?.json,
    )?)
}

pub(crate) fn read(access: &Access) -> Result<Trust> {
    Ok(Trust::read(&secret(access)?))
}

/// Applies `change` to the stored value. It runs again if the Secret changes meanwhile.
fn update<T>(access: &Access, change: impl Fn(&mut Trust) -> Result<T>) -> Result<T> {
    for _ in 0..ATTEMPTS_MAX {
        let mut secret = secret(access)?;
        let mut trust = Trust::read(&secret);
        let result = change(&mut trust)?;
        trust.write(&mut secret)?;
        let request_id = stdx::Rng::new(cli_support::seed()).uuid();
        let request =
            pb::WriteRequest { key: key(), json: secret.to_string().into(), request_id, ..Default::default() };
        let is_written =
            connection::call(access, async |channel| match objects_client(channel).update(request.clone()).await {
                Err(status) if status.code() == tonic::Code::Aborted => Ok(tonic::Response::new(false)),
                other => other.map(|response| response.map(|_| true)),
            })?;
        if is_written {
            return Ok(result);
        }
    }
    bail!("the Secret {NAMESPACE}/{NAME} keeps changing; try again")
}

fn duration_ms(text: &str) -> Result<i64, String> {
    if text == "0" {
        return Ok(0);
    }
    objects::time::parse_duration_ms(text).ok_or_else(|| "must be a duration such as 30m or 24h".into())
}
