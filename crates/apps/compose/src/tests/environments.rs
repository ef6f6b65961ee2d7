//! The environments of a project.

use super::*;
use crate::environments::Environments;

fn read(dir: &Path, environments: &str) -> Result<Environments> {
    let file = format!(
        "{{name: shop, services: {{web: {{image: '${{TAG:-none}}'}}}}, x-balsa-environments: {{{environments}}}}}"
    );
    write(dir, &[("compose.yaml", &file)]);
    Ok(Environments::of(&Located::of(&Source { path: dir.into(), ..Source::default() })?)?.unwrap())
}

#[test]
fn an_environment_reads_only_its_own_files() {
    let dir = tempfile::tempdir().unwrap();
    let added = |name: &str| format!("{{name: other, services: {{{name}: {{image: i}}}}}}");
    let files = [
        (".env", "TAG=developer"),
        ("s.env", "TAG=staging"),
        ("s.yaml", &added("mail")),
        ("compose.override.yaml", &added("debug")),
    ];
    write(dir.path(), &files[..3]);
    let all = read(
        dir.path(),
        "production: , staging: {files: [s.yaml], env_files: [s.env], variables: {A: '${UNSET_HERE}'}}",
    )
    .unwrap();
    write(dir.path(), &files[3..]);
    let describe = |name: &str| {
        let environment = all.select(name).unwrap();
        let model = Located::of(&environment.source).unwrap().load().unwrap();
        let images = model.services().map(|(name, service)| format!(" {name}={}", service.text("image")));
        format!("{} {}{}", model.name, environment.namespace, String::from_iter(images))
    };
    assert_eq!(["production", "staging"].map(describe), ["shop shop web=none", "shop shop-staging mail=i web=staging"]);
    assert!(
        all.select("staging").unwrap().variables().unwrap_err().to_string().contains("needs the variable UNSET_HERE")
    );
}

#[test]
fn a_preview_has_its_own_namespace_and_host() {
    let dir = tempfile::tempdir().unwrap();
    let all = read(
        dir.path(),
        "review: {preview: true, expires: 2d, hosts: ['{preview}.test=web'], variables: {URL: '{preview}.test'}}",
    )
    .unwrap();
    let preview = all.select("review/pr-7").unwrap();
    assert_eq!([&preview.namespace, &preview.hosts.as_ref().unwrap()[0].name], ["shop-review-pr-7", "pr-7.test"]);
    assert_eq!(
        (preview.variables().unwrap()["URL"].as_str(), preview.preview.unwrap().lifetime.as_secs()),
        ("pr-7.test", 172_800)
    );
    assert!(["review", "review/", "review/A", "review/a/b", "other"].iter().all(|name| all.select(name).is_err()));
}

#[test]
fn environments_that_could_reach_each_other_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for (environments, expected) in [
        ("production: , staging: {namespace: shop}", "have the same namespace"),
        ("a: {namespace: x, cluster: one}, b: {namespace: x}", "have the same namespace"),
        ("a: {namespace: x, cluster: one}, b: {namespace: x, cluster: two}", "valid"),
        ("a: {hosts: [a.test]}, b: {hosts: [A.test=web]}", "have the same host"),
        ("a: {preview: true, hosts: [a.test]}", "each preview needs its own"),
        ("a: {expires: 1d}", "only a preview expires"),
        ("a: {protect: true}", "x-balsa-environments.a: unknown field `protect`"),
    ] {
        let result = read(dir.path(), environments).map_or_else(|error| format!("{error:#}"), |_| "valid".into());
        assert!(result.contains(expected), "{environments}: {result}");
    }
}
