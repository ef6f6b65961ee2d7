//! Seeded fuzzing of our own parsers through the whole pipeline: no panic, no 5xx, and no write from a rejected request.
//!
//! Each target runs a few rounds, or for `BALSA_FUZZ_SECONDS`.

use super::*;
use objects::Timestamp;
use stdx::Rng;

const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/d";
const CUSTOM: &str = "/apis/a.example/v1/namespaces/default/things/t";
const APPLY: &str = "application/apply-patch+yaml";
const REQUESTS_PER_ROUND: usize = 500;
const WORDS: &[&str] = &[
    "",
    " ",
    ",",
    "!",
    "=",
    "==",
    "!=",
    " in (",
    " notin (",
    ")",
    "<",
    ">",
    "\\",
    "é",
    "\0",
    "/",
    "~",
    "~1",
    "-",
    "0",
    "-1",
    "9223372036854775808",
    "1e999",
    ".",
    "$patch",
    "delete",
    "replace",
    "$retainKeys",
    "$setElementOrder/containers",
    "$deleteFromPrimitiveList/finalizers",
    "name",
    "c",
    "spec",
    "metadata",
    "status",
    "f:spec",
    "k:{\"name\":\"c\"}",
    "k:{",
    "v:1",
    "i:0",
    "/spec/template/spec/containers/0",
    "/metadata",
    "move",
    "copy",
    "remove",
    "test",
    "Apply",
    "Update",
];

/// (method, path, content type, body)
type Input = (&'static str, String, &'static str, Vec<u8>);

fn pick<'a, T>(rng: &mut Rng, all: &'a [T]) -> &'a T {
    &all[below(rng, all.len())]
}

fn below(rng: &mut Rng, n: usize) -> usize {
    (rng.next_u64() % n as u64) as usize
}

fn damage(rng: &mut Rng, mut bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..below(rng, 4) {
        let at = below(rng, bytes.len() + 1);
        let end = (at + below(rng, 3)).min(bytes.len());
        let new = if below(rng, 2) == 0 { pick(rng, WORDS).as_bytes().to_vec() } else { vec![rng.next_u64() as u8] };
        bytes.splice(at..end, new);
    }
    bytes
}

fn any_value(rng: &mut Rng) -> Value {
    match below(rng, 8) {
        0 => json!({*pick(rng, WORDS): any_value(rng)}),
        1 => json!([any_value(rng), any_value(rng)]),
        2 | 3 => json!(pick(rng, WORDS)),
        _ => pick(
            rng,
            &[
                json!(null),
                json!(true),
                json!(0),
                json!(-1),
                json!(i64::MAX),
                json!(u64::MAX),
                json!(0.5),
                json!({}),
                json!([]),
            ],
        )
        .clone(),
    }
}

/// Changes one place in a document.
fn mutate(rng: &mut Rng, value: &mut Value) {
    match (value, below(rng, 10)) {
        (Value::Object(fields), 0) => drop(fields.insert(pick(rng, WORDS).to_string(), any_value(rng))),
        (Value::Array(items), 0) => items.extend(items.first().cloned()),
        (Value::Object(fields), 2..) if !fields.is_empty() => {
            let at = below(rng, fields.len());
            mutate(rng, fields.values_mut().nth(at).unwrap());
        }
        (Value::Array(items), 2..) if !items.is_empty() => {
            let at = below(rng, items.len());
            mutate(rng, &mut items[at]);
        }
        (value, _) => *value = any_value(rng),
    }
}

fn mutated(rng: &mut Rng, mut value: Value) -> Vec<u8> {
    (0..=below(rng, 3)).for_each(|_| mutate(rng, &mut value));
    let json = value.to_string().into_bytes();
    if below(rng, 10) == 0 { damage(rng, json) } else { json }
}

/// A configuration for one of the two objects.
fn configuration(path: &str) -> Value {
    let container =
        json!({"name": "c", "image": "i:1", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "1"}]});
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}});
    match path {
        CUSTOM => {
            json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "t"}, "spec": {"items": [{"name": "c"}], "tags": ["x"], "free": {"a": [1]}}})
        }
        _ => {
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d", "finalizers": ["a/b"]}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}})
        }
    }
}

