//! `balsa ui`: serves the dashboard on loopback, and passes its API requests to a master with the user's credentials.
//!
//! Other local users and other web origins can reach the port too. So the API needs a token, which the page gets from
//! the fragment of its URL and sends in a header that no other origin may set.

use anyhow::{Context, Result};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use client::Access;
use http::{HeaderMap, Method, StatusCode, header};
use objects::json;
use protos::cluster::StatusRequest;
use protos::cluster::cluster_client::ClusterClient;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// (path, content type, content).
const FILES: [(&str, &str, &str); 6] = [
    ("/", "text/html; charset=utf-8", include_str!("../page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("../page/style.css")),
    ("/main.js", SCRIPT, include_str!("../page/main.js")),
    ("/api.js", SCRIPT, include_str!("../page/api.js")),
    ("/view.js", SCRIPT, include_str!("../page/view.js")),
    ("/pages.js", SCRIPT, include_str!("../page/pages.js")),
];
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const TOKEN_HEADER: &str = "x-balsa-token";
const TIMEOUT: Duration = Duration::from_secs(4);
const PATCH_BYTES_MAX: usize = 3 << 20;

struct Dashboard {
    access: Access,
    call: outbound::Call,
    token: String,
    /// The server that responded last.
    preferred: AtomicUsize,
}

fn failure(code: StatusCode, message: &str) -> Response {
    (code, [(header::CONTENT_TYPE, "application/json")], json!({"message": message}).to_string()).into_response()
}

/// Any other name means that a foreign domain was made to resolve to this host.
fn is_local(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("");
    let is_own = |origin: &http::HeaderValue| origin.as_bytes().strip_prefix(b"http://") == Some(host.as_bytes());
    ["127.0.0.1", "localhost"].contains(&host.split(':').next().unwrap_or(""))
        && headers.get(header::ORIGIN).is_none_or(is_own)
}

impl Dashboard {
    /// Asks every server, and prefers the leader's own view, which has the lag of each member.
    async fn status(&self) -> Response {
        let ask = |server: &client::Server| {
            let client = cli_support::connection::cluster(&self.access.at(&server.address));
            tokio::time::timeout(TIMEOUT / 4, async move {
                ClusterClient::new(client.connect().await.ok()?).status(StatusRequest {}).await.ok()
            })
        };
        let responses = futures::future::join_all(self.access.servers.iter().map(ask)).await;
        let statuses: Vec<_> =
            responses.into_iter().flatten().flatten().map(|response| response.into_inner()).collect();
        let Some(best) =
            statuses.iter().max_by_key(|status| (status.epoch, status.term, status.leader == status.answered_by))
        else {
            return failure(
                StatusCode::BAD_GATEWAY,
                "no master returned its status; this needs the certificate role admin or reader",
            );
        };
        let mut document = cli_support::connection::status_json(best);
        document["responding"] = statuses.iter().map(|status| status.answered_by.as_str()).collect();
        document["asked"] = self.access.servers.iter().map(|server| server.address.as_str()).collect();
        ([(header::CONTENT_TYPE, "application/json")], document.to_string()).into_response()
    }

    /// Every change that the page makes is an idempotent patch, so any request can be repeated on the next server.
    async fn forward(&self, request: Request<Body>, path: &str) -> Response {
        let (head, body) = request.into_parts();
        let Ok(body) = axum::body::to_bytes(body, PATCH_BYTES_MAX).await else {
            return failure(StatusCode::PAYLOAD_TOO_LARGE, "the patch is too large");
        };
        let (first, n_servers, mut why) =
            (self.preferred.load(Ordering::Relaxed), self.access.servers.len(), String::new());
        for at in (first..first + n_servers).map(|at| at % n_servers) {
            let builder = http::Request::builder()
                .method(&head.method)
                .uri(format!("https://{}{path}", self.access.servers[at].address));
            let content_type = head
                .headers
                .get(header::CONTENT_TYPE)
                .cloned()
                .unwrap_or(header::HeaderValue::from_static("application/json"));
            let Ok(request) = builder.header(header::CONTENT_TYPE, content_type).body(body.clone()) else { break };
            match self.call.send(request).await {
                Ok(response) if ![503, 504].contains(&response.status().as_u16()) => {
                    self.preferred.store(at, Ordering::Relaxed);
                    return (
                        response.status(),
                        [(header::CONTENT_TYPE, "text/plain; charset=utf-8")],
                        response.into_body(),
                    )
                        .into_response();
                }
                Ok(response) => {
                    why = objects::ValueExt::text(
                        &String::from_utf8_lossy(response.body()).parse::<objects::Value>().unwrap_or_default(),
                        "message",
                    )
                    .into()
                }
                Err(error) if why.is_empty() => why = format!("no master can be reached: {error}"),
                Err(_) => {}
            }
        }
        failure(StatusCode::BAD_GATEWAY, &why)
    }

    async fn respond(&self, request: Request<Body>) -> Response {
        if !is_local(request.headers()) {
            return failure(StatusCode::FORBIDDEN, "the dashboard is served only to its own page on 127.0.0.1");
        }
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str()).to_string();
        if let Some((_, content_type, content)) = FILES.iter().find(|(path, ..)| *path == request.uri().path()) {
            return ([(header::CONTENT_TYPE, *content_type)], *content).into_response();
        }
        // Digests are compared, so that the time taken reveals nothing of the token.
        if request
            .headers()
            .get(TOKEN_HEADER)
            .is_none_or(|token| Sha256::digest(token.as_bytes()) != Sha256::digest(&self.token))
        {
            return failure(StatusCode::UNAUTHORIZED, "open the address that `balsa ui` printed");
        }
        match (request.method(), target.strip_prefix("/cluster").filter(|path| path.starts_with('/'))) {
            (&Method::GET, None) if target == "/status" => self.status().await,
            (&Method::GET | &Method::PATCH, Some(path)) => self.forward(request, path).await,
            _ => failure(StatusCode::NOT_FOUND, "not found"),
        }
    }
}

async fn handle(State(dashboard): State<Arc<Dashboard>>, request: Request<Body>) -> Response {
    let headers = [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
        ("cross-origin-resource-policy", "same-origin"),
    ];
    (headers, dashboard.respond(request).await).into_response()
}

/// Opens a private file that redirects to the dashboard. On a command line, other users could read the token.
fn open_browser(url: &str) -> std::io::Result<std::path::PathBuf> {
    let path = std::env::temp_dir().join(format!("balsa-ui-{:016x}.html", rand::random::<u64>()));
    let mut file =
        std::os::unix::fs::OpenOptionsExt::mode(std::fs::File::options().write(true).create_new(true), 0o600)
            .open(&path)?;
    write!(file, "<!doctype html><meta http-equiv=refresh content=\"0;url={url}\">")?;
    drop(
        std::process::Command::new("xdg-open")
            .arg(&path)
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn(),
    );
    Ok(path)
}

pub fn run(access: Access, port: u16, opens_browser: bool) -> Result<()> {
    let identity = access
        .identity
        .clone()
        .context("the kubeconfig has no client certificate; create one with `balsa kubeconfig`")?;
    let tls = pki::tls::client(
        &pki::Credential { certificate: identity.certificate, key: identity.key },
        &access.ca,
        "http/1.1",
    )?;
    let call =
        outbound::Call { trust: Some(outbound::Trust(Arc::new(tls))), timeout: TIMEOUT, response_bytes_max: 256 << 20 };
    let token = format!("{:032x}", rand::random::<u128>());
    cli_support::multi_thread("ui", 2)?.block_on(async {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port))
            .await
            .with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
        let url = format!("http://{}/#token={token}", listener.local_addr()?);
        cli_support::output::bytes(format!("Dashboard: {url}\nPress Ctrl-C to stop.\n").as_bytes());
        let redirect = opens_browser.then(|| open_browser(&url).ok()).flatten();
        let router = axum::Router::new().fallback(handle).with_state(Arc::new(Dashboard {
            access,
            call,
            token,
            preferred: AtomicUsize::new(0),
        }));
        let ended = tokio::select! {
            served = axum::serve(listener, router) => served.map_err(Into::into),
            signal = cli_support::stop_signal() => signal,
        };
        redirect.into_iter().for_each(|path| drop(std::fs::remove_file(path)));
        ended
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_host_and_origin_are_served() {
        let accepts = |host: &str, origin: Option<&str>| {
            is_local(
                &[(header::HOST, Some(host)), (header::ORIGIN, origin)]
                    .into_iter()
                    .filter_map(|(name, value)| Some((name, value?.parse().unwrap())))
                    .collect(),
            )
        };
        assert!(accepts("127.0.0.1:81", None) && accepts("localhost:81", Some("http://localhost:81")));
        assert!(
            !accepts("localhost.example:81", None)
                && !accepts("127.0.0.1:81", Some("http://127.0.0.1:82"))
                && !accepts("127.0.0.1:81", Some("null"))
        );
    }
}
