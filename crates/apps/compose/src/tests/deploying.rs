//! What `balsa deploy` builds, routes and adds.

use super::*;
use crate::release::{self, DeployTranslation};

fn model(files: &[(&str, &str)]) -> Model {
    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join("shop"), files);
    Model::read_with(&dir.path().join("shop"), Variables::default()).unwrap()
}

fn project(services: &str) -> Model {
    model(&[("compose.yaml", &format!("services: {{{services}}}"))])
}

fn deployed(services: &str, host: &str, volumes: Value) -> Result<(String, DeployTranslation)> {
    deployed_to(&Inventory::default(), project(services), host, volumes)
}

/// Deploys over an earlier release, whose claims are bound by then.
fn after(earlier: &DeployTranslation, model: Model) -> DeployTranslation {
    let mut objects = Vec::from_iter(earlier.translation.entries.iter().filter_map(|entry| entry.object.clone()));
    for claim in objects.iter_mut().filter(|object| object["kind"] == "PersistentVolumeClaim") {
        claim.object("metadata.annotations").insert(objects::storage::SELECTED_NODE.into(), "n".into());
    }
    deployed_to(&objects.into_iter().collect(), model, "", Value::Null).unwrap().1
}

/// Each built image declares the port 8080 and these volumes. Returns the routes as text.
fn deployed_to(
    cluster: &Inventory,
    mut model: Model,
    host: &str,
    volumes: Value,
) -> Result<(String, DeployTranslation)> {
    let options = Options::default();
    let settings = serde_json::from_value(json!({"ExposedPorts": {"8080/tcp": {}}, "Volumes": volumes}))?;
    for build in model.builds(&options)? {
        let (name, platforms) = ("built".into(), vec!["linux/aarch64".into()]);
        let image = images::Resolved { name, settings: Clone::clone(&settings), platforms, ..Default::default() };
        build.users.iter().for_each(|user| model.use_image(user, &image));
    }
    let hosts = host.split_whitespace().map(str::parse).collect::<Result<Vec<_>>>()?;
    let routes = model.route(&hosts, &options, &mut Vec::new())?;
    let shown = Vec::from_iter(routes.iter().map(|route| format!("{} {}:{}", route.path, route.service, route.port)));
    Ok((shown.join(", "), release::translate(&mut model, &routes, &Default::default(), cluster, &options)?))
}

fn find(release: &DeployTranslation, kind: &str, name: &str) -> Value {
    let entry = release.translation.entries.iter().find(|entry| entry.kind == kind && entry.name.starts_with(name));
    entry.and_then(|entry| entry.object.clone()).unwrap_or_default()
}

#[test]
fn a_build_follows_includes_and_overrides() {
    let model = model(&[
        (
            "compose.yaml",
            "include: [api/compose.yaml]\nservices: {web: {build: web, image: w, platform: linux/arm64, depends_on: [z]}}",
        ),
        (
            "compose.override.yaml",
            "services: {web: {build: {dockerfile: F, args: [A, B, C=-x y], cache_to: [x], secrets: [s]}}}\nsecrets: {s: {environment: A}}",
        ),
        ("api/compose.yaml", "services: {z: {build: {target: last, no_cache: true}}, off: {build: ., profiles: [p]}}"),
        (".env", "A=1"),
    ]);
    let [api, web] = &model.builds(&Options::default()).unwrap()[..] else { panic!() };
    assert!(api.recipe.context.ends_with("/shop/api") && api.recipe.flags == ["--target=last", "--no-cache"]);
    assert!(web.recipe.dockerfile.as_ref().unwrap().ends_with("shop/web/F") && web.platforms == ["linux/arm64"]);
    assert_eq!(
        web.recipe.flags,
        ["--build-arg=A=1", "--build-arg=C=-x y", "--secret=id=s,env=BALSA_BUILD_SECRET_0", "--tag=w"]
    );
    assert_eq!(web.warnings, ["build.cache_to is not supported, and is ignored"]);
}

