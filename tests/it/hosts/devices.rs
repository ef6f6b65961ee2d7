//! A small device plugin, whose two devices are both /dev/null under another name.

use super::{condition, pod};
use crate::cluster::Cluster;
use plugins::api::devices::device_plugin_server::{DevicePlugin, DevicePluginServer};
use plugins::api::devices::registration_client::RegistrationClient;
use plugins::api::devices::{self as pb, Empty};
use plugins::api::registration::{self as registry, registration_server};
use serde_json::{Value, json};
use std::path::Path;
use testkit::eventually;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tonic::{Request, Response, Status};

const RESOURCE: &str = "example.com/widget";

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct Plugin(watch::Receiver<Result<pb::DeviceList, Status>>);

fn list(health_of_b: &str) -> Result<pb::DeviceList, Status> {
    let device = |(id, health): (&str, &str)| pb::Device { id: id.into(), health: health.into() };
    Ok(pb::DeviceList { devices: [("a", "Healthy"), ("b", health_of_b)].map(device).into() })
}

#[tonic::async_trait]
impl DevicePlugin for Plugin {
    type ListAndWatchStream = WatchStream<Result<pb::DeviceList, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Reply<pb::Options> {
        Ok(Response::new(pb::Options { pre_start_required: false, get_preferred_allocation_available: true }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Reply<Self::ListAndWatchStream> {
        Ok(Response::new(WatchStream::new(self.0.clone())))
    }

    async fn get_preferred_allocation(&self, _: Request<pb::PreferenceRequest>) -> Reply<pb::PreferenceResponse> {
        Ok(Response::new(pb::PreferenceResponse { containers: vec![pb::DeviceIds { ids: vec!["b".into()] }] }))
    }

    async fn allocate(&self, request: Request<pb::AllocateRequest>) -> Reply<pb::AllocateResponse> {
        let node = pb::DeviceNode {
            container_path: "/dev/widget".into(),
            host_path: "/dev/null".into(),
            permissions: "rw".into(),
        };
        let envs = [("WIDGETS".into(), request.into_inner().containers[0].ids.join(","))].into();
        Ok(Response::new(pb::AllocateResponse {
            containers: vec![pb::ContainerEdits { envs, devices: vec![node], ..Default::default() }],
        }))
    }

    async fn pre_start_container(&self, _: Request<pb::DeviceIds>) -> Reply<Empty> {
        Err(Status::unimplemented("the options do not ask for this call"))
    }
}

#[tonic::async_trait]
impl registration_server::Registration for Plugin {
    async fn get_info(&self, _: Request<registry::Empty>) -> Reply<registry::PluginInfo> {
        let (r#type, supported_versions) = ("DevicePlugin".into(), vec!["v1beta1".into()]);
        Ok(Response::new(registry::PluginInfo {
            r#type,
            name: RESOURCE.into(),
            endpoint: String::new(),
            supported_versions,
        }))
    }

    async fn notify_registration_status(&self, _: Request<registry::RegistrationStatus>) -> Reply<registry::Empty> {
        Ok(Response::new(registry::Empty {}))
    }
}

/// The plugin runs until the result is dropped.
fn serve(plugin: &Plugin, socket: &Path) -> Runtime {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let listener = runtime.block_on(async { tokio::net::UnixListener::bind(socket).unwrap() });
    let server = tonic::transport::Server::builder()
        .add_service(DevicePluginServer::new(plugin.clone()))
        .add_service(registration_server::RegistrationServer::new(plugin.clone()));
    runtime.spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
    runtime
}

pub(super) fn devices_stay_allocated_across_restarts(cluster: &Cluster) {
    let config = cluster.worker_config();
    let kubelet_dir = Path::new(config["kubeletDir"].as_str().unwrap());
    let wait_for_healthy = |n: &str| {
        let node = eventually("the healthy devices", || {
            cluster.object_if("node", "worker-1", |node| node["status"]["allocatable"][RESOURCE] == n)
        });
        assert_eq!(node["status"]["capacity"][RESOURCE], "2");
    };
    let user = || {
        pod("until rm /tmp/exit 2>/dev/null; do sleep 0.1; done", &json!({"resources": {"limits": {RESOURCE: "1"}}}))
    };
    let widget = |name: &str| cluster.shell(name, "test -c /dev/widget && echo > /dev/widget && echo $WIDGETS");

    let (health, lists) = watch::channel(list("Healthy"));
    let plugin = Plugin(lists);
    let running = serve(&plugin, &kubelet_dir.join("device-plugins/widget.sock"));
    let request = pb::RegisterRequest {
        version: "v1beta1".into(),
        endpoint: "widget.sock".into(),
        resource_name: RESOURCE.into(),
    };
    let kubelet = kubelet_dir.join("device-plugins/kubelet.sock");
    running.block_on(async { RegistrationClient::new(plugins::channel(&kubelet)).register(request).await.unwrap() });
    wait_for_healthy("2");
    cluster.start_pod("first", user());
    assert_eq!(widget("first"), "b");
    health.send_replace(list("Unhealthy")).unwrap();
    wait_for_healthy("1");
    cluster.eventually_prints("describe pod first", "Device b of example.com/widget is unhealthy");
    health.send_replace(list("Healthy")).unwrap();

    // Without its plugin, and under a new worker, the container restarts with its device. A new pod waits.
    drop(running);
    wait_for_healthy("0");
    cluster.restart_worker();
    eventually("the worker", || cluster.words("exec first -- touch /tmp/exit"));
    eventually("the restart", || {
        cluster.object_if("pod", "first", |pod| {
            let status = &pod["status"]["containerStatuses"][0];
            status["restartCount"] == 1 && status["ready"] == true
        })
    });
    assert_eq!(widget("first"), "b");
    cluster.put("Pod", "second", user());
    eventually("the pod to be unschedulable", || {
        cluster.object_if("pod", "second", |pod| {
            condition(pod, "PodScheduled")["message"].to_string().contains("Insufficient")
        })
    });

    // The plugin still prefers the device that is in use.
    let _running = serve(&plugin, &kubelet_dir.join("plugins_registry/widget.sock"));
    cluster.ready("second", &Value::Null);
    assert_eq!(widget("second"), "a");
    cluster.words("delete pod first second").unwrap();
}
