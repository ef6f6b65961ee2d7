//! What a client needs of a kubeconfig: servers, the authority they show, and who the client is.

use crate::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

/// As long as a busy machine may take for a connection; the kernel would wait for two minutes.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// A server whose machine has lost its power says nothing: what waits for it ends after two of these.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A certificate and its key, as PEM.
#[derive(Clone)]
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

impl Identity {
    /// `None` if the certificate does not parse, which the connection then reports.
    pub(crate) fn expires_at(&self) -> Option<jiff::Timestamp> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(self.certificate.as_bytes()).ok()?;
        jiff::Timestamp::from_second(pem.parse_x509().ok()?.validity().not_after.timestamp()).ok()
    }
}

/// A server under its name in the kubeconfig.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub name: String,
    /// host:port; an IPv6 address stands in brackets.
    pub address: String,
}

/// How to reach a cluster, and as whom.
#[derive(Clone)]
pub struct Access {
    /// The cluster's authority, as PEM.
    pub ca: String,
    /// Without one only health and joining are answered.
    pub identity: Option<Identity>,
    /// Every server of the file, the current context's first.
    pub servers: Vec<Server>,
    /// The namespace that the current context names.
    pub namespace: Option<String>,
}

impl Access {
    /// Reads a kubeconfig, in YAML or JSON, whose user has a client certificate. [`crate::Kubeconfig`] reads any user.
    pub fn read(path: &Path) -> Result<Access, Error> {
        let read = |source| Error::Read { path: path.display().to_string(), source };
        let text = std::fs::read_to_string(path).map_err(read)?;
        Access::parse_in(&text, path.parent().unwrap_or(Path::new("")))
    }

    /// The same of its text, whose files are looked for from the working folder.
    pub fn parse(text: &str) -> Result<Access, Error> {
        Access::parse_in(text, Path::new(""))
    }

    /// The same of a text in `folder`, from where the files are looked for that it names. Fails with the
    /// field that is missing.
    pub fn parse_in(text: &str, folder: &Path) -> Result<Access, Error> {
        let config = document(text)?;
        let context = Context::of(&config, None)?;
        Ok(Access {
            ca: pem(context.cluster, "certificate-authority", folder)?,
            identity: Some(context.identity(folder)?),
            ..context.access_without_credentials()
        })
    }

    /// The same with one server only; `None` when none has the name.
    pub fn only(mut self, name: &str) -> Option<Access> {
        self.servers.retain(|server| server.name == name);
        (!self.servers.is_empty()).then_some(self)
    }

    /// The same with one server, by host:port: for what is asked of that one and no other.
    pub fn at(&self, address: &str) -> Access {
        Access { servers: vec![Server { name: address.into(), address: address.into() }], ..self.clone() }
    }

    /// For those who mind their connections themselves: `connect` or `connect_lazy` it. It gives up on an
    /// address that says nothing after two seconds, and on a server that falls silent amid a call after ten.
    pub fn endpoint(&self, server: &Server) -> Result<Endpoint, Error> {
        let failed = |source| Error::Server { server: server.address.clone(), source };
        let host = server.address.rsplit_once(':').map_or(server.address.as_str(), |(host, _)| host);
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&self.ca))
            .domain_name(host.trim_matches(['[', ']']))
            .timeout(CONNECT_MAX);
        let tls = match &self.identity {
            Some(own) => tls.identity(tonic::transport::Identity::from_pem(&own.certificate, &own.key)),
            None => tls,
        };
        let endpoint = Endpoint::from_shared(format!("https://{}", server.address)).map_err(failed)?;
        let endpoint = endpoint.connect_timeout(CONNECT_MAX);
        let endpoint = endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE);
        endpoint.tls_config(tls).map_err(failed)
    }
}

pub(crate) fn document(text: &str) -> Result<Value, Error> {
    serde_saphyr::from_str(text).map_err(|error| Error::Kubeconfig(error.to_string()))
}

/// One context of a kubeconfig, with the sections that it names.
pub(crate) struct Context<'a> {
    config: &'a Value,
    entry: &'a Value,
    server: Server,
    pub(crate) cluster: &'a Value,
    pub(crate) user: &'a Value,
}

