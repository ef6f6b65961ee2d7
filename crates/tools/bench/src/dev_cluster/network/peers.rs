//! nginx and HAProxy as peers of the ingress proxy. All run on worker-1, use all cores, keep backend connections open,
//! add the same headers and serve the same certificate.

use super::{Lab, Running};
use anyhow::Result;

const TEMP_PATHS: [&str; 5] = ["client_body", "proxy", "fastcgi", "scgi", "uwsgi"];
pub(super) const HOST: &str = "bench.example";

/// A proxy's name, and its ports without and with TLS.
pub(super) type Proxy = (&'static str, [u16; 2]);

pub(super) const NGINX: Proxy = ("nginx", [8081, 8444]);
pub(super) const HAPROXY: Proxy = ("HAProxy", [8082, 8445]);

/// A configuration with `http` as its HTTP block, and its files in `directory`.
pub(super) fn nginx_conf(directory: &str, processes: &str, http: &str) -> String {
    let temporary = TEMP_PATHS.map(|name| format!("{name}_temp_path {directory}/{name};")).concat();
    format!(
        "daemon off; pid {directory}/nginx.pid; error_log stderr; worker_processes {processes}; \
         events {{ worker_connections 4096; }} http {{ access_log off; keepalive_requests 100000000; {temporary} {http} }}"
    )
}

/// Each forwarding header, with its value in nginx and in HAProxy.
const HEADERS: [(&str, &str, &str); 5] = [
    ("X-Forwarded-For", "$remote_addr", "%[src]"),
    ("X-Real-IP", "$remote_addr", "%[src]"),
    ("X-Forwarded-Proto", "$scheme", "%[ssl_fc,iif(https,http)]"),
    ("X-Forwarded-Port", "$server_port", "%[dst_port]"),
    ("X-Forwarded-Host", "$http_host", "%[req.hdr(host)]"),
];

fn nginx(lab: &Lab, backend: &str, pem: &str) -> Result<Running> {
    let headers = HEADERS.map(|(name, value, _)| format!("proxy_set_header {name} {value};")).concat();
    let [plain, tls] = NGINX.1;
    let http = format!(
        "upstream pods {{ server {backend}; keepalive 256; keepalive_requests 100000000; }} \
         server {{ listen {plain} reuseport; listen {tls} ssl http2 reuseport; server_name {HOST}; \
         ssl_protocols TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem}; location / {{ proxy_pass http://pods; \
         proxy_http_version 1.1; proxy_set_header Connection \"\"; proxy_set_header Host $http_host; {headers} }} }}"
    );
    std::fs::create_dir_all(lab.file("nginx"))?;
    std::fs::write(lab.file("nginx.conf"), nginx_conf(&lab.file("nginx").to_string_lossy(), "auto", &http))?;
    let mut nginx = lab.inside("worker-1", "/usr/sbin/nginx");
    Running::start(nginx.args(["-e", "stderr", "-c"]).arg(lab.file("nginx.conf")), &lab.file("nginx.log"))
}

fn haproxy(lab: &Lab, backend: &str, pem: &str) -> Result<Running> {
    let headers = HEADERS.map(|(name, _, value)| format!("  http-request set-header {name} {value}\n")).concat();
    let [plain, tls] = HAPROXY.1;
    let conf = format!(
        "global\n  maxconn 4096\n\
         defaults\n  mode http\n  timeout connect 2s\n  timeout client 30s\n  timeout server 30s\n  http-reuse always\n\
         frontend edge\n  bind :{plain}\n  bind :{tls} ssl crt {pem} alpn h2,http/1.1\n{headers}  \
         use_backend pods if {{ req.hdr(host),host_only {HOST} }}\n\
         backend pods\n  server pod {backend}\n"
    );
    std::fs::write(lab.file("haproxy.cfg"), conf)?;
    let mut haproxy = lab.inside("worker-1", "/usr/sbin/haproxy");
    Running::start(haproxy.args(["-db", "-f"]).arg(lab.file("haproxy.cfg")), &lab.file("haproxy.log"))
}

/// `pem` is a certificate and its key.
pub(super) fn start(lab: &Lab, backend: &str, pem: &str) -> Result<[Running; 2]> {
    let path = lab.file("bench.pem").to_string_lossy().into_owned();
    std::fs::write(&path, pem)?;
    Ok([nginx(lab, backend, &path)?, haproxy(lab, backend, &path)?])
}
