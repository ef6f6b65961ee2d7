//! Bearer tokens of a kubeconfig's user: a fixed token, a file, or the output of a credential plugin.

use crate::plugin::Plugin;
use crate::{Error, Identity};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// A token file is read again after this time, as kubectl does.
const FILE_LIFETIME: Duration = Duration::from_secs(60);

pub(crate) enum Source {
    Token(String),
    File(PathBuf),
    Plugin(Plugin),
}

/// A credential, and the time at which it must be requested again.
#[derive(Clone, Default)]
pub(crate) struct Issued {
    pub(crate) token: Option<String>,
    pub(crate) identity: Option<Identity>,
    pub(crate) expires: Option<SystemTime>,
}

struct Shared {
    source: Source,
    cached: Mutex<Option<Issued>>,
}

/// The source of a user's bearer token. Clones share one cached token.
#[derive(Clone)]
pub struct Login(Arc<Shared>);

impl Login {
    /// A fixed bearer token.
    pub fn token(token: impl Into<String>) -> Login {
        Login::of(Source::Token(token.into()))
    }

    pub(crate) fn of(source: Source) -> Login {
        Login(Arc::new(Shared { source, cached: Mutex::new(None) }))
    }

    /// Blocks while a plugin runs. Concurrent callers wait for that run, so the user is prompted only once.
    pub(crate) fn issued(&self, now: SystemTime) -> Result<Issued, Error> {
        let mut cached = self.0.cached.lock();
        if let Some(issued) = cached.as_ref().filter(|issued| issued.expires.is_none_or(|at| now < at)) {
            return Ok(issued.clone());
        }
        let issued = match &self.0.source {
            Source::Token(token) => Issued { token: Some(token.clone()), ..Issued::default() },
            Source::File(path) => {
                let unreadable =
                    |source| Error::Read { path: format!("{} (referenced by tokenFile)", path.display()), source };
                let text = std::fs::read_to_string(path).map_err(unreadable)?;
                Issued { token: Some(text.trim().into()), identity: None, expires: Some(now + FILE_LIFETIME) }
            }
            Source::Plugin(plugin) => plugin.run()?,
        };
        Ok(cached.insert(issued).clone())
    }

    /// The value of the `Authorization` header.
    pub async fn authorization(&self) -> Result<http::HeaderValue, Error> {
        let login = self.clone();
        let issued = tokio::task::spawn_blocking(move || login.issued(SystemTime::now())).await;
        let issued = issued.map_err(|error| Error::Kubeconfig(format!("cannot get a token: {error}")))??;
        let token = issued.token.ok_or_else(|| Error::Kubeconfig("exec: the plugin returned no token".into()))?;
        let mut header = http::HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| Error::Kubeconfig("the token contains characters that are not allowed in a header".into()))?;
        header.set_sensitive(true);
        Ok(header)
    }

    /// Discards the cached token after a server has rejected it.
    pub fn forget(&self) {
        // If the lock is held, a new token is being requested already.
        if let Some(mut cached) = self.0.cached.try_lock() {
            *cached = None;
        }
    }
}
