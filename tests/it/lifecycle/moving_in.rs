//! A Compose project moves in with its data, and acts as it did in Docker.

use super::failure;
use crate::cluster::{Cluster, binary};
use crate::workloads::database;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use testkit::eventually;

const SHOP: &str = r#"
name: shop
x-client: &client
  image: registry.local/postgresql:1
  environment: {PATH: "${BIN}:/bin", PGHOST: db, PGUSER: app, PGDATABASE: postgres}
  stop_grace_period: 3s
  networks: [back]
services:
  db:
    <<: *client
    user: "999"
    command: postgres -D /rows -h * -k '' -c jit=off
    volumes: [./rows:/rows, ./passwd:/etc/passwd:ro]
    healthcheck: {test: psql -c 'select 1', interval: 1s}
  migrate:
    <<: *client
    command: psql -c "insert into items values ('migrated')"
    depends_on: {db: {condition: service_healthy}}
  app:
    <<: *client
    restart: always
    command: httpd -f -p 8080 -h /www
    volumes: [./www:/www]
    networks: [front, back]
    depends_on: {migrate: {condition: service_completed_successfully}}
  backup:
    <<: *client
    restart: always
    command: sh -c 'tar -cf /backups/all.tar /www /rows/PG_VERSION && exec sleep 9999'
    volumes: [./rows:/rows:ro, ./www:/www:ro, ./backups:/backups]
  web:
    image: registry.local/nginx:1
    restart: always
    entrypoint: nginx -e stderr -c /nginx.conf
    user: "1000"
    volumes: [./nginx.conf:/nginx.conf:ro]
    ports: ["8085:80"]
    networks: [front]
    depends_on: [app]
