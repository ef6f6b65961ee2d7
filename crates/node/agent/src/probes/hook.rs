//! Carrying out lifecycle hooks.

use crate::probes::command::Executor;
use crate::probes::http_get::{self, Target};
use crate::probes::probe;
use objects::{Value, ValueExt};
use podlife::HookKind;
use std::time::Duration;

/// Runs a hook to its end, for at most `within`; `Err` holds why it failed.
pub(crate) async fn carry_out(
    executor: Executor<'_>,
    container: &Value,
    (kind, within): (HookKind, Duration),
    pod_ip: &str,
) -> Result<(), String> {
    let hook = podlife::hook(container, kind);
    if !hook.at("exec").is_null() {
        return exec(executor, hook.items("exec.command"), within).await;
    }
    let done = async {
        match hook.at("sleep") {
            sleep if !sleep.is_null() => {
                tokio::time::sleep(Duration::from_secs(sleep.at("seconds").as_u64().unwrap_or(0))).await;
            }
            _ => {
                let get = hook.at("httpGet");
                let target = Target::new(get, pod_ip, probe::port(container, get.at("port"))?);
                // That it is answered is all that is asked, as in Kubernetes.
                http_get::get(target, get.items("httpHeaders"), pod_ip).await?;
            }
        }
        Ok(())
    };
    let late = || Err(format!("timed out after {} s", within.as_secs()));
    tokio::time::timeout(within, done).await.unwrap_or_else(|_| late())
}

async fn exec(executor: Executor<'_>, command: &[Value], within: Duration) -> Result<(), String> {
    match executor.run(command, within).await.map_err(|error| error.to_string())? {
        (0, _) => Ok(()),
        (code, said) => Err(format!("command {} exited with {code}: {said}", Value::from(command))),
    }
}