#[test]
fn a_host_leads_to_the_evident_service_or_is_rejected() {
    for (services, host, expected) in [
        ("web: {build: .}, db: {image: d, ports: ['5432:5432']}", "A.test.", "/ web:8080"),
        ("api: {build: .}, web: {image: n, ports: ['80:81', '443:443']}", "a.test", "/ web:81"),
        ("api: {build: .}, web: {build: .}", "a.test", "could lead to api, web"),
        ("api: {build: .}, web: {build: .}", "a.test=web b.test=api:9", "/ web:8080, / api:9"),
        ("web: {image: n, ports: ['443:8443']}", "a.test", "--host a.test=web:PORT"),
        ("web: {build: ., labels: [traefik.http.routers.r.entrypoints=inner]}", "a.test", "inner may be private"),
        (
            "web: {build: ., labels: [traefik.http.routers.r.entrypoints=in]}, t: {image: traefik, command: ['--entryPoints.in.address=:80']}",
            "a.test",
            "/ web:8080",
        ),
        ("web: {image: n, ports: ['80:80']}, tool: {image: t, labels: [RULE']}", "b.test", "could lead to tool, web"),
        ("web: {build: .}, tool: {image: t, labels: [RULE']}", "b.test", "could lead to tool, web"),
        (
            "web: {build: ., labels: [RULE || (Host(`b.test`) && PathPrefix(`/v1`))']}",
            "a.test b.test",
            "/ web:8080, /v1 web:8080",
        ),
        ("web: {build: .}", "https://a.test", "without a scheme"),
        ("web: {build: .}", "a.test a.test", "two services for one path"),
        (
            "web: {build: ., labels: [RULE']}, api: {image: a, labels: [RULE && PathPrefix(`/v1`)', traefik.http.services.a.loadbalancer.server.port=9]}",
            "a.test",
            "/ web:8080, /v1 api:9",
        ),
        ("web: {build: ., labels: [RULE && ClientIP(`10.0.0.0/8`)']}", "b.test=web", "matches more than"),
        ("web: {build: ., labels: [RULE && !PathPrefix(`/admin`)']}", "a.test", "matches more than"),
        ("web: {build: ., labels: [traefik.http.routers.r.middlewares=login@file]}", "a.test", "middleware login@file"),
        (
            "web: {build: ., labels: [traefik.http.routers.r.middlewares=z, traefik.http.middlewares.z.compress=true]}",
            "a.test",
            "/ web:8080",
        ),
    ] {
        let services = services.replace("RULE", "'traefik.http.routers.r.rule=Host(`a.test`)");
        let found =
            deployed(&services, host, Value::Null).map_or_else(|error| format!("{error:#}"), |(routes, _)| routes);
        assert!(found.contains(expected), "{services}: {found}");
    }
}

#[test]
fn nothing_else_takes_the_ports_of_the_proxy() {
    let services = "web: {build: ., ports: ['80-81:90-91'], depends_on: [proxy]}, proxy: {image: 'traefik:v3', ports: ['443:443']}";
    let (_, release) = deployed(services, "a.test", Value::Null).unwrap();
    let published = find(&release, "Service", "web-published");
    assert_eq!(
        published["spec"]["ports"],
        json!([{"name": "tcp-81", "port": 81, "targetPort": "tcp-81", "protocol": "TCP"}])
    );
    assert!(
        release
            .translation
            .entries
            .iter()
            .all(|entry| entry.category == Category::Translated && !entry.name.contains("proxy"))
    );
}

#[test]
fn only_a_service_that_writes_to_a_volume_stops_before_its_update() {
    let strategy = |more: &str, volumes: Value| {
        let (_, release) = deployed(&format!("web: {{build: ., {more}}}"), "", volumes).unwrap();
        find(&release, "Deployment", "web").text("spec.strategy.type").to_string()
    };
    assert_eq!(
        [strategy("", json!({"/tmp": {}})), strategy("volumes: ['v:/v:ro']", json!({"/v/": {}}))],
        ["RollingUpdate"; 2]
    );
    assert_eq!([strategy("", json!({"/data": {}})), strategy("volumes: ['v:/v']", Value::Null)], ["Recreate"; 2]);
}

