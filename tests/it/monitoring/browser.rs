//! Headless Chromium, driven through the DevTools protocol on a pipe.

use super::Running;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use testkit::eventually;

pub(crate) struct Browser {
    process: Running,
    messages: BufReader<ChildStdout>,
    session: Value,
    /// Uncaught exceptions, and violations of the content security policy.
    pub(crate) errors: Vec<Value>,
}

impl Browser {
    pub(crate) fn start(profile: &Path) -> Browser {
        let mut command = Command::new("sh");
        command.args([
            "-c",
            r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#,
            "sh",
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--remote-debugging-pipe",
        ]);
        command.args([
            "--disable-background-networking",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        ]);
        let mut child = command
            .arg(format!("--user-data-dir={}", profile.display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let messages = BufReader::new(child.stdout.take().unwrap());
        let mut browser = Browser { process: Running(child), messages, session: Value::Null, errors: Vec::new() };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}))["targetId"].take();
        browser.session =
            browser.call("Target.attachToTarget", json!({"targetId": target, "flatten": true}))["sessionId"].take();
        browser.call(
            "Emulation.setDeviceMetricsOverride",
            json!({"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": false}),
        );
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        browser
    }

    pub(crate) fn call(&mut self, method: &str, params: Value) -> Value {
        let mut request = json!({"id": 1, "method": method, "params": params});
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        write!(self.process.0.stdin.as_mut().unwrap(), "{request}\0").unwrap();
        loop {
            let mut bytes = Vec::new();
            self.messages.read_until(0, &mut bytes).unwrap();
            let mut message: Value =
                serde_json::from_slice(bytes.strip_suffix(&[0]).expect("Chromium is installed and running")).unwrap();
            if message["id"] == 1 {
                return message["result"].take();
            }
            if message["method"] == "Runtime.exceptionThrown" || message["params"]["entry"]["source"] == "security" {
                self.errors.push(message);
            }
        }
    }

    pub(crate) fn run(&mut self, script: &str) -> Value {
        self.call("Runtime.evaluate", json!({"expression": script, "returnByValue": true}))["result"]["value"].take()
    }

    pub(crate) fn wait_for(&mut self, text: &str) {
        eventually(&format!("the page to show {text:?}"), || {
            let shown = self.run("document.body.innerText");
            assert!(shown.as_str().is_some_and(|shown| shown.contains(text)), "{shown}\n{:?}", self.errors);
        });
    }

    pub(crate) fn wait_until(&mut self, condition: &str) {
        eventually(condition, || assert_eq!(self.run(condition), true));
    }

    /// Saves the page in light and dark, if `BALSA_SCREENSHOTS` names a directory.
    pub(crate) fn capture(&mut self, name: &str) {
        let Some(directory) = std::env::var_os("BALSA_SCREENSHOTS") else { return };
        for scheme in ["light", "dark"] {
            self.call(
                "Emulation.setEmulatedMedia",
                json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
            );
            let image = BASE64_STANDARD
                .decode(self.call("Page.captureScreenshot", json!({}))["data"].as_str().unwrap())
                .unwrap();
            std::fs::write(Path::new(&directory).join(format!("{name}-{scheme}.png")), image).unwrap();
        }
    }
}
