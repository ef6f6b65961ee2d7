//! Cases that the generator does not make.

use super::world::World;
use crate::hosts::Ca;
use crate::object::{LiveState, subject};
use crate::origin::{Origin, Repository};
use crate::plan::{Mode, Plan, Step, batches};
use crate::release::{Action, ReleaseSpec, ReleaseState};
use crate::render::DesiredState;
use generators::edits::{self, Entrance, Run, World as _};
use objects::{Value, ValueExt};

pub(super) const WEB: &str =
    "web: {build: web, command: [a], expose: [80], environment: {ID: web, VALUE: 0, PORT: 80}}";
pub(super) const DB: &str =
    "db: {image: db, command: [a], ports: ['5432:80'], environment: {ID: db, VALUE: 0, PORT: 80}}";
pub(super) const MIGRATE: &str = "migrate: {build: web, command: [migrate], depends_on: [db]}";

pub(super) fn world() -> World {
    let mut world = World::new(false);
    world.tags.insert("db".into(), 1);
    edits::write_image(&world.path("shop").join("web"), "1", "").unwrap();
    world
}

/// Returns the output, after `ok` or `failed`.
pub(super) fn deploy(world: &mut World, services: &[&str], flags: &str) -> String {
    std::fs::write(world.path("shop").join("compose.yaml"), format!("services: {{{}}}", services.join(", "))).unwrap();
    let outcome =
        world.deploy("shop", &Run { flags: flags.split_whitespace().map(String::from).collect(), ..Run::default() });
    format!("{} {}", if outcome.has_succeeded { "ok" } else { "failed" }, outcome.output)
}

#[track_caller]
pub(super) fn check(world: &mut World, services: &[&str], flags: &str, expected: &str) {
    let output = deploy(world, services, flags);
    let (result, text) = expected.split_once(' ').unwrap_or((expected, ""));
    assert!(output.starts_with(result) && output.contains(text), "{output}");
}

pub(super) fn site(world: &mut World) -> String {
    world.page("shop", &Entrance::Host("shop.test".into())).unwrap_or_default()
}

fn with_migration(web: &str) -> String {
    web.replacen('{', "{depends_on: {migrate: {condition: service_completed_successfully}}, ", 1)
}

#[test]
fn a_project_stops_as_with_docker_compose() {
    let world = &mut world();
    let user = |name: &str, needs: &str| format!("{name}: {{build: web, command: [a], depends_on: [{needs}]}}");
    check(world, &[DB, &user("mail", "db"), &user("queue", "db"), &user("worker", "queue")], "", "ok");
    let live = LiveState { project: "shop", namespace: "shop", cluster: &world.cluster.inventory() };
    let last = world.history("shop").intended().unwrap().contents.clone();
    let wanted = DesiredState { contents: ReleaseSpec { objects: Vec::new(), ..last }, ..DesiredState::default() };
    let plan = Plan::of(&wanted, live, Mode::Restore { lasting_jobs: &Default::default() }, Ca::Absent);

    let deleted = |batch: &[Step]| Vec::from_iter(batch.iter().filter_map(Step::deleted).map(subject)).join(", ");
    let order = Vec::from_iter(batches(&plan.steps).map(deleted).filter(|batch| !batch.is_empty()));
    let expected = [
        "Service shop/db-published",
        "Job shop/mail, Job shop/worker",
        "Job shop/queue",
        "Deployment shop/db",
        "Service shop/db",
    ];
    assert_eq!(order[..5], expected);
}

#[test]
fn a_host_stays_with_its_service() {
    let world = &mut world();
    check(world, &[WEB], "--host=shop.test", "ok");
    let admin =
        WEB.replace("web: ", "admin: ").replace("ID: web", "ID: admin").replace("expose: [80]", "ports: ['9000:80']");
    check(world, &[WEB, &admin], "--host=shop.test --host=www.shop.test=web", "ok");
    assert!(site(world).starts_with("web"));
    check(world, &[&admin], "", "failed --remove-host shop.test");
    check(world, &[&admin], "--host=shop.test=admin --remove-host=www.shop.test", "ok");
    assert!(site(world).starts_with("admin"));
}