#[test]
fn each_version_has_its_own_secret_and_no_pod_waits_for_another() {
    let release = |value: u8| {
        let services = format!(
            "web: {{build: ., image: w, environment: [A={value}], depends_on: [db, seed]}}, db: {{image: d}}, seed: {{image: w, command: s}}"
        );
        deployed(&services, "", Value::Null).unwrap().1
    };
    let (old, new) = (release(1), release(2));
    let (secret, pod) =
        (find(&new, "Secret", "web-env"), find(&new, "Deployment", "web")["spec"]["template"]["spec"].take());
    assert_ne!(secret["metadata"]["name"], find(&old, "Secret", "web-env")["metadata"]["name"]);
    assert_eq!(pod["containers"][0]["envFrom"][0]["secretRef"]["name"], secret["metadata"]["name"]);
    assert_eq!(pod["containers"][0]["startupProbe"]["tcpSocket"]["port"], 8080);
    assert!(pod["affinity"].to_string().contains("arm64") && pod["schedulingGates"].is_null());
    assert_eq!(
        Vec::from_iter(new.dependencies["web"].iter().map(|one| one.kind)),
        [WorkloadKind::Deployment, WorkloadKind::Job]
    );
    assert_eq!(find(&new, "Job", "seed")["spec"]["template"]["spec"]["containers"][0]["image"], "built");
}

#[test]
fn removing_the_host_of_a_dockerfile_publishes_no_port() {
    let model = || Located::of_dockerfile("/shop/Dockerfile".as_ref()).unwrap().load().unwrap();
    for (host, is_published) in [("", true), ("a.test", false)] {
        let (_, first) = deployed_to(&Inventory::default(), model(), host, Value::Null).unwrap();
        let third = after(&after(&first, model()), model());
        assert_eq!(find(&third, "Service", "shop-published").is_object(), is_published);
    }
}

#[test]
fn the_old_published_port_reaches_the_new_version() {
    let (_, first) = deployed("web: {build: ., ports: ['81:8080']}", "", Value::Null).unwrap();
    let changed = || project("web: {build: ., ports: ['82:8080']}");
    let second = after(&first, changed());
    assert!(find(&second, "Deployment", "web").to_string().contains("tcp-81"));
    assert_eq!(find(&after(&second, changed()), "Deployment", "web"), find(&second, "Deployment", "web"));
}

#[test]
fn the_first_of_several_published_ports_is_probed() {
    let (_, release) = deployed("web: {build: ., ports: ['443:443', '81:3000', '82:9229']}", "", Value::Null).unwrap();
    let pod = &find(&release, "Deployment", "web")["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["startupProbe"]["tcpSocket"]["port"], 3000);
}

#[test]
fn a_tenants_second_run_does_not_restart_services_that_share_a_volume() {
    for (volumes, has_affinity) in [("['v:/v']", false), ("['v:/v', 'w:/w']", true)] {
        let services =
            format!("a: {{image: a, restart: always, volumes: ['v:/v']}}, b: {{image: b, volumes: {volumes}}}");
        let (_, first) = deployed(&services, "", Value::Null).unwrap();
        let workload = find(&first, "Deployment", "a");
        assert_eq!(workload.to_string().contains("podAffinity"), has_affinity);
        assert_eq!(find(&after(&first, project(&services)), "Deployment", "a"), workload);
    }
}

#[test]
fn names_without_latin_letters_get_different_namespaces() {
    let located = |name: &str| Located::of_dockerfile(&Path::new("/").join(name).join("Dockerfile")).unwrap();
    let [shop, blog, latin] = ["магазин", "блог", "café"].map(located);
    assert_ne!(shop.namespace, blog.namespace);
    assert_eq!(shop.earlier_namespace().as_deref(), Some("x"));
    assert_eq!((latin.namespace.as_str(), latin.earlier_namespace()), ("caf", None));
}

#[test]
fn a_variable_of_the_cluster_takes_precedence_only_over_the_default_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = "services: {a: {image: '$A $B $C $D'}}";
    write(
        dir.path(),
        &[
            ("compose.yaml", file),
            ("more.yaml", "services: {b: {image: b}}"),
            (".env", "A=e\nB=e\nC=e\nD=e"),
            ("own", "A=f\nB=f"),
        ],
    );
    let pairs = |names: &str, value: &str| names.chars().map(|name| (name.to_string(), value.to_string())).collect();
    let mut source = Source {
        path: dir.path().into(),
        overrides: pairs("A", "o"),
        defaults: pairs("ABC", "d"),
        ..Source::default()
    };
    let load = |source: &Source| Located::of(source).unwrap().load().unwrap();
    assert_eq!(load(&source).service("a")["image"], "o d d e");
    source.env_files.push(dir.path().join("own"));
    source.files = vec![dir.path().join("compose.yaml"), dir.path().join("more.yaml")];
    let model = load(&source);
    assert_eq!([&model.service("a")["image"], &model.service("b")["image"]], ["o f d ", "b"]);
    assert_eq!(
        (model.used_variables().len(), model.unset_variables(&["a".to_string(), "b".to_string()].into()).len()),
        (3, 1)
    );
}

