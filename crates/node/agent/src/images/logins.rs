//! Finds the registry credentials for an image in a pod's `imagePullSecrets` and in the worker's configuration.
//!
//! Rules: kubernetes.io/docs/concepts/containers/images#config-json.

use crate::Assignment;
use crate::assigned::sources::entries;
use base64::Engine;
use objects::views::Object;
use objects::{Value, ValueExt};
use podlife::image_grants::Grant;
use runtime::{Login, reference};
use sha2::{Digest, Sha256};
use std::path::Path;

/// A login, and the grants that a pull with it earns.
pub(crate) struct Credential {
    pub(crate) login: Login,
    pub(crate) grants: Vec<Grant>,
}

impl Credential {
    fn of_secret(login: Login, secret: &Value) -> Credential {
        let parts = objects::json!([login.username, login.password, login.identity_token]);
        let digest = Sha256::digest(parts.to_string());
        let uid = Object::of(secret).uid();
        let mut grants = vec![Grant::Login(base64::engine::general_purpose::STANDARD.encode(digest))];
        grants.extend((!uid.is_empty()).then(|| Grant::Secret(uid.into())));
        Credential { login, grants }
    }
}

/// The logins to try, most specific first within each Secret, and what is wrong with the Secrets that cannot be used.
pub(crate) fn for_image(
    assignment: &Assignment,
    node_file: Option<&Path>,
    image: &str,
) -> (Vec<Credential>, Vec<String>) {
    let (mut logins, mut problems) = (Vec::new(), Vec::new());
    let image = reference::asked_for(image).unwrap_or_default();
    for name in assignment
        .pod
        .items("spec.imagePullSecrets")
        .iter()
        .map(|secret| secret.text("name"))
        .filter(|name| !name.is_empty())
    {
        match assignment.find("Secret", name).map(|secret| (secret, registries(secret))) {
            None => problems.push(format!("the image pull Secret {name:?} does not exist")),
            Some((_, None)) => problems.push(format!(
                "the image pull Secret {name:?} has no valid .dockerconfigjson; create it with kubectl create secret docker-registry"
            )),
            Some((secret, Some(registries))) => {
                logins.extend(matching(&registries, &image).into_iter().map(|login| Credential::of_secret(login, secret)));
            }
        }
    }
    match node_file.map(read_auth_file) {
        Some(Ok(registries)) => {
            let of_node = |login| Credential { login, grants: vec![Grant::Everyone] };
            logins.extend(matching(&registries, &image).into_iter().map(of_node));
        }
        Some(Err(why)) => problems.push(format!("the worker's registryAuthFile cannot be used: {why}")),
        None => {}
    }
    (logins, problems)
}

/// The `auths` of a Docker `config.json`.
pub fn read_auth_file(path: &Path) -> Result<objects::Map<String, Value>, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let config = serde_json::from_slice::<Value>(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes))
        .unwrap_or_default();
    if !config.at("credsStore").is_null() || !config.at("credHelpers").is_null() {
        return Err(format!(
            "{}: credential helpers are not supported; put the credentials under \"auths\"",
            path.display()
        ));
    }
    let why = || format!("{}: expected JSON with an \"auths\" object, as `docker login` writes it", path.display());
    config.at("auths").as_object().cloned().ok_or_else(why)
}

fn matching(registries: &objects::Map<String, Value>, image: &str) -> Vec<Login> {
    let mut matching: Vec<_> = registries.iter().filter(|(pattern, _)| covers(pattern, image)).collect();
    matching.sort_by_key(|(pattern, _)| std::cmp::Reverse(pattern.len()));
    matching.into_iter().map(|(_, entry)| login(entry)).collect()
}

fn registries(secret: &Value) -> Option<objects::Map<String, Value>> {
    let data = entries(secret);
    let parse = |key: &str| serde_json::from_slice::<Value>(data.get(key)?).ok();
    let all = parse(".dockerconfigjson").map(|config| config.at("auths").clone()).or_else(|| parse(".dockercfg"))?;
    all.as_object().cloned()
}

fn login(entry: &Value) -> Login {
    let decoded = base64::engine::general_purpose::STANDARD.decode(entry.text("auth").trim()).unwrap_or_default();
    let pair = str::from_utf8(&decoded).ok().and_then(|pair| pair.split_once(':'));
    let (username, password) = pair.unwrap_or((entry.text("username"), entry.text("password")));
    Login { username: username.into(), password: password.into(), identity_token: entry.text("identitytoken").into() }
}

/// Whether a key of a Docker configuration applies to a full image name. `*` stands for part of one label of the host.
fn covers(pattern: &str, image: &str) -> bool {
    let pattern = pattern.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = pattern.split_once('/').unwrap_or((pattern, ""));
    // `docker login` writes the version of the registry's API as the path.
    let path =
        ["v1", "v2"].iter().fold(path.trim_end_matches('/'), |path, version| if path == *version { "" } else { path });
    let host = if ["index.docker.io", "registry-1.docker.io"].contains(&host) { "docker.io" } else { host };
    let (image_host, image_path) = image.split_once('/').unwrap_or((image, ""));
    let split = |host: &'_ str| {
        host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(host.len(), |(name, _)| name.len())
    };
    let ((name, port), (image_name, image_port)) = (host.split_at(split(host)), image_host.split_at(split(image_host)));
    let is_match = |(pattern, label): (&str, &str)| match pattern.split_once('*') {
        Some((start, end)) => label.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == label,
    };
    port == image_port
        && name.split('.').count() == image_name.split('.').count()
        && name.split('.').zip(image_name.split('.')).all(is_match)
        && image_path.starts_with(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_key_applies_to_its_own_registry_and_path() {
        let image = "eu.registry.example:5000/team/app:1";
        for key in ["eu.registry.example:5000", "https://*.registry.example:5000/v1/", "eu.registry.example:5000/team"]
        {
            assert!(covers(key, image), "{key}");
        }
        for key in ["eu.registry.example", "*.example:5000", "eu.registry.*", "eu.registry.example:5000/other", ""] {
            assert!(!covers(key, image), "{key}");
        }
        assert!(covers("https://index.docker.io/v1/", "docker.io/library/busybox:1"));
    }

    #[test]
    fn logins_come_from_the_secrets_that_the_pod_names() {
        let secret = |name: &str, config: Value| {
            let encoded = base64::engine::general_purpose::STANDARD.encode(config.to_string());
            json!({"kind": "Secret", "metadata": {"name": name}, "data": {".dockerconfigjson": encoded}})
        };
        let auths = json!({"r.example": {"auth": "YTpiOmM="}, "r.example/team": {"username": "t", "password": "p"}, "other.example": {"username": "o"}});
        let objects = vec![
            secret("good", json!({"auths": auths})),
            secret("bad", json!([])),
            secret("unnamed", json!({"auths": auths})),
        ];
        let pod = json!({"spec": {"imagePullSecrets": [{"name": "good"}, {"name": "bad"}, {"name": "gone"}]}});
        let (logins, problems) =
            for_image(&Assignment { pod, objects, ..Assignment::default() }, None, "r.example/team/app");
        let pairs: Vec<_> =
            logins.iter().map(|Credential { login, .. }| (login.username.as_str(), login.password.as_str())).collect();
        assert_eq!((pairs, problems.len()), (vec![("t", "p"), ("a", "b:c")], 2));
    }
}
