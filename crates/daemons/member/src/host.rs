//! What this build and this host support.

use runtime::containerd::missing_programs;

/// The feature level that this process says it knows: for trying an upgrade with one binary, which has the same rules at each.
const FEATURE_LEVEL: &str = "BALSA_DEV_FEATURE_LEVEL";

pub fn feature_level() -> u32 {
    static LEVEL: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    *LEVEL.get_or_init(|| {
        let Ok(text) = std::env::var(FEATURE_LEVEL) else { return state::FEATURE_LEVEL };
        let level = text.parse().ok().filter(|level| *level >= state::FEATURE_LEVEL);
        tracing::warn!(
            text,
            level,
            "{FEATURE_LEVEL} is only for testing upgrades; this build supports feature level {}",
            state::FEATURE_LEVEL
        );
        level.unwrap_or(state::FEATURE_LEVEL)
    })
}

/// The runtime that `auto` stands for, with the reason when it is not containerd.
pub fn auto_runtime() -> (&'static str, String) {
    if !nix::unistd::geteuid().is_root() {
        return ("process", "containerd requires root".into());
    }
    match missing_programs() {
        missing if missing.is_empty() => ("containerd", String::new()),
        missing => ("process", format!("containerd requires {}", missing.join(", "))),
    }
}
