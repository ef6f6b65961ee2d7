//! Renews the certificate in a master's `admin.kubeconfig`, and leaves the rest of that file as it is.

use crate::files::DataDir;
use crate::renewal::Own;
use anyhow::{Context, Result};
use authz::Role;
use base64::prelude::{BASE64_STANDARD, Engine};
use pki::{Authority, Credential, Presented, Standing};
use std::os::unix::fs::MetadataExt;
use std::time::SystemTime;
use trust::Trust;

const FILE: &str = "admin.kubeconfig";

/// The replacement of an administrator's certificate and CA, if they need one. A revoked user gets none.
fn renewed(own: &Own, trust: &Trust, now: SystemTime) -> Result<Option<Own>> {
    let presented = Presented::of_pem(&own.credential.certificate)?;
    let standing = Standing { revoked: trust.extras.revoked.clone(), ..Standing::default() };
    let is_ours = pki::cluster_of(&own.ca).ok() == pki::cluster_of(&trust.signer.certificate).ok();
    // At a master's start, its state can be older than the file.
    let is_newer = trust::step_of(&own.ca) > trust.extras.step;
    if !is_ours || is_newer || !authz::roles::has(&presented.identity, Role::Admin) || standing.is_revoked(&presented) {
        return Ok(None);
    }
    let has_signer = own.ca.contains(trust.signer.certificate.trim());
    let is_accepted = pki::tls::check(&own.credential, &trust.bundle(), now).is_ok();
    if has_signer && is_accepted && now < pki::renew_at(&own.credential.certificate)? {
        return Ok(None);
    }
    let issued = Authority::of(&trust.signer, trust).issue_as_of(now, Role::Admin, &presented.identity.user, &[])?;
    let credential = Credential { key: pki::portable_key(&issued.key), ..issued };
    // `balsa ca rotate` records its progress in the CAs of its kubeconfig.
    let ca = if has_signer { own.ca.clone() } else { trust.signer.certificate.clone() };
    Ok(Some(Own { credential, ca }))
}

/// Does nothing if the file does not exist, or has no embedded certificate of an administrator.
pub fn renew(dir: &DataDir, trust: &Trust, now: SystemTime) -> Result<()> {
    let Some(mut text) = dir.read(FILE)? else { return Ok(()) };
    let path = dir.path(FILE).canonicalize()?;
    let access = client::Kubeconfig::read(&path, None).with_context(|| format!("reading {}", path.display()))?.access;
    let Some(client::Identity { certificate, key }) = access.identity else { return Ok(()) };
    let old = Own { credential: Credential { certificate, key }, ca: access.ca };
    let embedded =
        |own: &Own| [&own.ca, &own.credential.certificate, &own.credential.key].map(|pem| BASE64_STANDARD.encode(pem));
    if !embedded(&old).iter().all(|data| text.contains(data)) {
        return Ok(());
    }
    let Some(new) = renewed(&old, trust, now)? else { return Ok(()) };
    for (old, new) in embedded(&old).iter().zip(embedded(&new)) {
        text = text.replace(old, &new);
    }
    let before = path.metadata()?;
    runtime::files::replace_durably_with_mode(&path, text, before.mode() & 0o777)
        .and_then(|()| std::os::unix::fs::chown(&path, Some(before.uid()), Some(before.gid())))
        .with_context(|| format!("writing {}", path.display()))?;
    tracing::info!(file = %path.display(), "renewed the administrator's certificate");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use trust::Ca;

    fn new_ca() -> Ca {
        let Credential { certificate, key } = Authority::generate("c").unwrap().credential;
        Ca { certificate, key }
    }

    #[test]
    fn the_file_stays_valid_for_years_and_through_a_rotation_unless_its_user_is_revoked() {
        pki::tls::install_provider();
        let home = tempfile::tempdir().unwrap();
        let dir = DataDir::create(home.path()).unwrap();
        let mut trust = Trust { signer: new_ca(), ..Trust::default() };
        let admin = Authority::of(&trust.signer, &trust).issue(Role::Admin, "admin", &[]).unwrap();
        let servers = [("mine".to_string(), "192.0.2.1:6443".to_string())];
        dir.write(FILE, &cli_support::kubeconfig::document(&servers, "mine", &trust.bundle(), &admin)).unwrap();
        // Whether the file changes, and whether it then works.
        let on_day = |day: u64, trust: &Trust| {
            let now = SystemTime::now() + Duration::from_secs(day * 86_400);
            let before = dir.read(FILE).unwrap();
            renew(&dir, trust, now).unwrap();
            let access = client::Kubeconfig::read(&dir.path(FILE), None).unwrap().access;
            assert_eq!(access.servers[0].address, "192.0.2.1:6443");
            let client::Identity { certificate, key } = access.identity.unwrap();
            let is_valid = pki::tls::check(&Credential { certificate, key }, &trust.bundle(), now).is_ok();
            (dir.read(FILE).unwrap() != before, is_valid && access.ca == trust.signer.certificate)
        };
        assert_eq!(
            [44, 46, 47, 700].map(|day| on_day(day, &trust)),
            [(false, true), (true, true), (false, true), (true, true)]
        );
        trust.add_ca(new_ca());
        assert_eq!(on_day(700, &trust), (false, true));
        trust.advance();
        assert_eq!(on_day(700, &trust), (true, true));
        trust.revoke("admin", objects::Timestamp(1));
        assert_eq!(on_day(900, &trust), (false, false));
    }
}
