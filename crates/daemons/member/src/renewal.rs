//! The certificates of machines are issued anew before they end: a master's out of the state, which holds the cluster's
//! authority, a worker's by a master. So nobody has to think of them, and a master that was off for longer than one lasts
//! comes back with its next start.
//!
//! Listeners and connections take the files as they are when they need them (`master::credentials`). What is of use is
//! never given up for what is not.

use crate::config::MasterConfig;
use crate::files::DataDir;
use anyhow::{Context, Result, bail};
use authz::Role;
use pki::Credential;
use state::View;
use std::net::IpAddr;
use std::time::SystemTime;
use trust::{Trust, step_of};

/// What a machine shows others.
pub(crate) struct Own {
    pub(crate) credential: Credential,
    pub(crate) ca: String,
}

impl Own {
    pub(crate) fn read(dir: &DataDir, role: Role) -> Result<Own> {
        Ok(Own { credential: dir.credential(role.name())?, ca: dir.ca()? })
    }

    pub(crate) fn is_valid(&self, now: SystemTime) -> bool {
        pki::tls::check(&self.credential, &self.ca, now).is_ok()
    }

    /// Why it must be replaced to follow the cluster to a step of a CA rotation, if it must.
    pub(crate) fn behind(&self, step: u64) -> Option<String> {
        (step > step_of(&self.ca)).then(|| "the cluster's CA is being rotated".into())
    }

    /// Why its certificate is to be issued anew, if it is.
    pub(crate) fn stale(&self, names: &[String], now: SystemTime) -> Option<String> {
        if let Err(error) = pki::tls::check(&self.credential, &self.ca, now) {
            return Some(format!("the certificate is not valid: {error}"));
        }
        let held = pki::alt_names_of(&self.credential.certificate).unwrap_or_default();
        // As an address it has one spelling, as a name none that matters.
        let canonical =
            |name: &String| name.parse::<IpAddr>().map_or_else(|_| name.to_lowercase(), |ip| ip.to_string());
        let held: Vec<String> = held.iter().map(canonical).collect();
        if let Some(name) = names.iter().find(|name| !held.contains(&canonical(name))) {
            return Some(format!("the certificate does not include the name {name}"));
        }
        if pki::names_its_authority(&self.credential.certificate).is_ok_and(|does| !does) {
            return Some("the certificate has no Authority Key Identifier".into());
        }
        if !pki::tls::signer_of(&self.ca).is_ok_and(|signer| pki::tls::check(&self.credential, &signer, now).is_ok()) {
            return Some("the certificate was issued by a CA that is being retired".into());
        }
        let is_old = pki::renew_at(&self.credential.certificate).is_ok_and(|at| at <= now);
        is_old.then(|| "half of the certificate's lifetime has passed".into())
    }
}

/// A master's, by whose word others take it for one.
pub struct Papers {
    pub credential: Credential,
    pub ca: String,
    /// Why they were issued just now; they are not in the data folder yet.
    pub issued: Option<String>,
    /// Why they could not be, though it is time: those of the folder are still valid.
    failed: Option<anyhow::Error>,
}

