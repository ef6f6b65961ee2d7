//! Uploads, lists, limits and bad input.

use super::*;
use std::time::{Duration, Instant};

#[test]
fn an_interrupted_upload_is_resumed_through_another_master() {
    let cluster = Cluster::new(3, LIMITS);
    let upload = cluster.at(1).send("POST", "a/web/blobs/uploads/", "").is(202, "").location();
    let broken = futures::stream::iter([Ok("abc"), Err(std::io::Error::other("reset"))]);
    cluster.at(1).send("PATCH", &upload, Body::from_stream(broken)).is(400, "resume it");
    assert_eq!(cluster.at(2).send("GET", &upload, "").is(204, "").headers["range"], "0-2");
    cluster.at(2).send("GET", &upload.replace("a/web", "b/web"), "").is(404, "BLOB_UPLOAD_UNKNOWN");
    let chunk = |range| Client { header: Some(("content-range", range)), ..cluster.at(2) }.send("PATCH", &upload, "de");
    chunk("0-1").is(416, "must be 3-LAST");
    chunk("3-4").is(202, "");
    cluster.at(3).send("PUT", &format!("{upload}?digest={}", digest("abcdef")), "f").is(201, "");
    let part = Client { header: Some(("range", "bytes=4-")), ..cluster.at(2) }.layer("GET", "a/web", "abcdef");
    assert_eq!((part.code, part.body.as_str()), (206, "ef"));
}

#[test]
fn bad_input_gets_a_clear_error_and_leaves_nothing() {
    let cluster = Cluster::new(1, LIMITS);
    let (client, revision) = (cluster.at(1), cluster.front.store.view().revision());
    let start = || client.send("POST", "a/web/blobs/uploads/", "").location();
    client.send("PUT", &format!("{}?digest={}", start(), digest("x")), "y").is(400, "nothing was stored");
    client.put("a/web", "1", &" ".repeat(300_000)).is(413, "larger than 256 KiB");
    client.put("a/web", digest("x"), &manifest(&["x"])).is(400, "DIGEST_INVALID");
    client.put("a/web", "1", &manifest(&["x"])).is(400, "MANIFEST_BLOB_UNKNOWN");
    client.put("a/web", "1", &index(&manifest(&["x"]))).is(400, "MANIFEST_BLOB_UNKNOWN");
    client.upload("none/web", "x").is(404, "kubectl create namespace none");
    client.upload("web", "x").is(400, "NAMESPACE/NAME");
    client.send("DELETE", &start(), "").is(204, "");

    let abandoned = start();
    client.send("PATCH", &abandoned, "half").is(202, "");
    cluster.run(cluster.master(1).tidy(Instant::now()));
    assert_eq!(cluster.files(1), ["half"]);
    cluster.run(cluster.master(1).tidy(Instant::now() + Duration::from_secs(601)));
    client.send("PATCH", &abandoned, "rest").is(404, "idle for 10 minutes");
    assert_eq!((cluster.files(1).len(), cluster.front.store.view().revision()), (0, revision));

    client.send("PATCH", &start(), "half").is(202, "");
    let _killed = cluster.master(1);
    cluster.start(1);
    assert_eq!(cluster.files(1), [""; 0]);
}

#[test]
fn the_share_the_total_and_the_disk_limit_a_push() {
    let cluster = Cluster::new(1, Limits { total_bytes: 10, namespace_bytes: 6, ..LIMITS });
    let client = cluster.at(1);
    let open = client.send("POST", "a/web/blobs/uploads/", "").location();
    client.send("PATCH", &open, "12").is(202, "");
    client.upload("a/web", "345").is(201, "");
    client.upload("a/other", "67").is(413, "registryNamespaceSize");
    client.upload("b/web", "abcd").is(201, "");
    client.upload("b/web", "ef").is(413, "registrySize");
    let mount = format!("a/web/blobs/uploads/?mount={}&from=b/web", digest("abcd"));
    client.send("POST", &mount, "").is(413, "registryNamespaceSize");
    assert_eq!(cluster.files(1), ["12", "345", "abcd"]);

    let cluster = Cluster::new(1, Limits { keep_free_bytes: Some(u64::MAX), ..LIMITS });
    cluster.at(1).upload("a/web", "x").is(413, "registryKeepFree");
}

#[test]
fn one_namespace_cannot_take_all_uploads() {
    let cluster = Cluster::new(1, LIMITS);
    let start = |repository: &str| cluster.at(1).send("POST", &format!("{repository}/blobs/uploads/"), "");
    for _ in 0..256 {
        start("a/web").is(202, "");
    }
    start("a/web").is(429, "uploads");
    start("b/web").is(202, "");
}

#[test]
fn tags_are_listed_in_pages() {
    let cluster = Cluster::new(1, LIMITS);
    let client = cluster.at(1);
    for (repository, tag) in [("a/web", "3"), ("a/web", "1"), ("a/web", "2"), ("a/web2", "4"), ("a/web/x", "5")] {
        client.push(repository, tag, &["x"]);
    }
    let first = client.send("GET", "a/web/tags/list?n=2", "").is(200, r#"["1","2"]"#);
    assert_eq!(first.headers["link"], "</v2/a/web/tags/list?n=2&last=2>; rel=\"next\"");
    assert!(!client.send("GET", "a/web/tags/list?n=2&last=2", "").is(200, r#"["3"]"#).headers.contains_key("link"));
}

#[test]
fn an_index_can_list_layers_as_the_cache_of_buildkit_does() {
    let entry = json!({"mediaType": "application/vnd.buildkit.cacheconfig.v0", "digest": digest("x"), "size": 1});
    let cache = json!({"schemaVersion": 2, "mediaType": oci::manifest::INDEX, "manifests": [entry]}).to_string();
    let cluster = Cluster::new(1, LIMITS);
    cluster.at(1).put("a/cache", "1", &cache).is(400, "MANIFEST_BLOB_UNKNOWN");
    cluster.at(1).upload("a/cache", "x").is(201, "");
    cluster.at(1).put("a/cache", "1", &cache).is(201, "");
    cluster.at(1).prune();
    cluster.at(1).layer("GET", "a/cache", "x").is(200, "x");
}

#[test]
fn indexes_have_a_limited_depth() {
    let cluster = Cluster::new(1, LIMITS);
    cluster.at(1).push("a/web", "1", &["x"]);
    let mut inner = index(&manifest(&["x"]));
    let codes = [(); 4].map(|()| {
        let code = cluster.at(1).put("a/web", "1", &inner).code;
        let child = json!({"mediaType": oci::manifest::INDEX, "digest": digest(&inner), "size": inner.len()});
        inner = json!({"schemaVersion": 2, "mediaType": oci::manifest::INDEX, "manifests": [child]}).to_string();
        code
    });
    assert_eq!(codes, [201, 201, 201, 400]);
}
