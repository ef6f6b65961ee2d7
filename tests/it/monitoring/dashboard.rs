//! Every page and action of the dashboard in a browser, and a leader change while it is open.

use super::browser::Browser;
use super::firefox::Firefox;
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

fn a_previous_log_is_reached_from_the_front_page(browser: &mut Browser) {
    open(browser, "cluster", "c exited with 3");
    click(browser, "default/crashing");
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

/// Their problems take 20 s to open, so this comes early.
fn break_routes_and_an_autoscaler(cluster: &Cluster) {
    let backend = json!({"service": {"name": "absent", "port": {"number": 80}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    cluster.put("Ingress", "nowhere", json!({"spec": {"rules": [{"host": "a.example", "http": {"paths": [path]}}]}}));
    cluster.put("Service", "empty", json!({"spec": {"selector": {"app": "none"}, "ports": [{"port": 80}]}}));
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "crashing"});
    cluster.put("HorizontalPodAutoscaler", "blind", json!({"spec": {"maxReplicas": 2, "scaleTargetRef": target}}));
}

fn has_row(browser: &mut Browser, text: &str) {
    browser
        .wait_until(&format!("[...document.querySelectorAll('tr')].some((row) => row.textContent.includes('{text}'))"));
}

fn the_leaders_problems_are_shown_despite_a_search(browser: &mut Browser) {
    open(browser, "cluster?search=other", "Problems (");
    for row in ["default/nowhereBackendMissing", "default/emptyNoBackends", "default/crashingCrashLoop"] {
        has_row(browser, row);
    }
    browser.capture("problems");
    open(browser, "workloads", "default/blind");
    has_row(browser, "CrashLoopc exited with 3");
    browser.wait_until("document.querySelector('button[title*=\"The autoscaler blind will change\"]') !== null");
}

fn a_log_with_long_lines_has_its_end_and_can_be_searched_and_paused(browser: &mut Browser) {
    open(browser, "pods/default/verbose", "FATAL");
    open(browser, "pods/default/verbose?search=n599+", "1 matches");
    click(browser, "Pause");
    browser.wait_for("Log (paused)");
}

fn an_address_has_the_namespace_and_the_search(browser: &mut Browser) {
    open(browser, "pods?namespace=default&search=app%3Dmarkup", "default/markup");
    browser.call("Page.reload", json!({}));
    let fields = "['#namespace', '#search'].map((id) => document.querySelector(id).value).join()";
    browser.wait_until(&format!(
        "{fields} === 'default,app=markup' && document.querySelectorAll('tbody tr').length === 1"
    ));
}

fn a_rollback_skips_restarts_and_its_result_is_in_view(cluster: &Cluster, browser: &mut Browser) {
    let template = || cluster.object("deployment", "web")["spec"]["template"].take();
    cluster.kubectl(&["set", "env", "deployment/web", "V=bad"], "");
    open(browser, "workloads", "default/web");
    press(browser, "Restart the pods of default/web", 0);
    eventually("the restart", || template()["metadata"]["annotations"].is_object());
    open(browser, "deployments/default/web", "Revisions");
    browser.wait_until("document.querySelectorAll('[data-key=Revisions] tbody tr').length === 3");
    press(browser, "Roll default/web back to revision 1 of", 0);
    eventually("the first version", || template()["spec"]["containers"][0]["env"].is_null());
    browser.wait_for("The change was applied");
    browser.wait_until("scrollTo(0, 9999); document.querySelector('#notice').getBoundingClientRect().top >= 0");
}

fn without_a_quorum_no_list_looks_current(cluster: &Cluster, browser: &mut Browser) {
    open(browser, "workloads", "default/web");
    cluster.dev_each("kill", &["master-1", "master-2"]);
    browser.wait_until("document.querySelector('main.stale') !== null");
    browser.wait_for("Not up to date");
    open(browser, "cluster", "has no quorum");
    browser.capture("no-quorum");
    cluster.dev_each("start", &["master-1", "master-2"]);
    browser.wait_until("document.querySelector('#stale').hidden");
}

fn the_main_pages_work_in_firefox(cluster: &Cluster, url: &str) {
    let mut firefox = Firefox::start(&cluster.dir.join("firefox"));
    firefox.open(url, "c exited with 3");
    let origin = url.split_once('#').unwrap().0;
    for (page, text) in
        [("workloads", "Autoscalers"), ("nodes/worker-1", "Memory, peak"), ("pods/default/markup", HTML)]
    {
        firefox.open(&format!("{origin}#/{page}"), text);
    }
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

fn create_objects(cluster: &Cluster) {
    break_routes_and_an_autoscaler(cluster);
    let long_lines = "x=$(printf %9000s); for i in $(seq 600); do echo \"n$i $x\"; done; echo FATAL; exec sleep 9999";
    cluster.put("Pod", "verbose", template("verbose", long_lines));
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
}

pub(super) fn shows_and_changes_the_cluster(cluster: &Cluster) {
    create_objects(cluster);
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
        ("nodes/worker-1", "Memory, peak"),
        ("projects", "Projects\nNone"),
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

    a_previous_log_is_reached_from_the_front_page(browser);
    a_secret_is_hidden_until_asked_for(browser);
    a_shell_runs_commands(browser);
    a_failed_read_does_not_look_like_an_empty_list(browser);
    a_pod_is_deleted_from_the_page_of_its_service(cluster, browser);
    the_leaders_problems_are_shown_despite_a_search(browser);
    a_log_with_long_lines_has_its_end_and_can_be_searched_and_paused(browser);
    an_address_has_the_namespace_and_the_search(browser);
    the_main_pages_work_in_firefox(cluster, &url);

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
    a_rollback_skips_restarts_and_its_result_is_in_view(cluster, browser);
    without_a_quorum_no_list_looks_current(cluster, browser);
    assert_eq!(browser.errors, [Value::Null; 0]);
}
