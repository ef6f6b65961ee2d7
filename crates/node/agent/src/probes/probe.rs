//! Carrying out probes; and what hooks share with them.

use crate::probes::command::Executor;
use crate::probes::http_get::{self, Target};
use objects::views::GRPCAction;
use objects::{Value, ValueExt};
use podlife::{Answer, ProbeKind};
use std::time::Duration;

/// The port a probe or a hook names: a number, or the name of one of the container's ports.
pub(crate) fn port(container: &Value, port: &Value) -> Result<u16, String> {
    let number = match port {
        Value::String(name) => {
            let ports = container.items("ports").iter();
            let named = ports.filter(|p| p.text("name") == name).find_map(|p| p.at("containerPort").as_i64());
            named.or_else(|| name.parse().ok())
        }
        other => other.as_i64(),
    };
    number.and_then(|n| u16::try_from(n).ok()).ok_or_else(|| format!("unknown port {port}"))
}

/// Asks once.
pub(crate) async fn ask(executor: Executor<'_>, container: &Value, kind: ProbeKind, pod_ip: &str) -> Answer {
    let probe = container.at(kind.field());
    let seconds = probe.at("timeoutSeconds").as_u64().unwrap_or(1).max(1);
    let timeout = Duration::from_secs(seconds);
    if !probe.at("exec").is_null() {
        return match expanded(container, probe.items("exec.command")) {
            Ok(command) => exec(executor, &command, timeout).await,
            Err(why) => Answer::Failed(why),
        };
    }
    let asked = async {
        if let grpc @ Value::Object(_) = probe.at("grpc") {
            return crate::probes::grpc_probe::check(GRPCAction::of(grpc), pod_ip, port(container, grpc.at("port"))?)
                .await
                .map(|()| Answer::Passed);
        }
        match probe.at("tcpSocket") {
            Value::Null => http(container, probe.at("httpGet"), pod_ip).await,
            socket => connect(container, socket, pod_ip).await,
        }
    };
    match tokio::time::timeout(timeout, asked).await {
        Ok(answer) => answer.unwrap_or_else(Answer::Failed),
        Err(_) => Answer::Failed(format!("no response within {seconds} s")),
    }
}

/// As with the kubelet, `$(NAME)` in a probe stands for the `value` in the container's `env`.
fn expanded(container: &Value, command: &[Value]) -> Result<Vec<Value>, String> {
    let variable = |variable: &Value| (variable.text("name").into(), variable.text("value").into());
    let mut scope =
        crate::pod::environment::Scope::of(&container.items("env").iter().map(variable).collect::<Vec<_>>());
    command.iter().map(|word| scope.expand(word.as_str().unwrap_or("")).map(Value::from)).collect()
}

async fn exec(executor: Executor<'_>, command: &[Value], timeout: Duration) -> Answer {
    match executor.run(command, timeout).await {
        Ok((0, _)) => Answer::Passed,
        Ok((_, said)) => Answer::Failed(said),
        Err(runtime::Error::Unreachable(_)) => Answer::Unasked,
        Err(error) => Answer::Failed(error.to_string()),
    }
}

async fn connect(container: &Value, socket: &Value, pod_ip: &str) -> Result<Answer, String> {
    let host = Some(socket.text("host")).filter(|host| !host.is_empty()).unwrap_or(pod_ip);
    let port = port(container, socket.at("port"))?;
    let connected = super::dial::dial(host, port, pod_ip).await;
    connected.map(|_| Answer::Passed).map_err(|error| format!("dial tcp {host}:{port}: {error}"))
}

/// 200 to 399 passes. A redirect to another host is not followed, and passes with a warning.
async fn http(container: &Value, get: &Value, pod_ip: &str) -> Result<Answer, String> {
    let target = Target::new(get, pod_ip, port(container, get.at("port"))?);
    match http_get::get(target, get.items("httpHeaders"), pod_ip).await? {
        200..=299 => Ok(Answer::Passed),
        300..=399 => Ok(Answer::Warned("Probe terminated redirects".into())),
        code => Err(format!("HTTP probe failed with statuscode: {code}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_expanded_in_the_command() {
        let container = objects::json!({"env": [{"name": "PORT", "value": "80"}]});
        let command = ["-p$(PORT)", "$$(PORT)", "$(hostname)"].map(Value::from);
        assert_eq!(expanded(&container, &command).unwrap(), ["-p80", "$(PORT)", "$(hostname)"]);
    }
}