impl<'a> Context<'a> {
    pub(crate) fn of(config: &'a Value, name: Option<&str>) -> Result<Context<'a>, Error> {
        let entry = named(config, "contexts", name.or(config["current-context"].as_str()).unwrap_or(""))?;
        let cluster = named(config, "clusters", entry["context"]["cluster"].as_str().unwrap_or(""))?;
        let user = &named(config, "users", entry["context"]["user"].as_str().unwrap_or(""))?["user"];
        if let Some(field) = ["as", "as-uid", "as-groups", "as-user-extra"].iter().find(|field| !user[field].is_null())
        {
            return Err(Error::Kubeconfig(format!("impersonation is not supported; remove {field:?} from the user")));
        }
        Ok(Context { config, entry, server: server(cluster), cluster: &cluster["cluster"], user })
    }

    pub(crate) fn identity(&self, folder: &Path) -> Result<Identity, Error> {
        let certificate = pem(self.user, "client-certificate", folder)?;
        Ok(Identity { certificate, key: pem(self.user, "client-key", folder)? })
    }

    pub(crate) fn access_without_credentials(&self) -> Access {
        let all = self.config["clusters"].as_array().into_iter().flatten().map(server);
        let others =
            all.filter(|other| other.address != self.server.address && !is_another_s(self.config, other, self.entry));
        Access {
            ca: String::new(),
            identity: None,
            servers: std::iter::once(self.server.clone()).chain(others).collect(),
            namespace: said(&self.entry["context"], "namespace").map(Into::into),
        }
    }
}

/// Whether the file's contexts name this server, and none with the user of the current one: it is of another cluster, such as
/// one restored from a backup, which has the same authority.
fn is_another_s(config: &Value, server: &Server, current: &Value) -> bool {
    let contexts = config["contexts"].as_array().into_iter().flatten().map(|context| &context["context"]);
    let mut of_it = contexts.filter(|context| context["cluster"] == server.name.as_str()).peekable();
    of_it.peek().is_some() && of_it.all(|context| context["user"] != current["context"]["user"])
}

fn server(cluster: &Value) -> Server {
    let address = cluster["cluster"]["server"].as_str().unwrap_or("");
    Server {
        name: cluster["name"].as_str().unwrap_or("").into(),
        address: address.trim_start_matches("https://").trim_end_matches('/').into(),
    }
}

fn named<'a>(config: &'a Value, list: &str, name: &str) -> Result<&'a Value, Error> {
    let found = config[list].as_array().into_iter().flatten().find(|entry| entry["name"] == name);
    found.ok_or_else(|| Error::Kubeconfig(format!("{name:?} not found in {list}")))
}

/// A field's text. An empty one says nothing, as with kubectl.
pub(crate) fn said<'a>(of: &'a Value, field: &str) -> Option<&'a str> {
    of[field].as_str().filter(|text| !text.is_empty())
}