#[test]
fn files_from_another_place_deploy_the_project_but_do_not_replace_it() {
    let world = &mut world();
    let place = |directory: &str, remote: Option<&str>| {
        let repository = remote.map(|remote| Repository { remote: remote.into(), ..Repository::default() });
        Origin { directory: directory.into(), repository, ..Origin::default() }
    };
    world.origin = place("/shop/deploy", Some("shop"));
    check(world, &[WEB, DB], "--host=shop.test=web", "ok");
    let changed = WEB.replace("VALUE: 0", "VALUE: 1");
    world.origin = place("/blog/deploy", Some("blog"));
    check(world, &[&changed, DB], "", "failed --take-over");
    world.origin = place("/copy/deploy", None);
    check(world, &[WEB], "", "failed --remove-orphans");
    check(world, &[&changed, DB], "--host=blog.test=web", "failed --take-over");
    check(world, &[&changed, DB], "--host=shop.test", "ok");
    world.origin = place("/ci/deploy", Some("shop"));
    check(world, &[WEB], "", "ok Delete Deployment shop/db");
}

#[test]
fn a_rollback_stops_a_migration_and_reports_one_that_has_run() {
    let (world, web) = (&mut world(), with_migration(WEB));
    check(world, &[&web, DB, MIGRATE], "--host=shop.test=web", "ok");
    let job = world.cluster.get("Job", "shop", "migrate").unwrap();
    assert_eq!((job.text("spec.template.spec.restartPolicy"), &job["spec"]["backoffLimit"]), ("Never", &0.into()));
    check(world, &[&web, DB, &MIGRATE.replace("[migrate]", "[crash]")], "", "failed migrate had already started");
    assert_eq!(world.cluster.get("Job", "shop", "migrate"), None);
    let changed = MIGRATE.replace("[migrate]", "[migrate, 2]");
    check(world, &[&web.replace("[a]", "[crash]"), DB, &changed], "", "failed migrate has already run");
    assert_eq!((world.cluster.job_runs.len(), site(world).as_str()), (3, "web 1 a 0 |"));
    // A new volume needs the migration again.
    check(world, &[&web, DB, &changed], "", "ok No changes.");
    check(world, &[&web, &DB.replacen('{', "{volumes: ['new:/data'], ", 1), &changed], "", "ok Create Job");
}

#[test]
fn a_database_is_rolled_back_only_if_its_new_version_has_changed_nothing() {
    let world = &mut world();
    check(world, &[DB], "", "ok");
    check(world, &[&DB.replacen('{', "{entrypoint: [/missing], ", 1)], "", "failed release 1 runs again");
    check(world, &[&DB.replace("[a]", "[crash]")], "", "failed release 1 runs again");
    check(world, &[&DB.replace("[a]", "[listen-and-crash]")], "", "failed apart from db");
    let states = Vec::from_iter(world.history("shop").0.iter().map(|release| (release.action, release.state)));
    assert_eq!(states[3..], [(Action::Deploy, ReleaseState::RolledBack), (Action::Mixed(1), ReleaseState::Succeeded)]);
    assert_eq!(crate::app::releases::target(&world.history("shop"), None).unwrap().number, 1);
}

#[test]
fn a_dependent_is_not_updated_while_its_dependency_crashes() {
    let (world, web) = (&mut world(), WEB.replacen('{', "{depends_on: [db], ", 1));
    check(world, &[&web, DB], "--host=shop.test=web", "ok");
    check(
        world,
        &[&web.replace("VALUE: 0", "VALUE: 1"), &DB.replace("[a]", "[crash]")],
        "--no-rollback",
        "failed db is not ready",
    );
    assert_eq!(site(world), "web 1 a 0 |");
}

#[test]
fn variables_and_health_paths_outlast_a_deploy_and_named_services_change_alone() {
    let world = &mut world();
    check(world, &[WEB, DB], "--host=shop.test=web --env=VALUE=stored --health-path=/up", "ok");
    check(world, &[WEB, DB], "", "ok No changes.");
    assert_eq!(site(world), "web 1 a stored |");
    let probe = &world.cluster.get("Deployment", "shop", "web").unwrap()["spec"]["template"]["spec"]["containers"][0]["readinessProbe"];
    assert_eq!([probe.text("httpGet.path"), probe["httpGet"]["httpHeaders"][0].text("value")], ["/up", "shop.test"]);
    check(world, &[WEB, DB], "--env=cache:A=1", "failed no service would get it");
    let output = deploy(world, &[&WEB.replace("[a]", "[b]"), &DB.replace("[a]", "[b]")], "db");
    assert!(output.contains("Update Deployment shop/db") && !output.contains("web"), "{output}");
    assert!(world.history("shop").intended().unwrap().contents.workload("web").is_some());
}

