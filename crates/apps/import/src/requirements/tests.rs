//! The report of manifests against a new cluster. Each line is `KIND [NAMESPACE/]NAME FIELDS`.

use super::*;
use crate::classify::{self, Surroundings};

const NGINX: &str = "Deployment edge/c metadata: {labels: {app.kubernetes.io/name: ingress-nginx}}, spec: {template: {metadata: {labels: {a: c}}}}";
const SITE: &str = "Ingress x spec: {ingressClassName: nginx}";

fn parse(lines: &str) -> Vec<Value> {
    let object = |line: &str| {
        let mut parts = line.trim().splitn(3, ' ');
        let (resource, name) = (inventory::resource(parts.next().unwrap()), parts.next().unwrap());
        let mut object: Value = serde_saphyr::from_str(&format!("{{{}}}", parts.next().unwrap_or(""))).unwrap();
        let (namespace, name) =
            name.split_once('/').unwrap_or((if resource.namespaced { "default" } else { "" }, name));
        for (path, value) in [
            ("apiVersion", &*resource.api_version),
            ("kind", &resource.kind),
            ("metadata.namespace", namespace),
            ("metadata.name", name),
        ] {
            object.default_to(path, value);
        }
        object
    };
    lines.lines().map(object).collect()
}

fn report(source: &str) -> Report {
    let node = "Node n1 metadata: {labels: {disk: ssd}, annotations: {balsa.dev/capabilities: proxy-peer}}";
    let mut target = Inventory::from_iter(parse(&format!(
        "{node}\nSecret present\nStorageClass local provisioner: local.balsa.dev"
    )));
    CLUSTER_KINDS.iter().chain(&["Secret"]).for_each(|kind| target.set_complete(kind, ""));
    let mut report = classify::all(parse(source), Surroundings::default());
    check(&mut report, &target);
    report
}

/// The entry of the object `x`.
fn entry(source: &str) -> Entry {
    report(source).entries.into_iter().find(|entry| entry.name == "x").unwrap()
}

#[test]
fn an_object_is_unchanged_if_all_that_it_needs_is_there() {
    for source in [
        "Pod x spec: {nodeSelector: {disk: ssd}, imagePullSecrets: [{name: present}], volumes: [{configMap: {name: c}}]}\nConfigMap c",
        "Pod x spec: {volumes: [{secret: {secretName: none, optional: true}}, {hostPath: {path: /etc/localtime}}]}",
        "NetworkPolicy x spec: {egress: [{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}]}",
        "PersistentVolumeClaim x spec: {volumeName: v}\nPersistentVolume v spec: {nfs: {server: nas.example}}",
    ] {
        assert_eq!(entry(source).category, Category::Unchanged, "{:?}", entry(source));
    }
}

#[test]
fn the_generated_policy_of_a_compose_project_needs_no_attention() {
    let policy = "NetworkPolicy x spec: {ingress: [{from: [{podSelector: {matchLabels: {a: b}}}]}]}";
    let mut report = classify::all(parse(policy), Surroundings::default());
    report.project_namespace = Some("default".into());
    check(&mut report, &Inventory::default());
    let entry = report.entries.iter().find(|entry| entry.name == "x").unwrap();
    assert!(entry.category < Category::Limited, "{entry:?}");
}

