//! Keeps an `--out` option from replacing a file of another kind.

use anyhow::{Context, Result, bail};
use std::io::Read;
use std::path::Path;

/// Enough to recognize a file, and all of a kubeconfig.
const HEAD_BYTES: u64 = 1 << 20;

/// Accepts a path that is absent, an empty file, or a file whose first bytes `is_own` recognizes as `kind`.
pub fn check(path: &Path, kind: &str, is_own: impl FnOnce(&[u8]) -> bool) -> Result<()> {
    check_for("--out", path, kind, is_own)
}

/// The same for another flag.
pub fn check_for(flag: &str, path: &Path, kind: &str, is_own: impl FnOnce(&[u8]) -> bool) -> Result<()> {
    let context = || format!("{flag}: checking {}", path.display());
    let meta = match path.metadata() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        found => found.with_context(context)?,
    };
    if meta.is_file() {
        let mut head = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head))
            .with_context(context)?;
        if head.is_empty() || is_own(&head) {
            return Ok(());
        }
    }
    bail!(
        "{flag}: {} exists and is not {kind}, so it was not replaced; remove it, or specify another file",
        path.display()
    )
}

/// Whether every cluster in a kubeconfig has the CA of a Balsa cluster.
pub fn is_kubeconfig(text: &[u8]) -> bool {
    use base64::Engine;
    use objects::ValueExt;
    let Ok(config) = serde_saphyr::from_str::<objects::Value>(&String::from_utf8_lossy(text)) else { return false };
    let is_own = |entry: &objects::Value| {
        let ca = base64::engine::general_purpose::STANDARD.decode(entry.text("cluster.certificate-authority-data"));
        ca.is_ok_and(|ca| pki::cluster_of(&String::from_utf8_lossy(&ca)).is_ok())
    };
    !config.items("clusters").is_empty() && config.items("clusters").iter().all(is_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kubeconfig_of_balsa_is_replaced() {
        let authority = pki::Authority::generate("c1").unwrap();
        let servers = [("balsa".to_string(), "10.0.0.1:6443".to_string())];
        let own =
            crate::kubeconfig::document(&servers, "balsa", &authority.credential.certificate, &authority.credential);
        let other = "clusters: [{name: production, cluster: {server: 'https://k8s.example'}}]";
        let dir = tempfile::tempdir().unwrap();
        let is_replaced = |path: &Path| check(path, "a kubeconfig", is_kubeconfig).is_ok();
        let file = dir.path().join("config");
        assert!(is_replaced(&file) && !is_replaced(dir.path()) && !is_replaced(Path::new("/dev/null")));
        for (text, expected) in [("", true), (own.as_str(), true), (other, false), ("notes", false)] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(is_replaced(&file), expected, "{text}");
        }
    }
}
