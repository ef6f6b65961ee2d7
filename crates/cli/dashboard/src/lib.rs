//! `balsa ui`: serves the dashboard on loopback, and passes its API requests to a master with the user's credentials.
//!
//! Other local users and other web origins can reach the port too. So the API needs a token, which the page gets from
//! the fragment of its URL and sends in a header that no other origin may set.

mod mirror;
mod related;
mod rows;
mod shell;
mod summary;

use anyhow::{Context, Result};
use axum::body::Body;
use axum::extract::{FromRequest, Request, State, WebSocketUpgrade};
use axum::response::{IntoResponse, Response};
use cli_support::rest::{self, Rest};
use client::Access;
use http::{HeaderMap, Method, StatusCode, header};
use mirror::{Kind, Mirrors};
use objects::json;
use objects::views::{Event, Object};
use protos::cluster::StatusRequest;
use protos::cluster::cluster_client::ClusterClient;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// (path, content type, content).
const FILES: [(&str, &str, &str); 12] = [
    ("/", "text/html; charset=utf-8", include_str!("../page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("../page/style.css")),
    ("/main.js", SCRIPT, include_str!("../page/main.js")),
    ("/api.js", SCRIPT, include_str!("../page/api.js")),
    ("/view.js", SCRIPT, include_str!("../page/view.js")),
    ("/ansi.js", SCRIPT, include_str!("../page/ansi.js")),
    ("/details.js", SCRIPT, include_str!("../page/details.js")),
    ("/kinds.js", SCRIPT, include_str!("../page/kinds.js")),
    ("/listing.js", SCRIPT, include_str!("../page/listing.js")),
    ("/network.js", SCRIPT, include_str!("../page/network.js")),
    ("/shell.js", SCRIPT, include_str!("../page/shell.js")),
    ("/pages.js", SCRIPT, include_str!("../page/pages.js")),
];
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const PLAIN: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
const TOKEN_HEADER: &str = "x-balsa-token";
const TIMEOUT: Duration = Duration::from_secs(4);
const PATCH_BYTES_MAX: usize = 3 << 20;

struct Dashboard {
    access: Access,
    rest: Rest,
    mirrors: Mirrors,
    token: String,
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

    /// Every change that the page makes is an idempotent patch or a deletion by UID, so any request can be repeated
    /// on the next server.
    async fn forward(&self, request: Request<Body>, path: &str) -> Response {
        let (head, body) = request.into_parts();
        let Ok(body) = axum::body::to_bytes(body, PATCH_BYTES_MAX).await else {
            return failure(StatusCode::PAYLOAD_TOO_LARGE, "the patch is too large");
        };
        let content_type = head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        match self.rest.send(head.method.clone(), path, content_type.unwrap_or(rest::JSON), body).await {
            Ok(response) => (response.status(), PLAIN, response.into_body()).into_response(),
            Err(error) => failure(StatusCode::BAD_GATEWAY, &format!("{error:#}")),
        }
    }

    /// An object as JSON and as YAML, with a Secret's values hidden.
    async fn object(&self, path: &str) -> Response {
        let mut object = match self.rest.get(path).await {
            Ok(Some(object)) => object,
            Ok(None) => return failure(StatusCode::NOT_FOUND, "the object does not exist"),
            Err(error) => return failure(StatusCode::BAD_GATEWAY, &format!("{error:#}")),
        };
        let group = Object::of(&object).api_version().rsplit_once('/').map_or("", |(group, _)| group);
        let resource = path.rsplit('/').nth(1).unwrap_or("");
        let related = self.mirrors.related(group, resource, Object::of(&object).namespace()).await;
        let summary = match (related, rows::Row::of(group, resource, object.to_string().as_bytes())) {
            (Some(related), Ok(row)) => related.summary(resource, &row),
            _ => summary::of(group, resource, *Event::of(&object)),
        };
        Object::edit(&mut object).metadata().managed_fields().remove();
        if (Object::of(&object).api_version(), Object::of(&object).kind()) == ("v1", "Secret") {
            rows::hide_values(&mut object);
        }
        let yaml = serde_saphyr::to_string(&object).unwrap_or_else(|error| error.to_string());
        (PLAIN, json!({"object": object, "summary": summary, "yaml": yaml}).to_string()).into_response()
    }

    /// `kind` is `GROUP/VERSION/RESOURCE`.
    async fn rows(&self, kind: &str, query: &str) -> Response {
        let [group, version, resource] = segments(kind);
        match self
            .mirrors
            .page(Kind { group, version, resource, namespace: String::new() }, &rows::Query::parse(query))
            .await
        {
            Ok(page) => (PLAIN, page).into_response(),
            Err(why) if why.code == tonic::Code::PermissionDenied => failure(StatusCode::FORBIDDEN, &why.message),
            Err(why) => failure(StatusCode::BAD_GATEWAY, &why.message),
        }
    }

    /// `target` is `NAMESPACE/POD/CONTAINER`.
    async fn shell(&self, request: Request<Body>, target: &str) -> Response {
        let (access, target) = (self.access.clone(), segments(target));
        match WebSocketUpgrade::from_request(request, &()).await {
            Ok(upgrade) => {
                upgrade.protocols([self.token.clone()]).on_upgrade(|socket| shell::serve(access, target, socket))
            }
            Err(rejection) => rejection.into_response(),
        }
    }

    async fn respond(&self, request: Request<Body>) -> Response {
        if !is_local(request.headers()) {
            return failure(StatusCode::FORBIDDEN, "the dashboard is served only to its own page on 127.0.0.1");
        }
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str()).to_string();
        if let Some((_, content_type, content)) = FILES.iter().find(|(path, ..)| *path == request.uri().path()) {
            return ([(header::CONTENT_TYPE, *content_type)], *content).into_response();
        }
        // A WebSocket can have no other header of the page's choice.
        let token = request.headers().get(TOKEN_HEADER).or(request.headers().get(header::SEC_WEBSOCKET_PROTOCOL));
        // Digests are compared, so that the time taken reveals nothing of the token.
        if token.is_none_or(|token| Sha256::digest(token.as_bytes()) != Sha256::digest(&self.token)) {
            return failure(StatusCode::UNAUTHORIZED, "open the address that `balsa ui` printed");
        }
        let (route, path) = target.split_at(target.match_indices('/').nth(1).map_or(target.len(), |(at, _)| at));
        match (request.method(), route) {
            (&Method::GET, "/status") => self.status().await,
            (&Method::GET, "/defaults") => {
                (PLAIN, json!({"namespace": self.access.namespace}).to_string()).into_response()
            }
            (&Method::GET | &Method::PATCH, "/cluster") => self.forward(request, path).await,
            (&Method::DELETE, "/cluster") if is_pod(path) => self.forward(request, path).await,
            (&Method::GET, "/object") => self.object(path).await,
            (&Method::GET, "/rows") => {
                let (kind, query) = path.split_once('?').unwrap_or((path, ""));
                self.rows(kind, query).await
            }
            (&Method::GET, "/shell") => self.shell(request, path).await,
            _ => failure(StatusCode::NOT_FOUND, "not found"),
        }
    }
}

/// The page deletes only single pods.
fn is_pod(path: &str) -> bool {
    let segments = Vec::from_iter(path.split('/'));
    !path.contains('?') && matches!(segments[..], ["", "api", "v1", "namespaces", _, "pods", name] if !name.is_empty())
}

/// The first three segments of an absolute path.
fn segments(path: &str) -> [String; 3] {
    let mut segments = path.split('/').skip(1);
    [(); 3].map(|()| segments.next().unwrap_or("").into())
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
    let rest = Rest::of(&access, TIMEOUT)?;
    let token = format!("{:032x}", rand::random::<u128>());
    cli_support::multi_thread("ui", 2)?.block_on(async {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port))
            .await
            .with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
        let url = format!("http://{}/#token={token}", listener.local_addr()?);
        cli_support::output::bytes(format!("Dashboard: {url}\nPress Ctrl-C to stop.\n").as_bytes());
        let redirect = opens_browser.then(|| open_browser(&url).ok()).flatten();
        let router = axum::Router::new().fallback(handle).with_state(Arc::new(Dashboard {
            mirrors: Mirrors::new(access.clone()),
            access,
            rest,
            token,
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