/// As Balsa 0.5 has left the project: without releases, digests or claims for a stock image.
fn make_older(world: &mut World) {
    let model = compose::Model::read_with(&world.path("shop"), Default::default()).unwrap();
    let release = compose::release::translate(
        &mut model.clone(),
        &[],
        &Default::default(),
        &Default::default(),
        &Default::default(),
    );
    world.cluster.images.insert("db".into(), "1".into());
    for mut object in release.unwrap().translation.entries.into_iter().filter_map(|entry| entry.object) {
        object.object("metadata.annotations").insert(crate::object::PROJECT.into(), "shop".into());
        world.cluster.put(object);
    }
    world.cluster.settle();
    let pod = world.cluster.objects.values_mut().find(|object| object["kind"] == "Pod").unwrap();
    pod["status"]["containerStatuses"][0]["imageID"] = Value::from(format!("db@{}", oci::Digest::of(b"1")));
}

#[test]
fn a_project_from_before_releases_keeps_its_pods_and_their_data() {
    let world = &mut world();
    deploy(world, &[DB], "--dry-run");
    make_older(world);
    let pods = |world: &World| Vec::from_iter(world.cluster.all("Pod", "shop").cloned());
    let before = pods(world);
    check(world, &[DB], "", "ok");
    assert_eq!((pods(world), world.history("shop").0[0].action), (before, Action::Adopted));
    let changed = DB.replace("VALUE: 0", "VALUE: 1");
    check(world, &[&changed], "", "failed its data in /data");
    check(world, &[&changed], "--erase-data", "ok Create PersistentVolumeClaim shop/db-data");
}

#[test]
fn a_port_or_a_host_of_another_project_is_rejected_before_any_write() {
    let world = &mut world();
    check(world, &[WEB, DB], "--host=shop.test=web", "ok");
    edits::write_image(&world.path("blog").join("web"), "1", "").unwrap();
    for (ports, flag, expected) in [
        ("80", "", "the ingress proxy"),
        ("5432", "", "Service shop/db-published"),
        ("81", "--host=shop.test", "belongs to Ingress shop/"),
    ] {
        let web = WEB.replace("expose: [80]", &format!("ports: ['{ports}:80']"));
        std::fs::write(world.path("blog").join("compose.yaml"), format!("services: {{{web}}}")).unwrap();
        let output = world
            .deploy("blog", &Run { flags: flag.split_whitespace().map(String::from).collect(), ..Run::default() })
            .output;
        assert!(output.contains(expected) && world.objects("blog").is_empty(), "{output}");
    }
}

#[test]
fn a_held_service_keeps_its_variables_in_the_next_release() {
    let world = &mut world();
    check(world, &[WEB, DB], "--env=db:VALUE=old", "ok");
    check(world, &[&WEB.replace("[a]", "[crash]"), DB], "--env=db:VALUE=new", "failed apart from db");
    check(world, &[WEB, DB], "", "ok No changes.");
    assert!(world.page("shop", &Entrance::Port(5432)).unwrap().starts_with("db 1 a new"));
}

#[test]
fn named_services_do_not_complete_a_failed_release() {
    let (world, broken) = (&mut world(), WEB.replace("[a]", "[crash]"));
    check(world, &[WEB, DB], "", "ok");
    check(world, &[&broken, DB], "--no-rollback", "failed");
    check(world, &[&broken, &DB.replace("[a]", "[b]")], "db", "failed has changed web");
}

#[test]
fn the_service_of_a_second_file_needs_a_flag_to_go() {
    let world = &mut world();
    let second = world.path("shop").join("compose.override.yaml");
    std::fs::write(&second, format!("services: {{{DB}}}")).unwrap();
    check(world, &[WEB], "", "ok");
    std::fs::remove_file(second).unwrap();
    check(world, &[WEB], "", "failed --remove-orphans");
}

#[test]
fn replicas_do_not_lose_the_data_of_a_stock_image_in_silence() {
    let (world, two) = (&mut world(), DB.replacen('{', "{scale: 2, ", 1));
    check(world, &[DB], "", "ok");
    check(world, &[&two], "", "failed without its data in /data");
    check(world, &[&two], "--erase-data", "failed each of its replicas would lose");
    let two = two.replacen('{', "{tmpfs: [/data], ", 1);
    check(world, &[&two], "", "ok");
    // As Balsa 0.6 ran such replicas.
    for pod in world.cluster.objects.values_mut().filter(|object| object["kind"] == "Pod") {
        pod["spec"]["containers"][0]["volumeMounts"] = objects::json!([]);
        pod["metadata"]["annotations"][objects::compose::DECLARED_VOLUMES] = "image".into();
    }
    check(world, &[&two.replace("[a]", "[b]")], "", "failed its data in /data is in no volume");
}