#[test]
fn anything_else_has_a_reason() {
    let node = "Node old metadata: {uid: u}, status: {addresses: [{address: 192.0.2.7}]}";
    let claim = "PersistentVolumeClaim x spec: {volumeName: v}\nPersistentVolume v metadata: {uid: u}, spec:";
    for (source, expected) in [
        ("Pod x spec: {containers: [{envFrom: [{secretRef: {name: s}}]}]}", "neither imported nor in the target"),
        ("Pod x spec: {serviceAccountName: a}", "check that the target has it"),
        (
            "Pod x spec: {imagePullSecrets: [{name: s}]}\nSecret s stringData: {k: 'ENC[AES256_GCM]'}",
            "needs Secret default/s",
        ),
        ("CronJob x spec: {jobTemplate: {spec: {template: {spec: {nodeName: old}}}}}", "no node of the target has"),
        ("Pod x spec: {containers: [{resources: {limits: {nvidia.com/gpu: 1}}}]}", "the resource nvidia.com/gpu"),
        ("Pod x spec: {volumes: [{hostPath: {path: /run/k3s/containerd.sock}}]}", "containerd.sock of its host"),
        ("Pod x spec: {volumes: [{csi: {driver: d}}]}", "needs CSIDriver d"),
        ("Pod x spec: {runtimeClassName: r}\nRuntimeClass r handler: runsc", "depends on RuntimeClass r"),
        ("StatefulSet x spec: {volumeClaimTemplates: [{spec: {storageClassName: fast}}]}", "needs StorageClass fast"),
        ("PersistentVolumeClaim x spec: {storageClassName: local, accessModes: [ReadWriteMany]}", "one node only"),
        (&format!("{claim} {{csi: {{driver: driver.longhorn.io}}}}"), "data is not copied"),
        (&format!("{claim} {{nfs: {{server: 192.0.2.7}}}}\n{node}"), "data is not copied"),
        (&format!("Secret x data: {{url: aHR0cDovLzE5Mi4wLjIuNzo4MC8=}}\n{node}"), "the source's Node old"),
        (
            "ConfigMap x data: {url: 'http://traefik.kube-system.svc'}\nService kube-system/traefik",
            "needs Service kube-system/traefik",
        ),
        ("NetworkPolicy x spec: {ingress: [{from: [{ipBlock: {cidr: 10.42.0.0/16}}]}]}", "check the ipBlock"),
        ("NetworkPolicy x spec: {ingress: [{from: [{podSelector: {matchLabels: {a: b}}}]}]}", "selects no known pod"),
        ("Widget x apiVersion: a.example/v1", "no controller for a.example"),
        (
            &format!(
                "{SITE}\n{}",
                NGINX.replace("template: {", "template: {spec: {containers: [{args: [--watch-namespace=a]}]}, ")
            ),
            "503",
        ),
        ("Pod x metadata: {labels: {a: b}}, spec: {volumes: [{persistentVolumeClaim: {claimName: c}}]}\nPersistentVolumeClaim c
             Service s spec: {selector: {a: b}}\nAPIService a spec: {service: {namespace: default, name: s}}", "starts on an empty claim"),
        ("Ingress x", "has no class"),
        ("Ingress x metadata: {annotations: {traefik.io/middlewares: m}}, spec: {ingressClassName: traefik}", "503"),
        (&format!("Ingress x\n{NGINX}"), "503"),
        (&format!("{SITE}\nConfigMap ingress-nginx-controller data: {{server-snippet: deny all}}"), "503"),
        (&format!("{SITE}\n{NGINX}\nService edge/c spec: {{selector: {{a: c}}}}"), "503"),
        (
            "Ingress x\nHelmChartConfig kube-system/traefik apiVersion: helm.cattle.io/v1, spec: {valuesContent: 'middlewares: [a]'}",
            "503",
        ),
    ] {
        let entry = entry(source);
        assert!(
            entry.category == Category::Limited && entry.notes.concat().contains(expected),
            "{source}: {:?}",
            entry.notes
        );
    }
}

#[test]
fn the_restrictions_of_a_controller_carry_over_and_stay() {
    let map = "ConfigMap ingress-nginx-controller data:";
    let balancer =
        "Service edge/c spec: {type: LoadBalancer, selector: {a: c}, loadBalancerSourceRanges: [192.0.2.0/24]}";
    for controller in [
        format!("{map} {{whitelist-source-range: 192.0.2.0/24}}"),
        format!("{map} {{global-auth-url: 'https://sso.example/'}}"),
        format!("{NGINX}\n{balancer}"),
    ] {
        let (first, mut later) = (entry(&format!("{SITE}\n{controller}")).object.unwrap(), entry(SITE).object.unwrap());
        let class = parse("IngressClass nginx spec: {controller: balsa.dev/ingress}").into_iter().collect();
        let reading = crate::ingress::read(&first, &class).unwrap();
        assert!(!reading.is_closed && reading.options.unwrap().restricts(), "{controller}");
        assert_eq!(first.annotation("balsa.dev/hsts").is_some(), controller.starts_with(map));
        crate::ingress::controllers::keep_inherited(&mut later, &first);
        assert_eq!(later, first);
    }
}

#[test]
fn only_a_rule_that_admitted_the_controller_admits_the_proxy() {
    let from = |name: &str| {
        format!("{{from: [{{namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {name}}}}}}}]}}")
    };
    let policy = entry(&format!("NetworkPolicy x spec: {{ingress: [{}, {}]}}\n{NGINX}", from("edge"), from("other")))
        .object
        .unwrap();
    let admits =
        policy.items("spec.ingress").iter().map(|rule| rule.items("from").contains(&compose::peers::proxy_peer()));
    assert_eq!(Vec::from_iter(admits), [true, false]);
}

#[test]
fn a_webhook_comes_between_its_server_and_the_other_pods() {
    let report = report(
        "Deployment app\nMutatingWebhookConfiguration hook webhooks: [{clientConfig: {service: {namespace: default, name: s}}}]
         Deployment server spec: {template: {metadata: {labels: {a: b}}}}\nService s spec: {selector: {a: b}}",
    );
    assert_eq!(Vec::from_iter(report.entries.iter().map(|entry| entry.name.as_str())), ["s", "server", "hook", "app"]);
    assert_eq!(crate::manifests::yaml(&report, false, true).unwrap().matches("replicas: 0").count(), 1);
}

#[test]
fn a_users_own_objects_are_no_add_ons() {
    let report = report(
        "Secret kube-system/traefik-default-cert\nCronJob kube-system/k3s-backup\nClusterRoleBinding k3s-admins
         ClusterRoleBinding traefik subjects: [{namespace: own}]\nDeployment own/traefik\nMiddleware m apiVersion: traefik.io/v1
         Secret wildcard metadata: {labels: {app.kubernetes.io/name: ingress-nginx}}\nDeployment kube-system/coredns",
    );
    let dropped = report.entries.iter().filter(|entry| entry.object.is_none());
    assert_eq!(Vec::from_iter(dropped.map(Entry::subject)), ["Deployment kube-system/coredns"]);
    assert!(report.text().contains("kube-system/coredns"));
}

#[test]
fn a_binding_names_the_people_who_need_a_login() {
    let kind = "apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding";
    let subjects = "subjects: [{kind: User, name: developer}, {kind: Group, name: 'system:nodes'}]";
    let notes = entry(&format!("ClusterRole x {kind}, {subjects}")).notes;
    let logins = Vec::from_iter(notes.iter().filter_map(|note| note.split_once(" needs a login")));
    assert!(matches!(logins[..], [("developer", _)]), "{notes:?}");
}