#[test]
fn a_volume_sets_the_schedule_of_its_backups() {
    for (value, expected) in [("false", Some("never")), ("'0 * * * *'", Some("0 * * * *")), ("true", None)] {
        let services = "services: {db: {image: i, volumes: ['data:/data']}}";
        let file = format!("{services}\nvolumes: {{data: {{x-balsa-backup: {value}}}}}");
        let (_, release) =
            deployed_to(&Inventory::default(), model(&[("compose.yaml", &file)]), "", Value::Null).unwrap();
        let claim = find(&release, "PersistentVolumeClaim", "data");
        assert_eq!(claim.annotation(objects::volumes::backup::SCHEDULE), expected);
    }
}

/// Returns the release, and whether its pod has an `emptyDir`. The image declares `/data`, and is inspected if it has an ID.
fn with_stock_image(
    earlier: Option<&DeployTranslation>,
    settings: &str,
    name: &str,
    id: &str,
) -> (DeployTranslation, bool) {
    let mut model = project(&format!("db: {{image: '{name}', {settings}}}"));
    let settings = serde_json::from_value(json!({"Volumes": {"/data/": {}}})).unwrap();
    let image =
        images::Resolved { written: name.into(), name: name.into(), id: id.into(), settings, platforms: Vec::new() };
    model.use_image("db", &image);
    let release = match earlier {
        Some(earlier) => after(earlier, model),
        None => deployed_to(&Inventory::default(), model, "", Value::Null).unwrap().1,
    };
    let template = find(&release, "Deployment", "db")["spec"]["template"].to_string();
    assert_eq!(template.contains("emptyDir"), template.contains(objects::compose::DECLARED_VOLUMES));
    (release, template.contains("emptyDir"))
}

#[test]
fn a_pod_has_an_empty_dir_only_if_its_image_can_have_data_there() {
    for (settings, name, id, expected) in [
        ("restart: always", "db@sha256:1", "1", false),
        ("restart: always, deploy: {replicas: 2}", "db@sha256:1", "1", true),
        ("restart: always", "db@sha256:1", "", true),
        ("restart: always", "archive", "1", true),
    ] {
        assert_eq!(with_stock_image(None, settings, name, id).1, expected, "{settings} {name} {id}");
    }
}

#[test]
fn a_pod_does_not_restart_only_to_lose_an_unused_empty_dir() {
    let (mut first, _) = with_stock_image(None, "restart: always", "db@sha256:1", "");
    // As Balsa 0.6 wrote it.
    let entry = first.translation.entries.iter_mut().find(|entry| entry.kind == "Deployment").unwrap();
    let template = &mut entry.object.as_mut().unwrap()["spec"]["template"];
    template.object("metadata.labels").remove(isolation::PROJECT_LABEL);
    template.object("metadata.annotations").remove(release::VERSION);
    let version = release::short_digest(template);
    template.object("metadata.annotations").insert(release::VERSION.into(), version.into());
    let (same, has_it) = with_stock_image(Some(&first), "restart: always", "db@sha256:1", "1");
    assert!(has_it);
    assert_eq!(find(&same, "Deployment", "db"), find(&first, "Deployment", "db"));
    assert!(!with_stock_image(Some(&same), "restart: always, user: '1'", "db@sha256:1", "1").1);
}

