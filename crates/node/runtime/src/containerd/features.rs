//! What a containerd supports, by its version and its verbose status.

use super::cri;
use crate::{Features, Handler};
use objects::{Value, ValueExt};

/// (major, minor, patch) of a version such as `v2.1.4` or `1.7.24~ds1`.
fn numbers(version: &str) -> [u32; 3] {
    let mut parts = version.trim_start_matches('v').split(|c: char| !c.is_ascii_digit());
    [(); 3].map(|()| parts.next().and_then(|part| part.parse().ok()).unwrap_or(0))
}

fn config(status: &cri::StatusResponse) -> Value {
    status.info.get("config").and_then(|json| json.parse().ok()).unwrap_or_default()
}

/// The state directory of a containerd that may lose the end of a log. Version 2 has had the fix from its start.
pub(super) fn lossy_state_dir(version: &str, status: &cri::StatusResponse) -> Option<std::path::PathBuf> {
    config(status)["stateDir"].as_str().filter(|_| numbers(version)[0] == 1).map(Into::into)
}

pub(super) fn of(version: &str, status: &cri::StatusResponse) -> Features {
    let config = config(status);
    // Before version 2.0, only the configuration lists the handlers.
    let configured = config.at("containerd.runtimes").as_object().into_iter().flatten();
    let configured = configured.map(|(name, _)| (name.clone(), Handler::default()));
    let reported = status.runtime_handlers.iter().map(|handler| {
        let features = handler.features.unwrap_or_default();
        let (recursive_read_only, user_namespaces) = (features.recursive_read_only_mounts, features.user_namespaces);
        (handler.name.clone(), Handler { recursive_read_only, user_namespaces })
    });
    Features {
        resizing: true,
        stop_signals: true,
        copies: true,
        strict_groups: status.features.is_some_and(|features| features.supplemental_groups_policy),
        image_volumes: numbers(version) >= [2, 1, 0],
        image_sub_paths: numbers(version) >= [2, 2, 0],
        selinux: config.at("enableSelinux") == true && std::path::Path::new("/sys/fs/selinux/enforce").exists(),
        cdi: config.at("enableCDI") == true && numbers(version) >= [1, 7, 2],
        handlers: configured.chain(reported).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_follow_the_version_and_the_configuration() {
        let config = r#"{"enableCDI": true, "containerd": {"runtimes": {"runc": {}, "crun": {}}}}"#;
        let mut status = cri::StatusResponse { info: [("config".into(), config.into())].into(), ..Default::default() };
        let old = of("1.6.20~ds1", &status);
        assert_eq!(
            (old.cdi, old.image_volumes, Vec::from_iter(old.handlers.into_keys())),
            (false, false, vec!["crun".into(), "runc".into()])
        );
        let features = cri::RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces: true };
        status.runtime_handlers.push(cri::RuntimeHandler { name: "crun".into(), features: Some(features) });
        let new = of("v2.1.9+unknown", &status);
        assert!(
            new.cdi && new.image_volumes && new.handler("crun").user_namespaces && !new.handler("runc").user_namespaces
        );
    }
}
