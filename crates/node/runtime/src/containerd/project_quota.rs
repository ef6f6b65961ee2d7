//! Keeps a container from evading a project quota. Linux lets the owner of a file move it to any project.
//!
//! CRI can replace a seccomp profile, but cannot add a rule to one. So the container is created once to learn the
//! profile that the runtime gives it, and again with a stricter copy of that profile.
//!
//! Sources: the OCI runtime specification (config-linux.md, "Seccomp"), seccomp_rule_add(3), and the kernel's
//! `uapi/linux/fs.h`.

use super::{ContainerdRuntime, QUICK, cri, failed, request, within};
use crate::{ContainerSpec, Error, Runtime, SandboxSpec};
use serde_json::{Value, json};

/// `FS_IOC_FSSETXATTR`, and both sizes of `FS_IOC_SETFLAGS`, which can stop a directory from passing its project on.
const REQUESTS: [u32; 3] = [0x401c_5820, 0x4008_6602, 0x4004_6602];
/// Linux 6.17 added this call for the same purpose.
const FILE_SETATTR: &str = "file_setattr";
/// A filter kills the programs of every other architecture.
const ARCHITECTURES: &[&str] = if cfg!(target_arch = "aarch64") {
    &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"]
} else {
    &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"]
};
const PERMITTING: [&str; 2] = ["SCMP_ACT_ALLOW", "SCMP_ACT_LOG"];

