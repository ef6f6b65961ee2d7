//! Every page and action of the dashboard in a browser, and a leader change while it is open.

use super::browser::Browser;
use super::{Running, http};
use crate::cluster::{Cluster, binary};
use crate::workloads::template;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use testkit::eventually;

const HTML: &str = "<img src=x onerror=document.title=1><b id=injected>bold</b>";

/// Starts `balsa ui`, and returns it with its URL.
pub(crate) fn serve(cluster: &Cluster) -> (Running, String) {
    let mut ui = Running(
        Command::new(binary())
            .args(["ui", "--no-browser", "--dir"])
            .arg(&cluster.dir)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let line = BufReader::new(ui.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    (ui, line.strip_prefix("Dashboard: ").unwrap().into())
}

/// Presses the button whose question contains `question`, and confirms.
fn press(browser: &mut Browser, question: &str, number: u32) {
    // The script fails before its first click while the button is missing, so it can be repeated.
    browser.wait_until(&format!(
        "document.querySelector('button[title*=\"{question}\"]').click(); document.querySelector('#number').value = {number}; document.querySelector('#confirm').click(); true"
    ));
}

fn click(browser: &mut Browser, label: &str) {
    browser.wait_for(label);
    let all = "[...document.querySelectorAll('main a, main button')]";
    assert_eq!(browser.run(&format!("{all}.find((one) => one.textContent.startsWith('{label}')).click(); true")), true);
}

pub(crate) fn open(browser: &mut Browser, page: &str, text: &str) {
    browser.run(&format!("location.hash = '#/{page}'; document.querySelector('main').replaceChildren()"));
    browser.wait_for(text);
}

fn a_previous_log_is_two_clicks_from_the_front_page(browser: &mut Browser) {
    open(browser, "cluster", "default/crashing-");
    click(browser, "default/crashing-");
    click(browser, "Previous log");
    let chosen = "[...document.querySelectorAll('.choices b')].some((one) => one.textContent === 'Previous log')";
    browser.wait_until(chosen);
    browser.wait_for("Code 3");
    browser.wait_for("last words");
    assert_eq!(browser.run("document.querySelector('.log span').textContent"), "last words");
    browser.capture("crashing-pod");
}

fn a_secret_is_hidden_until_asked_for(browser: &mut Browser) {
    for (page, text) in [("secrets/default/login?view=yaml", "kind: Secret"), ("secrets/default/login", "password")] {
        open(browser, page, text);
        let html = browser.run("document.body.innerHTML").to_string();
        assert!(!html.contains("hunter2") && !html.contains("aHVudGVyMg"), "{html}");
    }
    click(browser, "Show values");
    browser.wait_for("hunter2");
}

fn a_shell_runs_commands(browser: &mut Browser) {
    open(browser, "pods/default/markup", HTML);
    click(browser, "Shell");
    browser.wait_for("/ #");
    let keys = "[...'echo $((6*7))x', 'Enter']";
    let terminal = "document.querySelector('#shell pre')";
    browser.run(&format!("{keys}.forEach((key) => {terminal}.dispatchEvent(new KeyboardEvent('keydown', {{key}})))"));
    browser.wait_for("42x");
    browser.capture("shell");
    browser.run("document.querySelector('#shell').close()");
}

fn the_front_page_lists_broken_routes_and_backups(cluster: &Cluster, browser: &mut Browser) {
    let rules = json!([{"host": "a.example"}]);
    let login =
        json!({"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "none"});
    cluster.put("Ingress", "closed", json!({"metadata": {"annotations": login}, "spec": {"rules": rules}}));
    cluster.put("Ingress", "plain", json!({"spec": {"rules": rules, "tls": [{"secretName": "absent"}]}}));
    cluster.put("Service", "empty", json!({"spec": {"selector": {"app": "none"}, "ports": [{"port": 80}]}}));
    let spec = json!({"type": "LoadBalancer", "loadBalancerClass": "example.com/absent", "ports": [{"port": 80}]});
    cluster.put("Service", "pending", json!({"spec": spec}));
    let failed = json!({"metadata": {"namespace": "kube-system"}, "data": {"by": "master-1", "failure": "disk full"}});
    cluster.put("ConfigMap", "balsa-backups", failed);
    open(browser, "cluster", "master-1: disk full");
    for (name, status) in [
        ("closed", "Closed"),
        ("plain", "No certificate"),
        ("empty", "No endpoints"),
        ("pending", "No address"),
        ("crashing", "All pods fail"),
    ] {
        browser.wait_until(&format!(
            "[...document.querySelectorAll('tr')].some((row) => row.textContent.includes('default/{name}{status}'))"
        ));
    }
    browser.capture("problems");
}

fn a_failed_read_does_not_look_like_an_empty_list(browser: &mut Browser) {
    browser.call("Network.enable", json!({}));
    browser.call("Network.setBlockedURLs", json!({"urls": ["*/v1/secrets?*"]}));
    open(browser, "config", "Could not be read");
    browser.call("Network.setBlockedURLs", json!({"urls": []}));
    browser.call("Network.disable", json!({}));
    browser.wait_for("default/login");
}

fn a_pod_is_deleted_from_the_page_of_its_service(cluster: &Cluster, browser: &mut Browser) {
    let pods = || cluster.json(&["get", "pods", "-l", "app=web"]).to_string();
    open(browser, "services/default/web", "app=web");
    let questions = browser.run("[...document.querySelectorAll('button[title^=Delete]')].map((one) => one.title)");
    let [Value::String(question)] = &questions.as_array().unwrap()[..] else { panic!("{questions}") };
    let name = question.trim_start_matches("Delete the pod default/").trim_end_matches('?');
    assert!(pods().contains(name), "{question}");
    press(browser, question, 0);
    eventually("the pod to be deleted", || !pods().contains(name));
}

pub(super) fn shows_and_changes_the_cluster(cluster: &Cluster) {
    cluster.put(
        "Deployment",
        "web",
        json!({"spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template("web", "exec sleep 9999")}}),
    );
    cluster.put("Service", "web", json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}));
    cluster.put("Pod", "markup", template("markup", &format!("echo '{HTML}'; exec sleep 9999")));
    let mut huge = template("huge", "true");
    huge["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "900"}});
    cluster.put("Pod", "huge", huge);
    let crashing = template("crashing", r"printf '\033[31mlast words\033[0m\n'; exit 3");
    let spec = json!({"selector": {"matchLabels": {"app": "crashing"}}, "template": crashing});
    cluster.put("Deployment", "crashing", json!({"spec": spec}));
    cluster.put("Secret", "login", json!({"stringData": {"password": "hunter2"}}));
    cluster.put("ConfigMap", "markup", json!({"data": {"page": HTML}}));
    let claim = json!({"storageClassName": "missing", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.put("PersistentVolumeClaim", "unbound", json!({"spec": claim}));
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    cluster.put("Ingress", "front", json!({"spec": {"defaultBackend": backend}}));
    cluster.ready("markup", &Value::Null);

    let (_ui, url) = serve(cluster);
    let (address, token) = url.trim_start_matches("http://").split_once("/#token=").unwrap();
    let status = |headers: &str| {
        http(address.parse().unwrap(), &format!("GET /cluster/api/v1/pods HTTP/1.0\r\n{headers}"), "").unwrap().0
    };
    let (host, token) = (format!("Host: {address}"), format!("x-balsa-token: {token}"));
    let attempts = [
        format!("{host}\r\n{token}"),
        host.clone(),
        format!("Host: other.example\r\n{token}"),
        format!("{host}\r\n{token}\r\nOrigin: http://other.example"),
    ];
    assert_eq!(attempts.map(|headers| status(&headers)), [200, 401, 403, 403]);

    let browser = &mut Browser::start(&cluster.dir.join("chromium"));
    browser.call("Page.navigate", json!({"url": url}));
    browser.wait_for("Masters");
    let pages = [
        ("cluster", "Insufficient cpu"),
        ("nodes", "worker-3"),
        ("nodes/worker-1", "Conditions"),
        ("pods", "default/markup"),
        ("services", "80/TCP"),
        ("events", "FailedScheduling"),
        ("deployments/default/web", "Revisions"),
        ("routes", "default/front"),
        ("network", "Encryption is off"),
        ("storage", "default/unbound"),
        ("config", "default/login"),
        ("custom", "Custom resources"),
        ("configmaps/default/markup", HTML),
        ("pods/default/markup", HTML),
    ];
    for (page, text) in pages {
        open(browser, page, text);
        browser.capture(&page.replace('/', "-"));
    }
    assert_eq!(
        browser.run("[document.title, document.querySelectorAll('img, #injected').length]"),
        json!(["Balsa", 0])
    );

    a_previous_log_is_two_clicks_from_the_front_page(browser);
    a_secret_is_hidden_until_asked_for(browser);
    a_shell_runs_commands(browser);
    a_failed_read_does_not_look_like_an_empty_list(browser);
    a_pod_is_deleted_from_the_page_of_its_service(cluster, browser);
    the_front_page_lists_broken_routes_and_backups(cluster, browser);

    browser.run("location.hash = '#/cluster'");
    let old = cluster.leader();
    cluster.dev(&["kill", &old]);
    browser.wait_for(&format!("Leader\n{}", cluster.next_leader(&old)));
    browser.wait_for("Unreachable");
    press(browser, "Cordon worker-3", 0);
    browser.wait_for("Cordoned");
    cluster.dev(&["start", &old]);

    browser.run("location.hash = '#/workloads'");
    browser.wait_for("Autoscalers");
    browser.capture("workloads");
    press(browser, "Scale default/web", 2);
    eventually("the new scale", || cluster.object_if("deployment", "web", |web| web["spec"]["replicas"] == 2));
    for (question, revision, is_restarted) in
        [("Restart the pods of default/web", "2", true), ("Roll default/web back", "3", false)]
    {
        press(browser, question, 0);
        let web = eventually("the new revision", || {
            cluster.object_if("deployment", "web", |web| {
                web["metadata"]["annotations"]["deployment.kubernetes.io/revision"] == revision
            })
        });
        assert_eq!(web["spec"]["template"]["metadata"]["annotations"].is_object(), is_restarted);
    }
    assert_eq!(browser.errors, [Value::Null; 0]);
}