async fn send(rest: &Arc<Rest>, (method, path, content_type, body): Input) -> (u16, String) {
    let request = http::Request::builder().method(method).uri(path).header("content-type", content_type);
    let admin = Identity { user: "ann".into(), groups: vec!["system:masters".into()] };
    let response = handle(State(rest.clone()), request.extension(Caller(Some(admin))).body(body.into()).unwrap()).await;
    (
        response.status().as_u16(),
        String::from_utf8_lossy(&axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap()).into(),
    )
}

async fn cluster() -> Arc<Rest> {
    let front =
        Front::new(store::MemoryProposer::store(), Arc::new(front::workers::NoWorkers), Arc::new(|| Timestamp(0)), 1);
    let rest =
        Arc::new(Rest { front, address: String::new(), ready: Arc::new(|| true), metrics: Arc::new(String::new) });
    let item = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string", "maxLength": 99}, "n": {"type": "integer", "default": 1}}});
    let spec = json!({"type": "object", "x-kubernetes-validations": [{"rule": "!has(self.items) || self.items.all(i, i.n + 1 > 0)"}], "properties": {
        "items": {"type": "array", "maxItems": 99, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"], "items": item},
        "tags": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}, "free": {"x-kubernetes-preserve-unknown-fields": true},
    }});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    let definition = json!({"metadata": {"name": "things.a.example"}, "spec": {"group": "a.example", "scope": "Namespaced", "names": {"kind": "Thing", "plural": "things"}, "versions": [version]}});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let established = json!({"status": {"conditions": [{"type": "Established", "status": "True"}]}});
    for (method, path, content_type, body) in [
        ("POST", "/api/v1/namespaces".into(), "", json!({"metadata": {"name": "default"}})),
        (
            "POST",
            PODS.into(),
            "",
            json!({"metadata": {"name": "p", "labels": {"a": "1"}}, "spec": configuration(DEPLOYMENT).at("spec.template.spec")}),
        ),
        ("POST", definitions.into(), "", definition),
        ("PATCH", format!("{definitions}/things.a.example/status"), "application/merge-patch+json", established),
        ("PATCH", format!("{DEPLOYMENT}?fieldManager=a"), APPLY, configuration(DEPLOYMENT)),
        ("PATCH", format!("{CUSTOM}?fieldManager=a"), APPLY, configuration(CUSTOM)),
    ] {
        let (code, text) = send(&rest, (method, path, content_type, body.to_string().into())).await;
        assert!(code < 300, "{text}");
    }
    rest
}

async fn fuzz(target: &str, input: impl Fn(&mut Rng, &Rest) -> Input) {
    let seconds: u64 = std::env::var("BALSA_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());
    let (started, mut seed, mut n_accepted) = (std::time::Instant::now(), 0, 0);
    while seed < 3 || started.elapsed().as_secs() < seconds {
        let (rest, mut rng) = (cluster().await, Rng::new(seed));
        for _ in 0..REQUESTS_PER_ROUND {
            let (input, before) = (input(&mut rng, &rest), rest.front.store.view().revision());
            let shown = format!("seed {seed}: {} {} {}", input.1, input.2, String::from_utf8_lossy(&input.3));
            let (code, text) =
                futures::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(send(&rest, input))).await.expect(&shown);
            assert!(code < 300 || (code < 500 && rest.front.store.view().revision() == before), "{shown}\n{text}");
            n_accepted += usize::from(code < 300);
        }
        seed += 1;
    }
    println!("{target}: {} requests, {n_accepted} accepted", seed as usize * REQUESTS_PER_ROUND);
    assert!(n_accepted > 0, "no input of {target} got past the parser");
}

fn field(number: usize, bytes: &[u8]) -> Vec<u8> {
    let varint = |n: usize| if n < 128 { vec![n as u8] } else { vec![n as u8 | 128, (n >> 7) as u8] };
    [varint(number << 3 | 2), varint(bytes.len()), bytes.to_vec()].concat()
}

