//! A kubeconfig with any kind of user: a client certificate, a token, a token file or a credential plugin.

use crate::access::{self, said};
use crate::login::Source;
use crate::plugin::Plugin;
use crate::{Access, Error, Login};
use serde_json::Value;
use std::path::Path;
use std::time::SystemTime;

/// The cluster and the user of one context.
#[derive(Clone)]
pub struct Kubeconfig {
    /// Its `ca` is empty if the operating system's CAs verify the server.
    pub access: Access,
    /// `None` for a user with only a client certificate.
    pub login: Option<Login>,
}

impl Kubeconfig {
    /// Reads the named context, or the current one. If the user has a credential plugin, this runs it.
    pub fn read(path: &Path, context: Option<&str>) -> Result<Kubeconfig, Error> {
        let unreadable = |source| Error::Read { path: path.display().to_string(), source };
        let text = std::fs::read_to_string(path).map_err(unreadable)?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let config = access::document(&text)?;
        let context = access::Context::of(&config, context)?;
        let mut access = context.access_without_credentials();
        if has(context.cluster, "certificate-authority") {
            access.ca = access::pem(context.cluster, "certificate-authority", directory)?;
        }
        let source = source(context.user, context.cluster, directory)?;
        if source.is_none() || has(context.user, "client-certificate") {
            access.identity = Some(context.identity(directory)?);
        }
        let Some(login) = source.map(Login::of) else { return Ok(Kubeconfig { access, login: None }) };
        let issued = login.issued(SystemTime::now())?;
        access.identity = access.identity.or(issued.identity);
        Ok(Kubeconfig { access, login: issued.token.is_some().then_some(login) })
    }
}

fn has(section: &Value, field: &str) -> bool {
    said(section, field).is_some() || said(section, &format!("{field}-data")).is_some()
}

fn source(user: &Value, cluster: &Value, directory: &Path) -> Result<Option<Source>, Error> {
    if let Some(file) = said(user, "tokenFile") {
        return Ok(Some(Source::File(directory.join(file))));
    }
    if let Some(token) = said(user, "token") {
        return Ok(Some(Source::Token(token.into())));
    }
    // kubectl does not run the plugin of a user that has a certificate.
    if has(user, "client-certificate") {
        return Ok(None);
    }
    if user["exec"].is_object() {
        return Ok(Some(Source::Plugin(Plugin::parse(&user["exec"], cluster, directory)?)));
    }
    if let Some(field) = ["auth-provider", "password"].into_iter().find(|field| !user[field].is_null()) {
        return Err(Error::Kubeconfig(format!("{field} is not supported; use a certificate, token or exec plugin")));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::Duration;

    fn read(directory: &Path, user: &Value) -> Result<Kubeconfig, Error> {
        let config = json!({
            "current-context": "c", "users": [{"name": "u", "user": user}],
            "clusters": [{"name": "k", "cluster": {"server": "https://10.0.0.1:6443"}}],
            "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
        });
        std::fs::write(directory.join("config"), config.to_string()).unwrap();
        Kubeconfig::read(&directory.join("config"), None)
    }

    /// A plugin whose script prints the `status`.
    fn plugin(status: &str) -> Value {
        let version = "client.authentication.k8s.io/v1";
        let script = format!("echo \"apiVersion: {version}\"; echo \"status: {status}\"");
        json!({"exec": {"apiVersion": version, "command": "sh", "args": ["-c", script], "env": null}})
    }

    fn token(login: &Login, now: SystemTime) -> String {
        login.issued(now).unwrap().token.unwrap()
    }

    #[test]
    fn a_token_file_is_read_again_after_a_minute() {
        let (dir, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        std::fs::write(dir.path().join("t"), "first\r\n").unwrap();
        let login = read(dir.path(), &json!({"token": "fixed", "tokenFile": "t"})).unwrap().login.unwrap();
        std::fs::write(dir.path().join("t"), "second").unwrap();
        assert_eq!([0, 600].map(|s| token(&login, now + Duration::from_secs(s))), ["first", "second"]);
    }

    #[test]
    fn a_plugin_runs_again_when_its_token_expires_or_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let user = plugin("{token: t$$, expirationTimestamp: '2100-01-01T00:00:00Z'}");
        let (login, now) = (read(dir.path(), &user).unwrap().login.unwrap(), SystemTime::now());
        let first = token(&login, now);
        assert_eq!(token(&login, now), first);
        login.forget();
        let second = token(&login, now);
        assert_ne!(second, first);
        assert_ne!(token(&login, now + Duration::from_secs(100 * 365 * 86_400)), second);
    }

    #[test]
    fn a_plugin_can_return_a_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let config = read(dir.path(), &plugin("{clientCertificateData: CERT, clientKeyData: KEY}")).unwrap();
        assert!(config.login.is_none());
        assert_eq!(config.access.identity.unwrap().key, "KEY");
    }

    #[test]
    fn a_login_that_cannot_work_is_explained() {
        let dir = tempfile::tempdir().unwrap();
        let missing =
            json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "./none", "installHint": "get it"});
        for (user, expected) in [
            (json!({"exec": missing}), "(os error 2); get it"),
            (json!({"exec": {"apiVersion": "v0", "command": "sh"}}), "apiVersion \"v0\" is not supported"),
            (plugin("{}"), "returned neither a token nor a certificate"),
            (plugin("secret"), "sh did not print an ExecCredential"),
            (json!({"auth-provider": {"name": "oidc"}}), "auth-provider is not supported"),
            (json!({}), "neither client-certificate-data nor client-certificate is set"),
        ] {
            let error = read(dir.path(), &user).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
