//! A rollback past a changed variable.

use super::scenarios::{WEB, check, site, world};
use super::world::World;
use crate::object::LiveState;
use crate::old_values::OldValues;
use crate::plan::{Mode, Plan};

/// Returns the variables that the rollback to release 1 would ask for, and performs it with `--keep-env`.
fn roll_back(world: &mut World) -> anyhow::Result<String> {
    let history = world.history("shop");
    let live = LiveState { project: "shop", namespace: "shop", cluster: &world.cluster.inventory() };
    let old_values = OldValues::of(&history, &history.0[0].contents, live);
    let wanted = old_values.replace(&history.0[0].contents)?;
    let plan = Plan::of(&wanted, live, Mode::Restore { lasting_jobs: &Default::default() }, Default::default());
    plan.steps.iter().for_each(|step| world.cluster.perform(step).unwrap());
    Ok(Vec::from_iter(old_values.returning(&history.0[0].contents).iter().map(ToString::to_string)).join(" "))
}

#[test]
fn a_rotated_key_is_named_and_can_be_kept() {
    let world = &mut world();
    check(world, &[WEB], "--host=shop.test --env=VALUE=leaked --env=SAME=1", "ok");
    check(world, &[&WEB.replace("[a]", "[b]")], "--env=VALUE=rotated --env=ADDED=1", "ok");
    assert_eq!((roll_back(world).unwrap(), site(world)), ("VALUE".into(), "web 1 a rotated |".into()));
}

#[test]
fn a_key_inside_another_value_is_kept_too() {
    let world = &mut world();
    let web = WEB.replace("VALUE: 0", "VALUE: 'db://${KEY}@db'");
    check(world, &[&web], "--host=shop.test --env=KEY=leaked", "ok");
    check(world, &[&web.replace("[a]", "[b]")], "--env=KEY=rotated", "ok");
    assert_eq!((roll_back(world).unwrap(), site(world)), ("KEY".into(), "web 1 a db://rotated@db |".into()));
}

#[test]
fn a_key_in_a_command_is_not_brought_back_in_silence() {
    let world = &mut world();
    let web = WEB.replace("[a]", "[a, '${KEY}']");
    check(world, &[&web], "--env=KEY=leaked", "ok");
    check(world, &[&web], "--env=KEY=rotated", "ok");
    assert!(roll_back(world).unwrap_err().to_string().contains("the old value of KEY"));
}

#[test]
fn a_key_follows_a_rename_backwards() {
    let world = &mut world();
    let web = WEB.replace("VALUE: 0", "VALUE: 'db://${KEY}@db'");
    check(world, &[&web], "--host=shop.test --env=KEY=leaked --env=web:STORED=first", "ok");
    let front = web.replace("web: {", "front: {x-balsa-renamed-from: web, ");
    check(world, &[&front], "--env=KEY=rotated --env=front:STORED=second", "ok");
    assert_eq!(roll_back(world).unwrap(), "KEY web:STORED");
    assert_eq!(site(world), "web 1 a db://rotated@db-second |");
}

#[test]
fn a_variable_that_returns_belongs_to_the_environment_again() {
    let mut target = crate::release::Release::default();
    target.contents.variables.shared =
        [("OLD", "1"), ("OWN", "2")].map(|(name, value)| (name.into(), value.into())).into();
    target.setup.variables.insert("OLD".into());
    let mut setup = crate::setup::Setup::default();
    setup.adopt_variables(&target, &Default::default());
    assert!(setup.variables.is_empty());
    setup.adopt_variables(&target, &target.contents);
    assert_eq!(setup.variables, target.setup.variables);
}