fn any_message(rng: &mut Rng, depth: usize) -> Vec<u8> {
    let part = |rng: &mut Rng| match (1 + below(rng, 15), below(rng, 3)) {
        (number, 0) => [vec![(number << 3) as u8], vec![255; below(rng, 10)], vec![1]].concat(),
        (number, 1) if depth > 0 => field(number, &any_message(rng, depth - 1)),
        (number, _) => field(number, pick(rng, WORDS).as_bytes()),
    };
    (0..below(rng, 3)).flat_map(|_| part(rng)).collect()
}

#[tokio::test]
async fn protobuf() {
    fuzz("protobuf", |rng, _| {
        let (kind, plural) = *pick(
            rng,
            &[("Pod", "pods"), ("Service", "services"), ("ConfigMap", "configmaps"), ("LimitRange", "limitranges")],
        );
        let container = [field(1, b"c"), field(2, b"i:1"), any_message(rng, 3)].concat();
        let object = [
            field(1, &[field(2, b"x-"), any_message(rng, 2)].concat()),
            field(2, &[field(2, &container), any_message(rng, 4)].concat()),
        ]
        .concat();
        let body =
            [b"k8s\0".to_vec(), field(1, &[field(1, b"v1"), field(2, kind.as_bytes())].concat()), field(2, &object)]
                .concat();
        (
            "POST",
            format!("/api/v1/namespaces/default/{plural}"),
            "application/vnd.kubernetes.protobuf",
            if below(rng, 2) == 0 { damage(rng, body) } else { body },
        )
    })
    .await;
}

#[tokio::test]
async fn selectors() {
    fuzz("selectors", |rng, _| {
        let seeds = [
            ("labelSelector", "a=1,b!=c,d in (e,f),!g,h notin (i),a>0"),
            ("fieldSelector", "metadata.name=p,spec.nodeName!=a\\,b,status.phase==Pending"),
        ];
        let (name, text) = *pick(rng, &seeds);
        (
            "GET",
            format!("{PODS}?{name}={}", form_urlencoded::byte_serialize(&damage(rng, text.into())).collect::<String>()),
            "",
            Vec::new(),
        )
    })
    .await;
}

#[tokio::test]
async fn patches() {
    fuzz("patches", |rng, _| {
        let path = *pick(rng, &[DEPLOYMENT, CUSTOM]);
        let operations = json!([{"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}, {"op": "copy", "from": "/metadata/labels", "path": "/metadata/annotations"}]);
        let mut strategic = configuration(path);
        strategic.object("spec.template.spec").insert("$setElementOrder/containers".into(), json!([{"name": "c"}]));
        let seeds = [("application/json-patch+json", operations), ("application/merge-patch+json", configuration(path)), ("application/strategic-merge-patch+json", strategic), (APPLY, configuration(path))];
        let (content_type, patch) = pick(rng, &seeds).clone();
        ("PATCH", format!("{path}?fieldManager=m{}", below(rng, 3)), content_type, mutated(rng, patch))
    })
    .await;
}

#[tokio::test]
async fn field_sets() {
    fuzz("field sets", |rng, rest| {
        let (path, view) = (*pick(rng, &[DEPLOYMENT, CUSTOM]), rest.front.store.view());
        let stored = view
            .state()
            .records_after(None)
            .find(|record| path.ends_with(&format!("/{}", record.key.name)))
            .unwrap()
            .value();
        if below(rng, 2) == 0 {
            return (
                "PATCH",
                format!("{path}?fieldManager=m{}&force={}", below(rng, 3), below(rng, 2)),
                APPLY,
                mutated(rng, configuration(path)),
            );
        }
        let entries = mutated(rng, stored.at("metadata.managedFields").clone());
        (
            "PATCH",
            path.into(),
            "application/merge-patch+json",
            [b"{\"metadata\":{\"managedFields\":", &entries[..], b"}}"].concat(),
        )
    })
    .await;
}