/// A condition on the request of `ioctl`. The kernel ignores the upper half of that argument, and so does the mask.
fn request_is(mask: u32, bits: u32) -> Value {
    json!([{"index": 1, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": bits}])
}

/// Prefixes, as (mask, bits), that together match every request except `REQUESTS`. A rule has no "not any of".
fn other_requests() -> Vec<(u32, u32)> {
    let mut prefixes = std::collections::BTreeSet::new();
    for request in REQUESTS {
        for bit in 0..u32::BITS {
            let mask = u32::MAX << bit;
            let bits = (request ^ (1 << bit)) & mask;
            if REQUESTS.iter().all(|denied| denied & mask != bits) {
                prefixes.insert((mask, bits));
            }
        }
    }
    prefixes.into_iter().collect()
}

fn permits(action: Option<&Value>) -> bool {
    action.and_then(Value::as_str).is_some_and(|action| PERMITTING.contains(&action))
}

/// A copy of a profile that denies the calls. `profile` is null for an unconfined container.
fn restricted(profile: &Value) -> Result<Value, String> {
    let mut profile = match profile {
        Value::Null => serde_json::Map::from_iter([
            ("defaultAction".into(), "SCMP_ACT_ALLOW".into()),
            ("architectures".into(), ARCHITECTURES.into()),
        ]),
        other => other.as_object().cloned().ok_or("the runtime reports an invalid seccomp profile")?,
    };
    let (mut rules, mut permits_ioctl) = (Vec::new(), false);
    for mut rule in profile.get("syscalls").and_then(Value::as_array).cloned().unwrap_or_default() {
        let is_permitting = permits(rule.get("action"));
        let has_conditions = rule.get("args").and_then(Value::as_array).is_some_and(|all| !all.is_empty());
        let Some(names) = rule.get_mut("names").and_then(Value::as_array_mut) else { continue };
        if is_permitting {
            if names.contains(&"ioctl".into()) {
                if has_conditions {
                    return Err("its seccomp profile has conditions for ioctl; use RuntimeDefault".into());
                }
                permits_ioctl = true;
            }
            names.retain(|name| name != "ioctl" && name != FILE_SETATTR);
        }
        if !names.is_empty() {
            rules.push(rule);
        }
    }
    let rule =
        |action: &str, (mask, bits)| json!({"names": ["ioctl"], "action": action, "args": request_is(mask, bits)});
    if permits(profile.get("defaultAction")) {
        rules.extend(REQUESTS.map(|request| rule("SCMP_ACT_ERRNO", (u32::MAX, request))));
        rules.push(json!({"names": [FILE_SETATTR], "action": "SCMP_ACT_ERRNO"}));
    } else if permits_ioctl {
        rules.extend(other_requests().into_iter().map(|prefix| rule("SCMP_ACT_ALLOW", prefix)));
    }
    profile.insert("syscalls".into(), rules.into());
    Ok(profile.into())
}

impl ContainerdRuntime {
    /// Returns the ID of a container that has not started.
    pub(super) async fn create_within_quota(
        &self,
        sandbox: &str,
        pod: &SandboxSpec,
        spec: &ContainerSpec,
    ) -> Result<String, Error> {
        let cannot = |why: &str| Error::Failed(format!("cannot keep the container within its volume's quota: {why}"));
        let id = self.create_container(sandbox, pod, spec).await?;
        let call = request(cri::ContainerStatusRequest { container_id: id.clone(), verbose: true }, QUICK);
        let info = within(QUICK, self.client().container_status(call)).await.map_err(failed)?.info;
        let info: Option<Value> = info.get("info").and_then(|json| serde_json::from_str(json).ok());
        let linux = info.as_ref().and_then(|info| info.pointer("/runtimeSpec/linux"));
        let profile = linux.map(|linux| linux.get("seccomp").unwrap_or(&Value::Null));
        self.remove_container(&id).await?;
        let profile = profile.ok_or_else(|| cannot("the runtime does not report its seccomp profile"))?;
        let stricter = restricted(profile).map_err(|why| cannot(&why))?;

        // The runtime reads the file while it creates the container.
        let path = self.options.pipes.join(format!("seccomp-{id}.json"));
        tokio::fs::create_dir_all(&self.options.pipes).await.map_err(Error::io("creating", &self.options.pipes))?;
        tokio::fs::write(&path, stricter.to_string()).await.map_err(Error::io("writing", &path))?;
        let spec = ContainerSpec { seccomp: path.display().to_string(), ..spec.clone() };
        let created = self.create_container(sandbox, pod, &spec).await;
        drop(tokio::fs::remove_file(&path).await);
        created
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(profile: &Value, name: &str, request: u64) -> bool {
        let applies = |rule: &&Value| {
            let holds = |arg: &Value| request & arg["value"].as_u64().unwrap() == arg["valueTwo"].as_u64().unwrap();
            rule["names"].as_array().unwrap().contains(&name.into())
                && rule["args"].as_array().is_none_or(|args| args.iter().all(holds))
        };
        let rule = profile["syscalls"].as_array().unwrap().iter().find(applies);
        permits(Some(rule.map_or(&profile["defaultAction"], |rule| &rule["action"])))
    }

    #[test]
    fn only_the_calls_that_change_a_project_are_denied() {
        let listed = json!([{"names": ["read", "ioctl", FILE_SETATTR], "action": "SCMP_ACT_ALLOW"}]);
        for profile in [Value::Null, json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": listed})] {
            let profile = restricted(&profile).unwrap();
            assert!(allows(&profile, "read", 0) && !allows(&profile, FILE_SETATTR, 0));
            for request in REQUESTS.map(u64::from) {
                assert!(!allows(&profile, "ioctl", request) && !allows(&profile, "ioctl", request | 1 << 40));
                assert!((0..32).all(|bit| allows(&profile, "ioctl", request ^ 1 << bit)));
            }
            assert!([0, 0x5401, u64::from(u32::MAX)].iter().all(|request| allows(&profile, "ioctl", *request)));
        }
    }

    #[test]
    fn a_profile_never_gets_weaker() {
        let profile = |rule: Value| restricted(&json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [rule]}));
        assert!(!allows(&profile(json!({"names": ["read"], "action": "SCMP_ACT_ALLOW"})).unwrap(), "ioctl", 0));
        profile(json!({"names": ["ioctl"], "action": "SCMP_ACT_ALLOW", "args": request_is(1, 1)})).unwrap_err();
    }

    #[test]
    fn an_unconfined_container_can_still_run_32_bit_programs() {
        let listed = restricted(&Value::Null).unwrap()["architectures"].take();
        assert!(listed.as_array().unwrap().iter().any(|name| name == "SCMP_ARCH_X86" || name == "SCMP_ARCH_ARM"));
    }
}