/// Those of the data folder, or, where they are of no use any more, new ones out of the state. Fails where there are none
/// that are valid.
pub fn papers(dir: &DataDir, config: &MasterConfig, view: &View) -> Result<Papers> {
    dir.complete(Role::Master.name())?;
    let (names, now) = (config.alt_names_in(view), SystemTime::now());
    let (own, why) = match Own::read(dir, Role::Master) {
        Ok(own) => {
            let why = own.stale(&names, now).or_else(|| own.behind(Trust::of(view)?.extras.step));
            (Some(own), why)
        }
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let of = |Own { credential, ca }: Own, issued, failed| Papers { credential, ca, issued, failed };
    match (own, why) {
        (Some(own), None) => Ok(of(own, None, None)),
        (own, why) => match issued(dir, config, view, now) {
            Ok(new) => Ok(of(new, why, None)),
            Err(error) => match own.filter(|own| own.is_valid(now)) {
                Some(own) => Ok(of(own, None, Some(error))),
                None => Err(error.context(why.unwrap_or_default())),
            },
        },
    }
}

/// By the authority in the state, which must be the one that this master and all others know.
fn issued(dir: &DataDir, config: &MasterConfig, view: &View, now: SystemTime) -> Result<Own> {
    let trust = Trust::of(view).context("the stored state does not contain the cluster's CA")?;
    let authority = pki::Authority::of(&trust.signer, &trust);
    // At a start, the state can be older than the files.
    let ca = match dir.ca() {
        Ok(own) if pki::cluster_of(&own).is_ok() && step_of(&own) >= trust.extras.step => own,
        Ok(_) | Err(_) => trust.bundle(),
    };
    let own = Own { credential: authority.issue(Role::Master, &config.name, &config.alt_names_in(view))?, ca };
    match own.is_valid(now) {
        true => Ok(own),
        false => {
            bail!("the Secret kube-system/balsa-cluster contains a different CA than {}", dir.path("ca.crt").display())
        }
    }
}

/// Has a master's certificate in its folder be one that is valid, and will be for long. An error when it could not be issued
/// anew.
pub fn of_master(dir: &DataDir, config: &MasterConfig, view: &View) -> Result<()> {
    let Papers { credential, ca, issued, failed } = papers(dir, config, view)?;
    if let Some(why) = issued {
        dir.save_credential(Role::Master.name(), &credential, &ca)?;
        tracing::info!("renewed this master's certificate: {why}");
    }
    failed.map_or(Ok(()), Err)
}

/// What was said last: what stays as it is is not said again.
#[derive(Default)]
pub struct Told(String);

impl Told {
    pub fn take(&mut self, role: &str, outcome: Result<()>) {
        let why = outcome.err().map_or_else(String::new, |error| format!("{error:#}"));
        if !why.is_empty() && why != self.0 {
            tracing::warn!("cannot renew this {role}'s certificate yet: {why}");
        }
        self.0 = why;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::secret_key;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use objects::{json, record};
    use pki::Authority;
    use state::{LeaderId, Op, State, Txn};
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn a_certificate_is_issued_anew_once_it_is_of_no_use_or_half_over() {
        pki::tls::install_provider();
        let authority = Authority::generate("c").unwrap();
        let ca = &authority.credential.certificate;
        let issued = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            authority.issue(Role::Master, "m1", &names).unwrap()
        };
        let told = |credential: Credential, days: u32, names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            Own { credential, ca: ca.clone() }.stale(&names, SystemTime::now() + DAY * days).unwrap_or_default()
        };
        let own = issued(&["10.0.0.1", "fd00::1", "m1"]);
        assert_eq!(told(own.clone(), 0, &["10.0.0.1"]), "");
        assert_eq!(told(own.clone(), 44, &["fd00:0::1", "M1"]), "");
        assert_eq!(told(own.clone(), 46, &[]), "half of the certificate's lifetime has passed");
        assert!(told(own.clone(), 91, &[]).contains("not valid"));
        assert_eq!(told(own.clone(), 0, &["10.0.0.2"]), "the certificate does not include the name 10.0.0.2");
        let foreign = Authority::generate("c").unwrap().issue(Role::Master, "m1", &[]).unwrap();
        assert!(told(foreign, 0, &[]).contains("not valid"));
        let mixed = Credential { key: issued(&[]).key, ..own.clone() };
        assert!(told(mixed, 0, &[]).contains("not valid"));
        assert!(told(Credential { certificate: "garbage".into(), ..own }, 0, &[]).contains("not valid"));
    }
    #[test]
    fn a_clock_that_was_ahead_and_is_set_right_leaves_it_valid() {
        pki::tls::install_provider();
        let authority = Authority::generate("c").unwrap();
        let ca = authority.credential.certificate.clone();
        let ahead = SystemTime::now() + DAY * 4_000;
        let own = Own { credential: authority.issue_as_of(ahead, Role::Master, "m1", &[]).unwrap(), ca };
        assert!(own.is_valid(SystemTime::now()) && own.is_valid(ahead));
        assert_eq!(own.stale(&[], SystemTime::now()), None);
        assert!(own.is_valid(SystemTime::now() - DAY * 4_000), "of a clock that is behind nothing is known");
    }

    /// What somebody wrote into the Secret by mistake is not taken for the authority.
    #[test]
    fn another_authority_in_the_state_changes_nothing() {
        pki::tls::install_provider();
        let home = tempfile::tempdir().unwrap();
        let dir = DataDir::create(home.path()).unwrap();
        let file = home.path().join("m1.yaml");
        std::fs::write(&file, "{name: m1, dataDir: /d, address: 10.0.0.1}").unwrap();
        let config = MasterConfig::load(&file).unwrap();
        let authority = Authority::generate("c").unwrap();
        let ca = authority.credential.certificate.clone();
        let days_ago = |days| SystemTime::now() - DAY * days;
        let own = |days| authority.issue_as_of(days_ago(days), Role::Master, "m1", &config.alt_names()).unwrap();
        let view = |of: &Authority| {
            let data = json!({"ca.crt": STANDARD.encode(&of.credential.certificate), "ca.key": STANDARD.encode(&of.credential.key)});
            let object =
                json!({"metadata": {"name": secret_key().name, "namespace": secret_key().namespace}, "data": data});
            let create = Op::Create { key: secret_key(), object: record::encode(&object) };
            let mut state = State::new();
            state.apply(LeaderId::default(), &Txn { ops: vec![create], ..Txn::default() });
            View::new(state)
        };
        let foreign = Authority::generate("c").unwrap();
        let kept = |days, of: &Authority| {
            dir.save_credential("master", &own(days), &ca).unwrap();
            papers(&dir, &config, &view(of)).map(|papers| papers.issued.unwrap_or_default())
        };
        assert_eq!(kept(1, &foreign).unwrap(), "");
        assert_eq!(kept(50, &foreign).unwrap(), "", "half over, and better than none");
        let why = format!("{:#}", kept(100, &foreign).unwrap_err());
        assert!(why.contains("not valid") && why.contains("contains a different CA"), "{why}");
        assert!(kept(50, &authority).unwrap().starts_with("half of"));
        assert!(kept(100, &authority).unwrap().contains("not valid"));
        dir.remove("master.key").unwrap();
        of_master(&dir, &config, &view(&authority)).unwrap();
        dir.remove("ca.crt").unwrap();
        of_master(&dir, &config, &view(&authority)).unwrap();
        assert!(Own::read(&dir, Role::Master).unwrap().is_valid(SystemTime::now()));
    }
}
