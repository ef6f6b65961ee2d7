//! Translates a Compose file. Format: github.com/compose-spec/compose-spec.

mod container;
mod fields;
mod mounts;
mod ports;
mod service;
mod variables;

use crate::report::{Category, Entry, Report};
use anyhow::{Context, Result, anyhow, ensure};
use cli_support::manifests::decode;
use fields::{Fields, label};
use objects::{Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use variables::Variables;

/// What a service needs to know of the whole file.
struct Project {
    /// As Docker writes it.
    name: String,
    directory: PathBuf,
    variables: Variables,
    /// The top-level `secrets`, `configs` and `volumes`.
    contents: Value,
    service_names: BTreeSet<String>,
    /// Services whose completion another one waits for.
    awaited: BTreeSet<String>,
    has_several_networks: bool,
}

impl Project {
    fn docker_volume(&self, key: &str) -> String {
        let definition = &self.contents["volumes"][key];
        match definition.at("name").as_str() {
            Some(name) => name.into(),
            None if definition["external"] == true => key.into(),
            None => format!("{}_{key}", self.name),
        }
    }
}

/// Compose uses YAML 1.2, in which `no` is text. A number such as the umask `022` stays as it is written.
fn document(file: &Path) -> Result<Value> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false }, strict_booleans: true, with_snippet: false,
        leading_zero_numbers_as_strings: true,
    };
    serde_saphyr::from_str_with_options(&decode(&std::fs::read(file)?)?, options).map_err(|error| anyhow!("{error}"))
}

fn networks_of(service: &Value) -> Vec<String> {
    let names = Fields::of("", json!({"networks": service.at("networks")})).pairs("networks");
    if names.is_empty() { vec!["default".into()] } else { names.into_keys().collect() }
}

fn awaited_by(service: &Value) -> impl Iterator<Item = String> {
    let dependencies = service.at("depends_on").as_object().into_iter().flatten();
    dependencies
        .filter(|(_, one)| one.text("condition") == "service_completed_successfully")
        .map(|(name, _)| name.clone())
}

/// The keys of the top-level volumes and networks that have no effect.
fn unsupported_definitions(top: &mut Fields) -> Vec<String> {
    let mut notes = Vec::new();
    for section in ["volumes", "networks"] {
        for (name, mut definition) in top.pairs(section) {
            definition.remove_at("name");
            if ["local", "bridge"].contains(&definition.text("driver")) {
                definition.remove_at("driver");
            }
            notes.extend(Fields::of(&format!("{section}.{name}."), definition).unsupported());
        }
    }
    notes
}

fn translate(file: &Path, mut variables: Variables, namespace: Option<&str>, profiles: &[String]) -> Result<Report> {
    let directory = std::path::absolute(file)?.parent().map(Path::to_path_buf).unwrap_or_default();
    if let Ok(bytes) = std::fs::read(directory.join(".env")) {
        let mut values = decode(&bytes).and_then(|text| variables.read_file(&text)).context(".env")?;
        values.append(&mut variables.values);
        variables.values = values;
    }
    let mut document = document(file)?;
    variables.expand_all(&mut document, "")?;
    let mut top = Fields::of("", document);
    let services = top.pairs("services");
    ensure!(!services.is_empty(), "it has neither a `kind` nor `services`, so it is not a manifest or a Compose file");
    let named = variables.values.get("COMPOSE_PROJECT_NAME").cloned().or(top.text("name"));
    let written = named.unwrap_or_else(|| directory.file_name().unwrap_or_default().to_string_lossy().into());
    let (name, volumes) = (label(&written), top.take("volumes"));
    let mut enabled: BTreeSet<String> = profiles.iter().cloned().collect();
    enabled
        .extend(variables.values.get("COMPOSE_PROFILES").into_iter().flat_map(|all| all.split(',')).map(String::from));
    let project = Project {
        name: written
            .to_lowercase()
            .replace(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter), ""),
        contents: json!({"secrets": top.take("secrets"), "configs": top.take("configs"), "volumes": volumes}),
        service_names: services.keys().map(|name| label(name)).collect(),
        awaited: services.values().flat_map(awaited_by).collect(),
        has_several_networks: services.values().flat_map(networks_of).collect::<BTreeSet<_>>().len() > 1,
        directory,
        variables,
    };
    ensure!(project.service_names.len() == services.len(), "two services have the same name as host names; rename one");

    let (mut objects, mut notes, mut others, mut data) =
        (BTreeMap::new(), BTreeMap::new(), Vec::new(), BTreeSet::new());
    for (service, definition) in services {
        let wanted = definition.items("profiles");
        if !wanted.is_empty() && !wanted.iter().filter_map(Value::as_str).any(|profile| enabled.contains(profile)) {
            others.push(Entry::about(
                "Compose service",
                &service,
                Category::Skipped,
                "its profile is not enabled; pass --profile",
            ));
            continue;
        }
        match service::translate(&project, &service, definition) {
            Err(error) => {
                others.push(Entry::about("Compose service", &service, Category::Unsupported, format!("{error:#}")))
            }
            Ok(service::Translated { workload, parts }) => {
                let key = |object: &Value| (object.text("kind").to_string(), object.text("metadata.name").to_string());
                notes.insert(key(&workload), (parts.notes, parts.unsupported));
                data.extend(parts.data_not_copied);
                for mut object in parts.objects.into_iter().chain([workload]) {
                    object.set("metadata.namespace", namespace.unwrap_or(&name));
                    objects.insert(key(&object), object);
                }
            }
        }
    }
    let mut report = crate::classify::all(objects.into_values().collect());
    for entry in &mut report.entries {
        entry.category = entry.category.max(Category::Translated);
        let (translated, unsupported) = notes.remove(&(entry.kind.clone(), entry.name.clone())).unwrap_or_default();
        translated.into_iter().for_each(|note| entry.note(Category::Translated, note));
        unsupported.into_iter().for_each(|note| entry.note(Category::Limited, note));
    }
    drop((top.take("version"), top.take("name")));
    let mut definitions = Fields::of("", json!({"volumes": volumes, "networks": top.take("networks")}));
    let mut general = unsupported_definitions(&mut definitions);
    general.extend(top.unsupported());
    general
        .extend(project.variables.unset.iter().map(|name| format!("the variable {name} is not set, so it is empty")));
    if ["yml", "yaml"].iter().any(|end| file.with_extension(format!("override.{end}")).exists()) {
        general.push("the override file is not read; import the output of `docker compose config`".into());
    }
    if !general.is_empty() {
        others.push(Entry {
            notes: general,
            ..Entry::about("Compose file", &file.display().to_string(), Category::Limited, "")
        });
    }
    report.entries.extend(others);
    report.project_namespace = Some(namespace.unwrap_or(&name).into());
    report.data_not_copied = data.into_iter().collect();
    Ok(report)
}