#[test]
fn a_name_resolves_as_it_is_written() {
    let (_, release) = deployed("My_DB: {image: db, container_name: db.internal}", "", Value::Null).unwrap();
    let names =
        |service: &str| find(&release, "Service", service).annotation(objects::compose::DNS_NAMES).map(String::from);
    assert_eq!(["my-db", "db-internal"].map(names), [Some("my_db".into()), Some("db.internal".into())]);
}

#[test]
fn a_service_that_forbids_restarts_runs_once() {
    let attempts = |keys: &str, host: &str| {
        let job = find(&deployed(&format!("s: {{image: s, {keys}}}"), host, Value::Null).unwrap().1, "Job", "s");
        let replaces_pods = job.annotation(objects::compose::REPLACE_DELETED_PODS).is_some();
        job["spec"]["backoffLimit"].as_i64().map(|limit| (limit, replaces_pods))
    };
    for keys in ["restart: 'no'", "restart: 'no', ports: ['9:9']", "deploy: {restart_policy: {condition: none}}"] {
        assert_eq!(attempts(keys, ""), Some((0, false)), "{keys}");
    }
    assert_eq!(attempts("command: x", ""), Some((i32::MAX.into(), true)));
    assert_eq!(attempts("deploy: {restart_policy: {condition: none}}, expose: [80]", "a.test"), None);
}

#[test]
fn no_pod_has_the_value_of_a_variable_in_its_spec() {
    let service = "{image: r, restart: always, command: 'redis --pass=${PASS} -p ${PORT}', healthcheck: {test: 'ping -a ${PASS}'}}";
    let model =
        model(&[("compose.yaml", &format!("services: {{r: {service}}}")), (".env", "PASS='hunter$2'\nPORT=80")]);
    let (_, release) = deployed_to(&Inventory::default(), model, "", Value::Null).unwrap();
    let workload = find(&release, "Deployment", "r");
    assert!(!workload.to_string().contains("hunter"), "{workload}");
    let words = workload["spec"]["template"]["spec"]["containers"][0]["args"].as_array().unwrap();
    let secret = find(&release, "Secret", "r-arguments");
    let revealed = Vec::from_iter(words.iter().map(|word| arguments::reveal(word.as_str().unwrap(), &secret)));
    assert_eq!(revealed, ["redis", "--pass=hunter$2", "-p", "80"]);
    assert!(words[0] == "redis" && words[2] == "-p", "{words:?}");
}

#[test]
fn a_short_value_is_hidden_in_every_command_and_label() {
    for (keys, needs_worker) in [
        ("command: [run, '--pin=${PIN}']", false),
        ("entrypoint: run --pin=$PIN", false),
        ("healthcheck: {test: [CMD-SHELL, ping, '${PIN}']}", false),
        ("healthcheck: {test: [CMD, ping, '${PIN}']}", true),
        ("post_start: [{command: 'login ${PIN}'}]", true),
        ("pre_stop: [{command: [logout, '${PIN}']}]", true),
        ("labels: {key: '${PIN}'}", false),
        ("labels: ['key=${PIN}']", false),
    ] {
        let file = format!("services: {{r: {{image: r, restart: always, {keys}}}}}");
        // A line loses the quotes of a value.
        let model = model(&[("compose.yaml", &file), (".env", r#"PIN='"é"!'"#)]);
        let (_, release) = deployed_to(&Inventory::default(), model, "", Value::Null).unwrap();
        let workload = find(&release, "Deployment", "r");
        assert!(!workload.to_string().contains('é'), "{keys}: {workload}");
        assert_eq!(workload.to_string().contains(objects::compose::HIDDEN_WORDS), needs_worker, "{keys}");
    }
}
