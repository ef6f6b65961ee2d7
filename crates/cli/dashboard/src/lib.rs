//! `balsa ui`: serves the dashboard on loopback, and passes its API requests to a master with the user's credentials.
//!
//! Other local users and other web origins can reach the port too. So the API needs a token, which the page gets from
//! the fragment of its URL and sends in a header that no other origin may set.

mod mirror;
mod projects;
mod reports;
mod rows;
mod shell;
mod summary;

use anyhow::{Context, Result};
use axum::body::Body;
use axum::extract::{FromRequest, Request, State, WebSocketUpgrade};
use axum::response::{IntoResponse, Response};
use cli_support::connection::Where;
use cli_support::rest::{self, Rest};
use http::{HeaderMap, Method, StatusCode, header};
use mirror::{Kind, Mirrors};
use objects::json;
use objects::views::{Event, Object};
use reports::Scope;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// (path, content type, content).
const FILES: [(&str, &str, &str); 16] = [
    ("/", "text/html; charset=utf-8", include_str!("../page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("../page/style.css")),
    ("/main.js", SCRIPT, include_str!("../page/main.js")),
    ("/api.js", SCRIPT, include_str!("../page/api.js")),
    ("/view.js", SCRIPT, include_str!("../page/view.js")),
    ("/ansi.js", SCRIPT, include_str!("../page/ansi.js")),
    ("/details.js", SCRIPT, include_str!("../page/details.js")),
    ("/kinds.js", SCRIPT, include_str!("../page/kinds.js")),
    ("/listing.js", SCRIPT, include_str!("../page/listing.js")),
    ("/history.js", SCRIPT, include_str!("../page/history.js")),
    ("/log.js", SCRIPT, include_str!("../page/log.js")),
    ("/problems.js", SCRIPT, include_str!("../page/problems.js")),
    ("/projects.js", SCRIPT, include_str!("../page/projects.js")),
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
    kubeconfig: PathBuf,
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

fn document(result: Result<impl IntoResponse>) -> Response {
    match result {
        Ok(body) => (PLAIN, body).into_response(),
        Err(error) => {
            let status = error.downcast_ref().and_then(client::Error::status);
            let is_forbidden = status.is_some_and(|status| status.code() == tonic::Code::PermissionDenied);
            failure(if is_forbidden { StatusCode::FORBIDDEN } else { StatusCode::BAD_GATEWAY }, &format!("{error:#}"))
        }
    }
}

async fn blocking<T: IntoResponse + Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Response {
    document(tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into())))
}

impl Dashboard {
    async fn app(&self, request: Request<Body>) -> Response {
        let body = axum::body::to_bytes(request.into_body(), PATCH_BYTES_MAX).await.unwrap_or_default();
        let kubeconfig = self.kubeconfig.clone();
        blocking(move || serde_json::from_slice::<projects::Request>(&body)?.run(&kubeconfig)).await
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
        let summary = summary::of(group, resource, *Event::of(&object));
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
        let access = self.rest.access();
        let target = segments(target);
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
        let access = self.rest.access();
        let scope = Scope::parse(request.uri().query().unwrap_or_default());
        match (request.method(), route) {
            (&Method::GET, "/status") => document(reports::status(&access).await.map(|status| status.to_string())),
            (&Method::GET, "/problems") => blocking(move || Ok(scope.problems(&access)?.to_string())).await,
            (&Method::GET, "/history") => blocking(move || Ok(scope.history(&access)?.to_string())).await,
            (&Method::POST, "/app") => self.app(request).await,
            (&Method::GET, "/defaults") => (PLAIN, json!({"namespace": access.namespace}).to_string()).into_response(),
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

/// The page of a link, as a parameter. The link's port and token are those of another process.
fn page_of(link: &str) -> String {
    let page = link.split_once("#/").map_or("", |(_, page)| page);
    format!("&{}", form_urlencoded::Serializer::new(String::new()).append_pair("page", page).finish())
}

pub fn run(at: &Where, port: u16, opens_browser: bool, link: Option<&str>) -> Result<()> {
    let access = at.access()?;
    let kubeconfig = std::path::absolute(at.path()?)?;
    let rest = Rest::of(&access, TIMEOUT)?;
    let token = format!("{:032x}", rand::random::<u128>());
    cli_support::multi_thread("ui", 2)?.block_on(async {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port))
            .await
            .with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
        let url = format!("http://{}/#token={token}{}", listener.local_addr()?, link.map(page_of).unwrap_or_default());
        cli_support::output::bytes(format!("Dashboard: {url}\nPress Ctrl-C to stop.\n").as_bytes());
        let redirect = opens_browser.then(|| open_browser(&url).ok()).flatten();
        let router = axum::Router::new().fallback(handle).with_state(Arc::new(Dashboard {
            mirrors: Mirrors::new(access),
            kubeconfig,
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