#[test]
fn a_global_service_cannot_have_a_volume_on_several_nodes() {
    let world = &mut world();
    ["a", "b"].iter().for_each(|name| {
        world.cluster.put(objects::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}))
    });
    check(
        world,
        &[&WEB.replacen('{', "{deploy: {mode: global}, volumes: ['data:/data'], ", 1)],
        "",
        "failed use a host path",
    );
}

#[test]
fn only_the_projects_own_volumes_go_with_it() {
    let (world, mounts) = (&mut world(), "{volumes: ['own:/a', 'shared:/b', './seed:/c', /d], ");
    let file = format!(
        "{{services: {{{}}}, volumes: {{own: {{}}, shared: {{external: true}}}}}}",
        WEB.replacen('{', mounts, 1)
    );
    std::fs::create_dir(world.path("shop").join("seed")).unwrap();
    std::fs::write(world.path("shop").join("compose.yaml"), file).unwrap();
    assert!(world.deploy("shop", &Run::default()).has_succeeded);
    let (own, kept): (Vec<_>, Vec<_>) =
        world.cluster.all("PersistentVolumeClaim", "shop").partition(|claim| compose::is_volume_of(claim, "shop"));
    assert_eq!(
        [own, kept].map(|claims| Vec::from_iter(claims.into_iter().map(crate::object::name))),
        [["own", "web-d"], ["bind-seed", "shared"]]
    );
}

#[test]
fn a_service_on_a_shared_volume_updates_and_rolls_back_without_stopping() {
    let world = &mut world();
    let web = WEB.replacen('{', "{volumes: [{type: volume, source: files, target: /data, x-balsa-shared: true}], ", 1);
    check(world, &[&web], "--host=shop.test", "ok");
    let host = Entrance::Host("shop.test".into());
    for (command, has_succeeded) in [("[b]", true), ("[crash]", false)] {
        let file = format!("services: {{{}}}", web.replace("[a]", command));
        std::fs::write(world.path("shop").join("compose.yaml"), file).unwrap();
        let outcome = world.deploy("shop", &Run { watched: vec![host.clone()], ..Run::default() });
        assert_eq!(outcome.has_succeeded, has_succeeded, "{}", outcome.output);
        assert!(outcome.seen.iter().all(|(_, page)| page.is_some()) && site(world).starts_with("web 1 b"));
    }
    world.cluster.objects.get_mut("Deployment shop/web").unwrap()["spec"]["replicas"] = 2.into();
    check(world, &[&web.replace("shared: true", "shared: false")], "", "failed balsa app scale web=1");
}

#[test]
fn a_task_has_the_image_and_the_variables_of_the_current_release() {
    let world = &mut world();
    let task = "task: {build: web, restart: always, x-balsa-schedule: {cron: '0 3 * * *', time_zone: Europe/Paris, timeout: 1h}}";
    let template =
        |world: &World| world.cluster.get("CronJob", "shop", "task").unwrap()["spec"]["jobTemplate"]["spec"].clone();
    check(world, &[WEB, task], "--env=KEY=1", "ok Create CronJob shop/task");
    let first = template(world);
    assert_eq!((&first["backoffLimit"], &first["activeDeadlineSeconds"]), (&0.into(), &3_600.into()));
    check(world, &[WEB, task], "", "ok No changes.");
    edits::write_image(&world.path("shop").join("web"), "2", "").unwrap();
    check(world, &[&WEB.replace("[a]", "[crash]"), task], "", "failed was rolled back");
    assert_eq!(template(world), first);
    check(world, &[WEB, task], "--env=KEY=2", "ok");
    let [old, new] = [first, template(world)].map(|spec| spec["template"]["spec"]["containers"][0].clone());
    assert!(old["image"] != new["image"] && old["envFrom"] != new["envFrom"]);
    check(world, &[WEB, &task.replace("time_zone", "timezone")], "", "failed unknown field `timezone`");
    check(world, &[WEB, &task.replace("0 3", "0 25")], "", "failed x-balsa-schedule");
    check(world, &[&WEB.replacen('{', "{depends_on: [task], ", 1), task], "", "failed nothing can wait for it");
    check(world, &[WEB], "", "ok Delete CronJob shop/task");
}