pub(crate) fn read(file: &Path, namespace: Option<&str>, profiles: &[String]) -> Result<Report> {
    let values =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let variables = Variables { values: values.collect(), ..Variables::default() };
    translate(file, variables, namespace, profiles).with_context(|| file.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
name: shop
x-common: &common
  restart: always
  environment: {MODE: no, PORT: 80, UMASK: 022}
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
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [("compose.yaml", FILE), (".env", "\u{feff}TAG=2\r\n"), ("site.conf", "x")] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        translate(&dir.path().join("compose.yaml"), Variables::default(), None, &[]).unwrap()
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
        assert_eq!(
            object("Secret", "web-env").unwrap()["data"],
            json!({"MODE": "bm8=", "PORT": "ODA=", "UMASK": "MDIy"})
        );
        assert_eq!(object("Secret", "web-files-0").unwrap()["data"], json!({"file-0": "eA=="}));
        assert_eq!(object("Service", "web-published").unwrap()["spec"]["ports"][0]["port"], 8080);
        assert!(
            object("Service", "db-published").is_none()
                && object("Service", "postgres").is_some()
                && object("Job", "migrate").is_some()
        );
        assert_eq!(object("Deployment", "db").unwrap()["spec"]["strategy"]["type"], "Recreate");
        assert_eq!(object("Service", "db").unwrap()["spec"]["publishNotReadyAddresses"], true);
        let from_back =
            json!([{"from": [{"podSelector": {"matchLabels": {"network.compose.balsa.dev/back": "true"}}}]}]);
        assert_eq!(object("NetworkPolicy", "db").unwrap()["spec"]["ingress"], from_back);
    }

    #[test]
    fn bind_mounts_in_the_project_are_copied_unless_they_hold_data() {
        let dir = tempfile::tempdir().unwrap();
        let file = format!(
            "name: Shop\nservices:\n  a:\n    image: a\n    volumes:\n    - ./conf:/etc/datasources\n    - ./conf:/pgdata\n    \
             - cache:/cache\n    - {{type: bind, source: {}/conf/x, target: /x, bind: {{create_host_path: true}}}}\n",
            dir.path().display()
        );
        std::fs::create_dir(dir.path().join("conf")).unwrap();
        std::fs::write(dir.path().join("conf/x"), "x").unwrap();
        std::fs::write(dir.path().join("compose.yaml"), file).unwrap();
        let report = translate(&dir.path().join("compose.yaml"), Variables::default(), None, &[]).unwrap();
        let notes = &report.entries.iter().find(|one| one.kind == "Deployment").unwrap().notes;
        assert_eq!(
            *notes,
            ["./conf", "./conf/x"].map(|path| format!("{path} is copied into a Secret, and mounted read-only"))
        );
        assert_eq!(
            report.data_not_copied,
            [
                "PersistentVolumeClaim bind-conf starts empty; its data is in ./conf",
                "PersistentVolumeClaim cache starts empty; its data is in the Docker volume shop_cache"
            ]
        );
    }

    #[test]
    fn the_report_names_what_is_not_imported() {
        let text = report().text();
        for expected in [
            "ulimits is not supported",
            "shop_db is not a valid host name; other services must use shop-db",
            "port 5432 is bound to 127.0.0.1",
            "Compose service built\n      it has no image",
            "user: \"app\" is a name; use the numeric ID",
            "Compose service debug\n      its profile is not enabled",
            "volumes.db_data.external is not supported",
            "PersistentVolumeClaim db-data starts empty",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
    }
}
