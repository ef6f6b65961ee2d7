//! Headless Firefox, driven through WebDriver BiDi.

use super::Running;
use serde_json::{Value, json};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::eventually;
use tokio_tungstenite::tungstenite::{self, WebSocket};

/// It resolves no name, and sends whatever is not for loopback to a closed port.
const PREFERENCES: &str = r#"
user_pref("network.dns.disabled", true);
user_pref("network.proxy.type", 1);
user_pref("network.proxy.socks", "127.0.0.1");
user_pref("network.proxy.socks_port", 1);
user_pref("network.proxy.socks_remote_dns", true);
user_pref("network.proxy.failover_direct", false);
user_pref("network.proxy.allow_bypass", false);
"#;

pub(super) struct Firefox {
    socket: WebSocket<TcpStream>,
    context: Value,
    _process: Running,
}

impl Firefox {
    pub(super) fn start(profile: &Path) -> Firefox {
        std::fs::create_dir(profile).unwrap();
        std::fs::write(profile.join("user.js"), PREFERENCES).unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut command = Command::new("firefox-esr");
        command.args(["--headless", "--remote-debugging-port", &address.port().to_string(), "--profile"]).arg(profile);
        command.env("HOME", profile).stdout(Stdio::null()).stderr(Stdio::null());
        let _process = Running(command.spawn().expect("Firefox is installed"));
        let connect = || tungstenite::client(format!("ws://{address}/session"), TcpStream::connect(address).ok()?).ok();
        let (socket, _) = eventually("Firefox to listen", connect);
        let mut firefox = Firefox { socket, context: Value::Null, _process };
        firefox.call("session.new", json!({"capabilities": {}}));
        firefox.context = firefox.call("browsingContext.create", json!({"type": "tab"}))["context"].take();
        firefox
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        self.socket.send(json!({"id": 1, "method": method, "params": params}).to_string().into()).unwrap();
        let mut response: Value = serde_json::from_slice(&self.socket.read().unwrap().into_data()).unwrap();
        assert_eq!(response["type"], "success", "{method}: {response}");
        response["result"].take()
    }

    pub(super) fn open(&mut self, url: &str, text: &str) {
        self.call("browsingContext.navigate", json!({"context": self.context, "url": url, "wait": "complete"}));
        let script = json!({"expression": "document.body.innerText", "target": {"context": self.context}, "awaitPromise": false});
        eventually(&format!("Firefox to show {text:?}"), || {
            let shown = self.call("script.evaluate", script.clone())["result"]["value"].take();
            assert!(shown.as_str().is_some_and(|shown| shown.contains(text)), "{shown}");
        });
    }
}