/// What stands in the field's `-data`, or else in the file that the field names.
pub(crate) fn pem(of: &Value, field: &str, folder: &Path) -> Result<String, Error> {
    let data = format!("{field}-data");
    match (said(of, &data), said(of, field)) {
        (Some(text), _) => {
            let bytes = STANDARD.decode(text).ok();
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).filter(|text| !text.is_empty());
            text.ok_or_else(|| Error::Kubeconfig(format!("{data} is not base64-encoded PEM")))
        }
        (None, Some(file)) => {
            let path = folder.join(file);
            let named = || format!("{} (referenced by {field})", path.display());
            let text = std::fs::read_to_string(&path).map_err(|source| Error::Read { path: named(), source })?;
            if !text.contains("-----BEGIN ") {
                return Err(Error::Kubeconfig(format!("{} contains no PEM data", named())));
            }
            Ok(text)
        }
        (None, None) => Err(Error::Kubeconfig(format!("neither {data} nor {field} is set"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "
current-context: second
clusters:
- {name: first, cluster: {server: 'https://10.0.0.1:6443', certificate-authority-data: Q0E=}}
- {name: second, cluster: {server: 'https://[fd00::9]:6443/', certificate-authority-data: Q0E=}}
- {name: same, cluster: {server: 'https://[fd00::9]:6443', certificate-authority-data: Q0E=}}
contexts:
- {name: second, context: {cluster: second, user: me}}
users:
- {name: me, user: {client-certificate-data: Q0VSVA==, client-key-data: S0VZ}}
";

    #[test]
    fn the_current_server_comes_first() {
        let access = Access::parse(TEXT).unwrap();
        let servers: Vec<(&str, &str)> =
            access.servers.iter().map(|server| (server.name.as_str(), server.address.as_str())).collect();
        assert_eq!(servers, [("second", "[fd00::9]:6443"), ("first", "10.0.0.1:6443")]);
        let own = access.identity.clone().unwrap();
        assert_eq!((access.ca.as_str(), own.certificate.as_str(), own.key.as_str()), ("CA", "CERT", "KEY"));
        assert_eq!(access.clone().only("first").unwrap().servers[0].address, "10.0.0.1:6443");
        assert!(access.only("third").is_none());
    }

    #[test]
    fn a_cluster_with_another_user_is_another() {
        let of = |user: &str| {
            let context = format!("contexts:\n- {{name: first, context: {{cluster: first, user: {user}}}}}");
            Access::parse(&TEXT.replace("contexts:", &context)).unwrap().servers.len()
        };
        assert_eq!((of("me"), of("other")), (2, 1));
    }

    #[test]
    fn the_context_may_name_a_namespace() {
        let namespace = |context: &str| Access::parse(&TEXT.replace("user: me}", context)).unwrap().namespace;
        assert_eq!(namespace("user: me}"), None);
        assert_eq!(namespace("user: me, namespace: ''}"), None);
        assert_eq!(namespace("user: me, namespace: shop}").as_deref(), Some("shop"));
    }

    fn told(read: Result<Access, Error>) -> String {
        read.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn credentials_may_lie_in_files_beside_it() {
        let folder = std::env::temp_dir().join(format!("balsa-kubeconfig-{}", std::process::id()));
        std::fs::create_dir_all(folder.join("pki")).unwrap();
        for (file, text) in [("ca", "-----BEGIN CA"), ("crt", "-----BEGIN CERT"), ("key", "-----BEGIN KEY")] {
            std::fs::write(folder.join("pki").join(file), text).unwrap();
        }
        std::fs::write(folder.join("pki/empty"), "").unwrap();
        let read = |key: &str| {
            let text = TEXT
                .replace("certificate-authority-data: Q0E=", "certificate-authority: pki/ca")
                .replace("client-certificate-data: Q0VSVA==", "client-certificate: pki/crt")
                .replace("client-key-data: S0VZ", key);
            std::fs::write(folder.join("kubeconfig"), text).unwrap();
            Access::read(&folder.join("kubeconfig"))
        };
        let key = |said: &str| read(said).unwrap().identity.unwrap().key;
        assert_eq!(key("client-key: pki/key"), "-----BEGIN KEY");
        assert_eq!(key(&format!("client-key: '{}'", folder.join("pki/key").display())), "-----BEGIN KEY");
        assert_eq!(key("client-key: pki/key, client-key-data: S0VZ"), "KEY", "-data wins");
        let access = read("client-key: pki/key").unwrap();
        assert_eq!((access.ca.as_str(), access.servers.len()), ("-----BEGIN CA", 2));
        assert_eq!(access.identity.unwrap().certificate, "-----BEGIN CERT");
        let file = |name: &str| folder.join(name).display().to_string();
        let why = format!("cannot read {} (referenced by client-key)", file("pki/none"));
        assert_eq!(told(read("client-key: pki/none")), why);
        let why = format!("invalid kubeconfig: {} (referenced by client-key) contains no PEM data", file("pki/empty"));
        assert_eq!(told(read("client-key: pki/empty")), why);
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn what_is_missing_is_named() {
        let told = |text: &str| told(Access::parse(text));
        assert_eq!(told("{}"), "invalid kubeconfig: \"\" not found in contexts");
        let without = |field: &str| TEXT.replace(field, "other");
        assert!(told(&without("client-key-data")).contains("neither client-key-data nor client-key is set"));
        assert!(told(&TEXT.replace("S0VZ", "'%'")).contains("client-key-data is not base64-encoded PEM"));
        assert!(told(&without("name: me")).contains("not found in users"));
        assert!(told("[").contains("invalid kubeconfig"));
    }
}