#[test]
fn a_rename_neither_repeats_a_script_nor_stops_a_run() {
    let world = &mut world();
    let seed = "seed: {build: web, command: [migrate], restart: 'no'}";
    let task = "task: {build: web, x-balsa-schedule: '0 3 * * *'}";
    let renamed = |service: &str| {
        format!("new_{}", service.replacen('{', &format!("{{x-balsa-renamed-from: {}, ", &service[..4]), 1))
    };
    check(world, &[WEB, seed, task], "", "ok");
    check(world, &[WEB, &renamed(seed), task], "", "failed would run again as new-seed");
    let metadata = objects::json!({"namespace": "shop", "name": "run", "labels": {compose::NAME: "task"}});
    let run = objects::json!({"kind": "Pod", "metadata": metadata, "status": {"phase": "Running"}});
    world.cluster.objects.insert("Pod shop/run".into(), run.clone());
    check(world, &[WEB, seed, &renamed(task)], "", "failed task has an active run");
    world.cluster.remove(&run);
    check(world, &[WEB, seed, &renamed(task)], "", "ok Create CronJob shop/new-task");
}

#[test]
fn what_belongs_to_a_service_follows_its_rename_or_the_deploy_is_rejected() {
    let world = &mut world();
    check(world, &[WEB, DB], "--host=shop.test=web:80 --env=web:VALUE=stored --health-path=/up", "ok");
    let data = world.page("shop", &Entrance::Port(5432));
    world.cluster.objects.get_mut("Deployment shop/web").unwrap()["spec"]["replicas"] = 3.into();
    let rename = |service: &str, old: &str, new: &str| {
        service.replacen(old, new, 1).replacen('{', &format!("{{x-balsa-renamed-from: {old}, "), 1)
    };
    check(
        world,
        &[&WEB.replacen("web", "site", 1), DB],
        "--host=shop.test=site",
        "failed the variable VALUE, a health path",
    );
    check(world, &[WEB, &DB.replacen("db", "store", 1)], "", "failed its data in db-data");
    let renamed = [rename(WEB, "web", "site"), rename(DB, "db", "store")];
    check(world, &[&renamed[0], &renamed[1]], "", "ok Delete Deployment shop/web");
    assert_eq!((site(world), world.page("shop", &Entrance::Port(5432))), ("web 1 a stored |".into(), data));
    let site = world.cluster.get("Deployment", "shop", "site").unwrap();
    assert!(site["spec"]["replicas"] == 3 && site.to_string().contains("/up"));
    check(world, &[&renamed[0], &renamed[1]], "", "ok No changes.");
    check(world, &[&renamed[0], &DB.replacen("db", "other", 1)], "--remove-orphans", "ok");
}

#[test]
fn each_service_has_one_line() {
    let world = &mut world();
    check(world, &[WEB, DB, MIGRATE], "", "ok");
    let output = deploy(world, &[&WEB.replace("[a]", "[b]"), "migrate: {build: web, command: [migrate]}"], "");
    assert!(
        output.contains("migrate is unchanged\ndb was removed; its data stays in db-data")
            && !output.contains("web is"),
        "{output}"
    );
}

#[test]
fn a_missing_variable_of_a_disabled_profile_blocks_no_deploy() {
    let world = &mut world();
    let tool = "tool: {build: web, profiles: [tools], environment: {KEY: '${KEY}'}}";
    let file = world.path("shop").join(".env");
    std::fs::write(&file, "KEY=1").unwrap();
    check(world, &[WEB, tool], "", "ok");
    std::fs::remove_file(file).unwrap();
    let child = "child: {extends: tool, profiles: !reset []}";
    check(world, &[WEB, tool, child], "", "failed the files use KEY");
    check(world, &[&WEB.replace("[a]", "[b]"), tool], "", "ok");
}

#[test]
fn replicas_get_no_volume_that_ends_with_their_pods() {
    let world = &mut world();
    for count in ["scale: 2", "deploy: {mode: global}"] {
        let replicated = DB.replacen('{', &format!("{{{count}, "), 1);
        check(
            world,
            &[&replicated],
            "",
            "failed db: each of its replicas would lose its data in the image's VOLUME /data",
        );
        check(world, &[&replicated.replacen('{', "{tmpfs: [/data], ", 1)], "--dry-run", "ok");
    }
}
