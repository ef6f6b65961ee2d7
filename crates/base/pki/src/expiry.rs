//! The warnings that an administrator gets before a certificate expires that nothing renews.

use objects::Timestamp;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(86_400);
/// A master renews its own `admin.kubeconfig` 45 days before the expiry, so only copies get this far.
const USER_NOTICE: Duration = DAY.saturating_mul(30);
const CA_NOTICE: Duration = DAY.saturating_mul(365);

fn describe(at: SystemTime, now: SystemTime) -> String {
    let ms = at.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let verb = if at <= now { "expired" } else { "expires" };
    format!("{verb} at {}", Timestamp(i64::try_from(ms).unwrap_or(i64::MAX)).rfc3339())
}

/// `bundle` has the cluster's CAs. Other users' certificates are often short-lived on purpose, and get no warning.
pub fn warning(user: &crate::Presented, bundle: &str, now: SystemTime) -> Option<String> {
    if !authz::roles::has(&user.identity, authz::Role::Admin) {
        return None;
    }
    if user.not_after < now + USER_NOTICE {
        let when = describe(user.not_after, now);
        return Some(format!(
            "the certificate of this kubeconfig {when}; copy admin.kubeconfig from a master again, or run `balsa \
             kubeconfig --out FILE`"
        ));
    }
    let ca_end = crate::expires_at(bundle).ok().filter(|end| *end < now + CA_NOTICE)?;
    Some(format!("the cluster's CA {}; run `balsa ca rotate`", describe(ca_end, now)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Presented};
    use authz::Role;

    #[test]
    fn an_administrator_is_warned_of_its_certificate_and_of_the_ca() {
        let authority = Authority::generate("c").unwrap();
        let day = |n: u32| SystemTime::now() + DAY * n;
        let warned = |role, issued, now| {
            let user = Presented::of_pem(&authority.issue_as_of(day(issued), role, "u", &[]).unwrap().certificate);
            warning(&user.unwrap(), &authority.credential.certificate, day(now)).unwrap_or_default()
        };
        assert_eq!([warned(Role::Admin, 0, 59), warned(Role::Reader, 0, 89)], ["", ""]);
        assert!(warned(Role::Admin, 0, 61).contains("this kubeconfig expires at"));
        assert!(warned(Role::Admin, 0, 91).contains("this kubeconfig expired at"));
        assert!(warned(Role::Admin, 3_400, 3_400).contains("balsa ca rotate"));
    }
}
