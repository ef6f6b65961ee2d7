//! The Pod Security Standards.
//!
//! Rules: kubernetes.io/docs/concepts/security/pod-security-standards.

use objects::views::{Container, Pod, PodSpec, SecurityContext, Sysctl};
use objects::{Value, ValueExt};

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Level {
    Privileged,
    Baseline,
    Restricted,
}

const BASELINE_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const SELINUX_TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
const RESTRICTED_VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
const HANDLERS: [&str; 5] =
    ["livenessProbe", "readinessProbe", "startupProbe", "lifecycle.postStart", "lifecycle.preStop"];

impl Level {
    pub(super) fn parse(name: &str) -> Option<Level> {
        match name {
            "privileged" => Some(Level::Privileged),
            "baseline" => Some(Level::Baseline),
            "restricted" => Some(Level::Restricted),
            _ => None,
        }
    }
}

/// Collects the violations of one pod.
struct Checks<'a> {
    spec: &'a Value,
    found: Vec<String>,
}

impl Checks<'_> {
    fn pod(&mut self, is_violated: bool, control: &str, remedy: &str) {
        self.found.extend(is_violated.then(|| format!("{control} (pod {remedy})")));
    }

    fn containers(&mut self, control: &str, remedy: &str, violates: impl Fn(&Value) -> bool) {
        let all =
            ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(|list| self.spec.items(list));
        let names: Vec<String> =
            all.filter(|one| violates(one)).map(|one| format!("{:?}", Container::of(one).name())).collect();
        let noun = if names.len() == 1 { "container" } else { "containers" };
        self.found.extend((!names.is_empty()).then(|| format!("{control} ({noun} {} {remedy})", names.join(", "))));
    }

    /// A control on the security context of the pod and of each container.
    fn contexts(&mut self, control: &str, remedy: &str, violates: impl Fn(&Value) -> bool) {
        self.pod(violates(&PodSpec::of(self.spec).security_context().tree()), control, remedy);
        self.containers(control, remedy, |one| violates(&Container::of(one).security_context().tree()));
    }
}

fn adds_other_than(container: Container, allowed: &[&str]) -> bool {
    container.security_context().capabilities().add().iter().any(|name| !allowed.contains(&name))
}

/// What a pod or a pod template violates, each with its remedy.
pub(super) fn violations(pod: Pod, level: Level) -> Vec<String> {
    let mut checks = Checks { spec: &pod.spec().tree(), found: Vec::new() };
    if level >= Level::Baseline {
        baseline(&mut checks, &pod.metadata().annotations().tree());
    }
    if level >= Level::Restricted {
        restricted(&mut checks);
    }
    checks.found
}

fn baseline(checks: &mut Checks, annotations: &Value) {
    let spec = checks.spec;
    for field in ["hostNetwork", "hostPID", "hostIPC"] {
        checks.pod(spec.at(field) == true, "host namespaces", &format!("must not set {field}=true"));
    }
    let has_host_path = PodSpec::of(spec).volumes().iter().any(|volume| volume.host_path().is_set());
    checks.pod(has_host_path, "hostPath volumes", "must not use hostPath volumes");
    let is_unsafe = |sysctl: Sysctl| !objects::sysctls::SAFE.contains(&sysctl.name());
    checks.pod(
        PodSpec::of(spec).security_context().sysctls().iter().any(is_unsafe),
        "forbidden sysctls",
        "must set only safe sysctls",
    );
    let mut profiles = annotations.as_object().into_iter().flatten();
    let is_unconfined = profiles.any(|(key, value)| {
        key.starts_with("container.apparmor.security.beta.kubernetes.io/")
            && value
                .as_str()
                .is_some_and(|name| !["", "runtime/default"].contains(&name) && !name.starts_with("localhost/"))
    });
    checks.pod(is_unconfined, "forbidden AppArmor profile", "must not set a forbidden profile in an annotation");
    checks.containers("privileged", "must not set securityContext.privileged=true", |one| {
        Container::of(one).security_context().privileged() == Some(true)
    });
    checks.containers("non-default capabilities", "must not add non-default capabilities", |one| {
        adds_other_than(Container::of(one), &BASELINE_CAPABILITIES)
    });
    checks.containers("hostPort", "must not set hostPort", |one| {
        Container::of(one).ports().iter().any(|port| port.host_port().is_some_and(|number| number != 0))
    });
    checks.containers("probe or lifecycle host", "must not set host in a probe or hook", |one| {
        HANDLERS
            .iter()
            .any(|name| ["httpGet.host", "tcpSocket.host"].iter().any(|host| !one.at(name).text(host).is_empty()))
    });
    checks.containers("procMount", "must not set securityContext.procMount", |one| {
        !["", "Default"].contains(&Container::of(one).security_context().proc_mount())
    });
    for (control, field) in
        [("forbidden AppArmor profile", "appArmorProfile.type"), ("seccompProfile", "seccompProfile.type")]
    {
        let remedy = format!("must not set securityContext.{field} to \"Unconfined\"");
        checks.contexts(control, &remedy, |context| context.text(field) == "Unconfined");
    }
    checks.contexts("hostProcess", "must not set securityContext.windowsOptions.hostProcess=true", |context| {
        SecurityContext::of(context).windows_options().host_process() == Some(true)
    });
    checks.contexts("seLinuxOptions", "must not set a user, a role or a custom type", |context| {
        let options = SecurityContext::of(context).se_linux_options();
        !SELINUX_TYPES.contains(&options.type_()) || !options.user().is_empty() || !options.role().is_empty()
    });
}

fn restricted(checks: &mut Checks) {
    let (spec, shared) = (checks.spec, PodSpec::of(checks.spec).security_context());
    let sources = PodSpec::of(spec).volumes().iter().flat_map(|volume| volume.members());
    let mut types = sources.filter(|(field, source)| *field != "name" && source.is_set()).map(|(field, _)| field);
    let remedy = format!("must use only {}", RESTRICTED_VOLUMES.join(", "));
    checks.pod(types.any(|ty| !RESTRICTED_VOLUMES.contains(&ty)), "restricted volume types", &remedy);
    checks.containers(
        "allowPrivilegeEscalation != false",
        "must set securityContext.allowPrivilegeEscalation=false",
        |one| Container::of(one).security_context().allow_privilege_escalation() != Some(false),
    );
    let remedy = "must set securityContext.capabilities.drop=[\"ALL\"] and add only NET_BIND_SERVICE";
    checks.containers("unrestricted capabilities", remedy, |one| {
        !Container::of(one).security_context().capabilities().drop().contains("ALL")
            || adds_other_than(Container::of(one), &["NET_BIND_SERVICE"])
    });
    let (control, remedy) = ("runAsNonRoot != true", "must set securityContext.runAsNonRoot=true");
    checks.pod(shared.run_as_non_root() == Some(false), control, remedy);
    checks.containers(control, remedy, |one| {
        Container::of(one).security_context().run_as_non_root().or(shared.run_as_non_root()) != Some(true)
    });
    checks.contexts("runAsUser=0", "must not set runAsUser=0", |context| {
        SecurityContext::of(context).run_as_user() == Some(0)
    });
    let remedy = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    checks.containers("seccompProfile", remedy, |one| {
        !Container::of(one).security_context().seccomp_profile().is_set() && !shared.seccomp_profile().is_set()
    });
}
