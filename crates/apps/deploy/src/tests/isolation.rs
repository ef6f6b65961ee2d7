//! The first isolation of a project.

use super::scenarios::{DB, WEB, check, world};
use super::world::World;
use objects::json;
use protos::observe::{Connection, Peer, ServiceMention};

fn open_project() -> World {
    let mut world = world();
    check(&mut world, &[WEB, DB], "", "ok");
    world.cluster.objects.retain(|_, object| object["kind"] != "NetworkPolicy");
    world
}

fn peer(namespace: &str, label: (&str, &str)) -> Option<Peer> {
    let labels = [(label.0.into(), label.1.into())].into();
    Some(Peer { namespace: namespace.into(), kind: "Pod".into(), name: "client".into(), labels, ..Peer::default() })
}

fn connect(world: &mut World, client: Option<Peer>, service: &str) {
    let pod =
        world.cluster.all("Pod", "shop").map(crate::object::name).find(|pod| pod.starts_with(service)).unwrap().into();
    world.clients.connections =
        vec![Connection { client, client_address: "192.0.2.9".into(), pod, port: 80, udp: false }];
}

#[test]
fn a_connection_is_cut_only_on_request() {
    let world = &mut open_project();
    connect(world, peer("blog", ("a", "b")), "web");
    check(world, &[WEB, DB], "--dry-run", "failed the Pod blog/client is connected to port 80 of web");
    connect(world, None, "web");
    check(world, &[WEB, DB], "--dry-run", "failed the host 192.0.2.9");
    connect(world, peer("shop", ("compose.balsa.dev/project", "blog")), "web");
    check(world, &[WEB, DB], "--dry-run", "failed the Pod shop/client");
    check(world, &[WEB, DB], "--isolate", "ok Create NetworkPolicy shop/web");
    check(world, &[WEB, DB], "", "ok No changes.");
}

#[test]
fn a_connection_that_stays_open_is_no_obstacle() {
    let world = &mut open_project();
    connect(world, peer("blog", ("a", "b")), "db");
    check(world, &[WEB, DB], "--dry-run", "ok");
    connect(world, peer("shop", ("a", "b")), "web");
    check(world, &[WEB, DB], "--dry-run", "ok");
    connect(world, peer("blog", ("a", "b")), "web");
    let from = json!([{"namespaceSelector": {}, "podSelector": {"matchLabels": {"a": "b"}}}]);
    world.cluster.put(json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "shop", "name": "own"},
        "spec": {"podSelector": {}, "ingress": [{"from": from}]},
    }));
    check(world, &[WEB, DB], "", "ok");
}

#[test]
fn an_external_network_admits_the_project_that_names_a_service() {
    let world = &mut open_project();
    let client = peer("blog", ("external-network.compose.balsa.dev/common", "true"));
    world.clients.mentions = vec![ServiceMention { client, service: "web".into() }];
    check(world, &[WEB, DB], "", "failed the settings of the Pod blog/client name web.shop");
    let joined = WEB.replacen('{', "{networks: [default, out], ", 1);
    check(world, &[&joined, &format!("{DB}}}\nnetworks: {{out: {{external: true, name: common}}")], "", "ok");
}

#[test]
fn an_unchecked_node_and_an_added_service_need_the_flag() {
    let world = &mut open_project();
    world.clients.unchecked_nodes.insert("n".into(), "why".into());
    check(world, &[WEB, DB], "", "failed the connections on n are unknown: why");
    world.clients.unchecked_nodes.clear();
    let spec =
        json!({"type": "NodePort", "selector": {compose::NAME: "web"}, "ports": [{"port": 80, "nodePort": 30_080}]});
    world.cluster.put(
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "shop", "name": "own"}, "spec": spec}),
    );
    check(world, &[WEB, DB], "", "failed Service shop/own publishes a port of web");
}
