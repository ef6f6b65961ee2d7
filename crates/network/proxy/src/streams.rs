//! Relays connections that the proxy does not read as HTTP: TCPRoutes, TLSRoutes and `ssl-passthrough`.

use super::connection::Client;
use super::send::{self, Preference};
use super::{access, filters, pool, resolve};
use netplan::entry::{Entry, Filter};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// `start` has already been read from the client. Without a usable route, the connection is closed.
pub(super) async fn relay(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    start: &[u8],
    entry: Option<Arc<Entry>>,
    client: &Client,
) -> io::Result<()> {
    let Some(entry) = entry else { return Ok(()) };
    if !client.count_for(&entry.route.1.0) {
        return Ok(());
    }
    let mut _permit = None;
    for filter in &entry.filters {
        let is_allowed = match &**filter {
            Filter::Closed => false,
            Filter::Access(rules, _) => access::allows_address(rules, client.address),
            Filter::ClientCertificate(auth) => client.client_auth.as_ref() == Some(auth),
            Filter::Limit(limits) => {
                _permit = client.shared.limiter.admit(limits, &entry.route.1, client.address);
                _permit.is_some()
            }
            _ => true,
        };
        if !is_allowed {
            return Ok(());
        }
    }
    let Some(upstream) = entry.backend(filters::draw()) else { return Ok(()) };
    let Ok(targets) = resolve::targets(upstream, &client.shared).await else { return Ok(()) };
    let Some((mut target, _load)) = send::first(&targets, Preference::LeastLoad, &client.shared) else { return Ok(()) };
    let steering = &client.shared.steering;
    for _ in 0..send::ATTEMPTS_MAX {
        let connecting = tokio::time::timeout(pool::connect_timeout(upstream), crate::dial::connect(target));
        let Some(Ok(Ok(mut backend))) = steering.unless_suspected(target, &targets, connecting).await else {
            target = steering.after(target, &targets);
            continue;
        };
        backend.set_nodelay(true)?;
        if upstream.tls.roots != edge_config::options::Roots::Unverified && !entry.is_passthrough {
            let name =
                rustls_pki_types::ServerName::try_from(upstream.tls.server_name.clone()).map_err(io::Error::other)?;
            let connector = tokio_rustls::TlsConnector::from(client.shared.backend_tls.get(upstream, false)?);
            let mut backend =
                tokio::time::timeout(pool::connect_timeout(upstream), connector.connect(name, backend)).await??;
            return tokio::io::copy_bidirectional(&mut stream, &mut backend).await.map(drop);
        }
        backend.write_all(start).await?;
        return tokio::io::copy_bidirectional(&mut stream, &mut backend).await.map(drop);
    }
    Ok(())
}