networks: {front: , back: }
"#;
const SHOP_FILES: &str = r#"
echo BIN=$0 > .env; echo postgres:x:999:999::/:/bin/sh > passwd; chmod 777 .; mkdir -p www/cgi-bin
printf '#!/bin/sh\necho; psql -Atc "table items" | xargs' > www/cgi-bin/rows; chmod +x www/cgi-bin/rows
echo "daemon off; pid /tmp/pid; events {} http { access_log off;
  $(for name in client_body proxy fastcgi uwsgi scgi; do echo "${name}_temp_path /tmp/$name;"; done)
  server { listen 80; location / { proxy_pass http://app:8080; } } }" > nginx.conf
runuser -u postgres -- env TZ=UTC $0/initdb -D rows -U app -A trust --no-locale --no-sync
echo "create table items as select text 'old'" | runuser -u postgres -- $0/postgres --single -D rows postgres
echo 'host all all all trust' > rows/pg_hba.conf; chown -R 999:999 rows
"#;
/// Two layers, a user, and a `VOLUME`.
const IMAGE_FILES: &str = r#"
mkdir -p 1/bin 2/etc 2/site 2/state; cp /bin/busybox 1/bin; ln -s site 2/link
for applet in sh cat id ping sleep stat; do ln -s busybox 1/bin/$applet; done
echo app:x:1234:1234::/: > 2/etc/passwd; echo staff:x:50: > 2/etc/group; echo shipped > 2/site/page; chown 1234 2/site 2/state
layer() { tar -C $1 -cf $1.tar .; echo "\"sha256:$(sha256sum < $1.tar | cut -c-64)\""; }
printf '{"os": "linux", "architecture": "%s", "config": {"Volumes": {"/state": {}}}, "rootfs": {"type": "layers", "diff_ids": [%s, %s]}}' \
  $(dpkg --print-architecture) $(layer 1) $(layer 2) > config.json
echo '[{"Config": "config.json", "RepoTags": ["registry.local/site:1"], "Layers": ["1.tar", "2.tar"]}]' > manifest.json
tar -cf image.tar *.json 1.tar 2.tar
"#;
const SITE: &str = r#"
name: site
services:
  app:
    image: registry.local/site:1
    user: app:staff
    command: sh -c 'test -e /state/ran || { echo > /state/ran; exit 1; }; echo $$(id -u) $$(id -g) $$(stat -Lc %u /link) $$(cat /link/page /up/file); sleep 9999'
    stop_grace_period: 0s
    volumes: [pages:/link, ./up:/up]
volumes: {pages: }
"#;
const OLDER: &str = r#"
name: older
services:
  db:
    image: registry.local/busybox:1
    command: sh -c 'trap "sleep 3; echo stop >> /a/log; exit" TERM; echo start | tee -a /a/log /b/log /c/log >/dev/null; cat /?/log /conf/x | xargs; sleep 9999 & wait'
    volumes: [db_data:/a, ./more/data/:/b, /c, ./conf:/conf]
volumes: {db_data: }
"#;

/// `argument` is `$0`.
fn sh(directory: &Path, script: &str, argument: &str) -> String {
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let output =
        Command::new("sh").args(["-ec", script, argument]).current_dir(directory).env("PATH", path).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into()
}

pub(super) fn volumes_get_the_files_of_the_image_and_of_copies(cluster: &Cluster) {
    let project = tempfile::tempdir().unwrap();
    let path = |name: &str| project.path().join(name).display().to_string();
    sh(project.path(), &format!("{IMAGE_FILES} mkdir up; echo copied > up/file; echo \"$0\" > compose.yaml"), SITE);
    cluster.dev(&["load", &path("image.tar")]);
    let report = cluster.ok(&["import", &path(""), "--apply", "--empty-volumes", "--timeout", "2m"]);
    assert!(report.contains("app-state starts empty; its data is in /state of the container site-app-1"), "{report}");
    cluster.eventually_prints("logs -n site job/app", "1234 50 1234 shipped copied");

    std::fs::write(path("two.yaml"), "{name: two, services: {app: {image: 'registry.local/site:1', scale: 2}}}")
        .unwrap();
    let report = cluster.run(&["import", &path("two.yaml"), "--apply", "--no-wait"]);
    assert!(!report.status.success() && String::from_utf8_lossy(&report.stdout).contains("VOLUME /state with its pod"));

    let copy = ["volume", "copy", &path("up"), "claim:site/pages", "--in-use", "--overwrite"];
    assert!(failure(cluster, &copy[..4]).contains("pass --in-use"));
    assert!(failure(cluster, &copy[..5]).contains("pass --overwrite"));
    cluster.ok(&copy);
    cluster.ok(&["volume", "copy", "claim:site/pages", &path("back"), "--in-use"]);
    assert_eq!(sh(project.path(), "ls -A back; cat back/file", ""), "file\ncopied\n");
}

fn get(member: &str, arguments: &[&str]) -> String {
    let output = Command::new("nsenter")
        .args([&format!("--net={member}"), "curl", "-s", "--noproxy", "*", "-m", "2"])
        .args(arguments)
        .output();
    String::from_utf8_lossy(&output.unwrap().stdout).trim().into()
}

/// The policy of `app` admits the proxies, and nothing else from their nodes.
fn only_the_proxy_passes_the_policy(cluster: &Cluster) {
    cluster.words("expose -n shop deployment app --name routed --port 8080").unwrap();
    cluster.words("create -n shop ingress app --rule /*=routed:8080").unwrap();
    let pod = &cluster.json(&["get", "pods", "-n", "shop", "-l", "app.kubernetes.io/name=app"])["items"][0];
    let other = cluster.namespace(if pod["spec"]["nodeName"] == "worker-1" { "worker-2" } else { "worker-1" });
    eventually("the other node's proxy", || {
        assert_eq!(get(&other, &["http://127.0.0.1/cgi-bin/rows"]), "old migrated")
    });
    // With the DSCP value of the proxy.
    let forge = "import socket, sys; s = socket.socket(); s.setsockopt(0, socket.IP_TOS, 28); s.settimeout(3); s.connect((sys.argv[1], 8080))";
    let script = format!("nsenter --net={other} python3 -c '{forge}' $0 2>&1 || :");
    assert!(sh(&cluster.dir, &script, pod["status"]["podIP"].as_str().unwrap()).contains("timed out"));
}

pub(super) fn a_shop_keeps_its_rows(cluster: &Cluster) {
    // The user `postgres` must be able to reach it.
    let project = tempfile::tempdir_in("/var/tmp").unwrap();
    let source = project.path().to_str().unwrap();
    cluster.dev(&["image", "registry.local/nginx:1", "/usr/sbin/nginx"]);
    sh(project.path(), SHOP_FILES, &database::load_image(cluster));
    std::fs::write(project.path().join("compose.yaml"), SHOP).unwrap();
    let report = cluster.json(&["import", source, "--apply", "--stopped"]);
    assert_eq!(cluster.json(&["get", "pods", "-n", "shop"])["items"], json!([]));
    let printed = String::from_iter(
        report["copyCommands"].as_array().unwrap().iter().map(|line| sh(project.path(), line.as_str().unwrap(), "")),
    );
    assert!(printed.contains("The claim shop/bind-backups starts empty"), "{printed}");
    assert!(printed.contains("No workload, claim or route reports a problem"), "{printed}");

    let address =
        cluster.words("get -n shop service web-published -o jsonpath={.status.loadBalancer.ingress[0].ip}").unwrap();
    let (member, url) = (cluster.namespace("master-1"), format!("http://{address}:8085/cgi-bin/rows"));
    let has_rows = |after: &str| {
        eventually(&format!("the rows after {after}"), || assert_eq!(get(&member, &[&url]), "old migrated"));
    };
    has_rows("the start");
    for name in ["db", "migrate", "app", "backup", "web"] {
        cluster.words(&format!("delete -n shop pods -l app.kubernetes.io/name={name}")).unwrap();
        has_rows(name);
    }
    let again = cluster.json(&["import", source, "--apply"]);
    assert!(
        again["entries"]
            .as_array()
            .unwrap()
            .iter()
            .all(|entry| [json!("unchanged"), Value::Null].contains(&entry["outcome"])),
        "{again:#}"
    );
    assert_eq!(again["findings"], json!([]));
    has_rows("the second import");
    only_the_proxy_passes_the_policy(cluster);
}

pub(super) fn no_pod_starts_after_an_interrupted_copy(cluster: &Cluster) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.put("PersistentVolumeClaim", "rows", json!({"spec": spec}));
    let (project, kubeconfig) = (tempfile::tempdir().unwrap(), cluster.dir.join("kubeconfig").display().to_string());
    // The pipe takes the megabyte only once the copy reads it.
    let stalled =
        "mkdir d; truncate -s 2M d/file; mkfifo pipe; balsa volume copy - claim:default/rows --kubeconfig $0 < pipe &
        { tar -C d -c . | head -c 1M; kill $!; ! wait $!; } > pipe";
    sh(project.path(), stalled, &kubeconfig);
    assert_eq!(cluster.json(&["get", "pods"])["items"], json!([]));
    let mut pod = crate::workloads::template("reader", "ls -A /rows; sleep 9999");
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "rows"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/rows"}]);
    cluster.put("Pod", "reader", pod);
    eventually("the pod to report the unfinished copy", || {
        let status = cluster.object("pod", "reader")["status"].to_string();
        assert!(status.contains("has not finished"), "{status}");
    });
    sh(project.path(), "balsa volume copy d claim:default/rows --kubeconfig $0", &kubeconfig);
    cluster.eventually_prints("logs reader", "file");
}

pub(super) fn a_project_of_level_4_keeps_its_data(cluster: &Cluster) {
    let project = tempfile::tempdir().unwrap();
    sh(project.path(), "echo \"$0\" > compose.yaml; mkdir conf; echo x > conf/x", OLDER);
    cluster.kubectl(&["create", "-f", "-"], include_str!("level_4_import.yaml"));
    cluster.eventually_prints("logs -n older deployment/db", "start start start x");
    cluster.ok(&["import", project.path().to_str().unwrap(), "--apply"]);
    cluster.eventually_prints("logs -n older job/db", "start stop start start start start start x");
}
