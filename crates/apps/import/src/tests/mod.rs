//! Translations of small projects.

mod behavior;
mod keys;

use super::*;
use compose::{Model, Options, Variables, translate};
use objects::{Value, ValueExt, json};
use std::path::Path;

fn write(directory: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        std::fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        std::fs::write(directory.join(name), text).unwrap();
    }
}

fn translated(source: &Path, cluster: &Inventory) -> Result<Report> {
    let mut report =
        Report::from(translate(&Model::read_with(source, Variables::default())?, cluster, &Options::default())?);
    crate::data::describe(&mut report, cluster, &crate::data::Tools::default());
    Ok(report)
}

/// The project `shop`.
fn project(files: &[(&str, &str)], cluster: &Inventory) -> Result<Report> {
    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join("shop"), files);
    translated(&dir.path().join("shop"), cluster)
}

fn objects_of(report: &Report) -> Vec<Value> {
    report.entries.iter().filter_map(|entry| entry.object.clone()).collect()
}

const FILE: &str = r#"
name: shop
x-common: &common
  restart: always
  environment: {MODE: no, PORT: 80, UMASK: "022"}
services:
  web:
    <<: *common
    image: "web:${TAG:-latest}"
    command: sh -c 'echo $$HOME'
    ports: ["8080:80"]
    volumes: ["./site.conf:/etc/site.conf:ro"]
    networks: [front, back]
    depends_on: {migrate: {condition: service_completed_successfully}}
    ulimits: {nofile: 9}
    mem_limit: 512m
  db:
    image: db
    container_name: shop_db
    ports: ["127.0.0.1:5432:5432"]
    volumes: [{type: volume, source: db_data, target: /var/lib/db}]
    networks: {back: {aliases: [postgres]}}
    healthcheck: {test: pg_isready, interval: 1m30s}
  migrate: {image: db, networks: [back]}
  built: {build: .}
  named: {image: x, user: app}
  debug: {image: x, profiles: [debug]}
volumes: {db_data: {external: true}}
"#;

fn report() -> Report {
    project(&[("compose.yaml", FILE), (".env", "\u{feff}TAG=2\r\n"), ("site.conf", "x")], &Inventory::default())
        .unwrap()
}

#[test]
fn services_become_workloads_with_their_names_and_networks() {
    let report = report();
    let object = |kind: &str, name: &str| {
        report.entries.iter().find(|one| one.kind == kind && one.name == name).and_then(|one| one.object.clone())
    };
    let web = object("Deployment", "web").unwrap();
    let container = &web["spec"]["template"]["spec"]["containers"][0];
    assert_eq!([&web["metadata"]["namespace"], &container["image"]], ["shop", "web:2"]);
    assert_eq!(container["args"], json!(["sh", "-c", "echo $$HOME"]));
    assert_eq!(container["resources"], json!({"limits": {"memory": "512Mi"}, "requests": {"memory": "0"}}));
    assert_eq!(object("Secret", "web-env").unwrap()["data"], json!({"MODE": "bm8=", "PORT": "ODA=", "UMASK": "MDIy"}));
    assert_eq!(object("Secret", "web-files-0").unwrap()["data"], json!({"file-0": "eA=="}));
    assert_eq!(object("Service", "web-published").unwrap()["spec"]["ports"][0]["port"], 8080);
    assert!(
        object("Service", "db-published").is_none()
            && object("Service", "postgres").is_some()
            && object("Job", "migrate").is_some()
    );
    assert_eq!(object("Deployment", "db").unwrap()["spec"]["strategy"]["type"], "Recreate");
    assert_eq!(object("Service", "db").unwrap()["spec"]["publishNotReadyAddresses"], true);
    assert_eq!(object("Job", "named").unwrap()["spec"]["template"].annotation(objects::compose::USER), Some("app"));
    let neighbors = compose::isolation::Neighbors::of("shop", "shop", &Inventory::default());
    let in_back = neighbors.peers(Some("network.compose.balsa.dev/back"));
    let from_back = json!([{"from": in_back}, {"from": [compose::peers::proxy_peer()]}]);
    assert_eq!(object("NetworkPolicy", "db").unwrap()["spec"]["ingress"], from_back);
}

#[test]
fn bind_mounts_in_the_project_are_copied_unless_they_are_writable() {
    let dir = tempfile::tempdir().unwrap();
    let file = format!(
        "name: Shop\nservices:\n  a:\n    image: a\n    restart: always\n    volumes:\n    - ./conf:/etc/datasources:ro\n    - ./rows:/pgdata\n    \
         - cache:/cache\n    - {{type: bind, source: {}/conf/x, target: /x, read_only: true, bind: {{create_host_path: true}}}}\n",
        dir.path().display()
    );
    std::fs::create_dir(dir.path().join("conf")).unwrap();
    std::fs::write(dir.path().join("conf/x"), "x").unwrap();
    std::fs::write(dir.path().join("compose.yaml"), file).unwrap();
    let report = translated(dir.path(), &Inventory::default()).unwrap();
    let notes = &report.entries.iter().find(|one| one.kind == "Deployment").unwrap().notes;
    assert_eq!(
        *notes,
        ["./conf", "./conf/x"].map(|path| format!("{path} is copied into a Secret, and mounted read-only"))
    );
    assert_eq!(
        report.data_not_copied,
        [
            "PersistentVolumeClaim bind-rows starts empty; its data is in ./rows",
            "PersistentVolumeClaim cache starts empty; its data is in the Docker volume shop_cache"
        ]
    );
}

#[test]
fn the_report_names_what_is_not_imported() {
    let text = report().text();
    for expected in [
        "ulimits is not supported",
        "port 5432 is bound to 127.0.0.1",
        "Compose service built\n      it has no image",
        "Compose service debug\n      its profile is not enabled",
        "volumes.db_data.external is not supported",
        "PersistentVolumeClaim db-data starts empty",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}

#[test]
fn an_import_fails_if_it_leaves_something_out_or_holds_it() {
    let sound = || project(&[("compose.yaml", "services: {a: {image: i}}")], &Inventory::default()).unwrap();
    sound().verdict(false).unwrap();
    assert!(report().verdict(false).unwrap_err().to_string().contains("has left out 1"));
    let held = Report { held_namespaces: ["shop".into()].into(), ..sound() };
    assert!(held.verdict(false).unwrap_err().to_string().contains("workloads of shop are held"));
}

#[test]
fn an_import_does_not_rewrite_a_deployed_service() {
    let objects = [("web", Some("p")), ("db", None)].map(|(name, project)| {
        let annotations = json!({inventory::target::PROJECT: project});
        json!({"kind": "Deployment", "metadata": {"namespace": "n", "name": name, "annotations": annotations}})
    });
    let entries = objects.clone().map(inventory::entry::Entry::of).into();
    let mut report = Report { entries, project_namespace: Some("n".into()), ..Report::default() };
    protect_deployed(&mut report, &objects.into_iter().collect());
    assert_eq!(Vec::from_iter(report.entries.iter().map(|entry| entry.object.is_some())), [false, true]);
}
