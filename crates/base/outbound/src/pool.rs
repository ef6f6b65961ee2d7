//! Keeps connections open between requests to the same server.

use crate::Call;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use std::collections::BTreeMap;
use std::io::Result;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

/// A connection is not reused after this, so that requests follow the endpoints of a Service.
const AGE_MAX: Duration = Duration::from_secs(10);
const IDLE_MAX: usize = 16;

pub(crate) struct Connection {
    pub(crate) sender: SendRequest<Full<Bytes>>,
    /// Dropping the set closes the connection.
    pub(crate) _driver: JoinSet<hyper::Result<()>>,
    pub(crate) opened: Instant,
}

type Idle = BTreeMap<String, Vec<Connection>>;

/// Idle connections, by a key that stands for the server and for how it was verified.
#[derive(Clone, Default)]
pub struct Pool(Arc<Mutex<Idle>>);

impl Pool {
    /// Closes the connections that are too old.
    fn current(&self) -> MutexGuard<'_, Idle> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|_, connections| {
            connections.retain(|connection| connection.opened.elapsed() < AGE_MAX && !connection.sender.is_closed());
            !connections.is_empty()
        });
        idle
    }

    fn put(&self, key: &str, connection: Connection) {
        let mut idle = self.current();
        let connections = idle.entry(key.into()).or_default();
        if connections.len() < IDLE_MAX {
            connections.push(connection);
        }
    }

    /// Sends a request that can be repeated. If an idle connection fails, it is sent again on a new one.
    pub async fn send<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        call: &Call,
        key: &str,
        connect: impl Future<Output = Result<S>>,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        let sent = async {
            let idle = self.current().get_mut(key).and_then(Vec::pop);
            if let Some(mut connection) = idle
                && let Ok(response) = connection.exchange(request.clone(), call.response_bytes_max).await
            {
                self.put(key, connection);
                return Ok(response);
            }
            let mut connection = call.open(connect.await?, request.uri()).await?;
            let response = connection.exchange(request, call.response_bytes_max).await?;
            self.put(key, connection);
            let pool = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(AGE_MAX).await;
                drop(pool.current());
            });
            Ok(response)
        };
        call.in_time(sent).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_connection_is_reused_until_the_server_closes_it() {
        let (pool, n_opened) = (Pool::default(), AtomicUsize::new(0));
        for _ in 0..4 {
            let connect = async {
                n_opened.fetch_add(1, Ordering::Relaxed);
                let (client, mut server) = tokio::io::duplex(4096);
                tokio::spawn(async move {
                    for _ in 0..3 {
                        if server.read(&mut [0; 4096]).await.unwrap() > 0 {
                            server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.unwrap();
                        }
                    }
                });
                Ok(client)
            };
            let request = Request::get("http://server/").body(Bytes::new()).unwrap();
            let response = pool.send(&Call::within(Duration::from_secs(30)), "server", connect, request).await;
            assert_eq!(response.unwrap().body(), "ok");
        }
        assert_eq!(n_opened.into_inner(), 2);
    }
}
