//! Autoscaling, metrics, logs, debugging and the dashboard, with real containers.

mod autoscaling;
pub(crate) mod browser;
pub(crate) mod dashboard;
mod firefox;
mod kubelet;
mod logs;
pub(crate) mod prometheus;

use crate::cluster::Cluster;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Child;
use std::time::Duration;

/// A process that is killed when the test ends, however it ends.
pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// The status and body of one HTTP/1.0 request. `head` is the request line and the headers.
pub(crate) fn http(to: SocketAddr, head: &str, body: &str) -> std::io::Result<(u16, String)> {
    let (mut stream, mut response) = (TcpStream::connect_timeout(&to, Duration::from_secs(5))?, String::new());
    stream.set_read_timeout(Some(Duration::from_secs(40)))?;
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    Ok((head[9..12].parse().unwrap(), body.into()))
}

impl Cluster {
    /// The host's address on the cluster's link, which all members can reach.
    pub(crate) fn host_ip(&self) -> std::net::Ipv4Addr {
        let [a, b, c, _] = self.node_ip("worker-1").octets();
        [a, b, c, 254].into()
    }

    pub(crate) fn node_ip(&self, node: &str) -> std::net::Ipv4Addr {
        self.object("node", node)["status"]["addresses"][0]["address"].as_str().unwrap().parse().unwrap()
    }
}

#[test]
fn applications_are_scaled_monitored_and_debugged() {
    let Some(cluster) = crate::workloads::cluster("applications_are_scaled_monitored_and_debugged", 3, 3) else {
        return;
    };
    let server = prometheus::Server::start(&cluster, cluster.host_ip());
    std::thread::scope(|scope| {
        scope.spawn(|| autoscaling::replicas_follow_cpu(&cluster));
        scope.spawn(|| autoscaling::replicas_follow_requests_from_zero(&cluster));
        scope.spawn(|| autoscaling::replicas_follow_a_query(&cluster, &server));
        scope.spawn(|| kubelet::pages_and_logs_are_where_a_kubelet_has_them(&cluster));
        scope.spawn(|| logs::containers_can_be_attached_and_debugged(&cluster));
        scope.spawn(|| logs::a_new_namespace_lacks_the_logs_of_its_predecessor(&cluster));
    });
    logs::a_search_returns_every_line_across_a_rotation(&cluster);
    dashboard::shows_and_changes_the_cluster(&cluster);
    server.has_valid_metrics_and_alerts_without_a_leader(&cluster);
}
