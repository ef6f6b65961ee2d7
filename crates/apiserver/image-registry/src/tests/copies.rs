//! Replication and repair of layers.

use super::*;

/// The numbers of under-replicated and of missing layers.
fn health(cluster: &Cluster, id: u64) -> (u64, u64) {
    cluster.run(cluster.master(id).take_census(true));
    let health = cluster.master(id).health();
    (health.under_replicated, health.missing)
}

#[test]
fn a_tag_is_written_only_after_a_majority_has_its_layers() {
    let cluster = Cluster::new(3, LIMITS);
    cluster.at(1).upload("a/web", "x").is(201, "");
    cluster.stop(2);
    std::fs::write(cluster.layers_dir(3), "not a directory").unwrap();
    cluster.at(1).put("a/web", "1", &manifest(&["x"])).is(503, "a majority of the masters");
    cluster.at(1).send("GET", "a/web/manifests/1", "").is(404, "");
    cluster.start(2);
    cluster.at(1).put("a/web", "1", &manifest(&["x"])).is(201, "");
    cluster.stop(1);
    assert_eq!(cluster.at(3).layer("GET", "a/web", "x").body, "x");
}

#[test]
fn new_masters_catch_up_and_the_last_copy_is_known() {
    let cluster = Cluster::new(1, LIMITS);
    cluster.at(1).push("a/web", "1", &["x", "y"]);
    assert_eq!(health(&cluster, 1), (0, 0));
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    assert_eq!(cluster.master(1).health().under_replicated, 2);
    let only_on = |id| cluster.run(cluster.master(2).images_only_on(id)).concat();
    assert_eq!([only_on(1), only_on(3)], ["balsa.internal/a/web:1", ""]);
    cluster.stop(1);
    assert_eq!((health(&cluster, 2), only_on(1).as_str()), ((0, 2), "balsa.internal/a/web:1"));
    cluster.start(1);
    cluster.catch_up(3);
    assert_eq!((health(&cluster, 2), only_on(1).as_str()), ((0, 0), ""));
}

#[test]
fn a_damaged_layer_is_replaced_by_a_copy_or_a_push() {
    let cluster = Cluster::new(2, LIMITS);
    cluster.at(1).push("a/web", "1", &["x"]);
    let damage = |id| std::fs::write(cluster.layers_dir(id).join(digest("x").hex()), "damaged").unwrap();
    damage(1);
    assert_eq!(cluster.at(1).layer("GET", "a/web", "x").body, "x");
    cluster.catch_up(1);
    assert_eq!(cluster.files(1), ["x"]);
    [1, 2].into_iter().for_each(damage);
    cluster.at(1).layer("GET", "a/web", "x").is(404, "push the image again");
    cluster.at(1).layer("HEAD", "a/web", "x").is(404, "");
    cluster.at(1).send("GET", "_balsa/images", "").is(200, r#""copies":0"#);
    cluster.at(1).push("a/web", "1", &["x"]);
    assert_eq!(cluster.files(2), ["x"]);
}

#[test]
fn a_truncated_file_does_not_count_as_a_copy() {
    let cluster = Cluster::new(2, LIMITS);
    cluster.at(1).push("a/web", "1", &["x"]);
    let truncate = || std::fs::write(cluster.layers_dir(2).join(digest("x").hex()), "").unwrap();
    truncate();
    assert!(cluster.run(cluster.master(1).images_only_on(1)).is_empty());
    assert_eq!(cluster.files(2), ["x"]);
    truncate();
    cluster.run(cluster.master(2).tidy(std::time::Instant::now()));
    assert_eq!(health(&cluster, 1), (1, 0));
}

#[test]
fn a_full_master_passes_uploads_to_the_others() {
    let mut cluster = Cluster::new(3, LIMITS);
    cluster.limits.keep_free_bytes = Some(u64::MAX / 2);
    cluster.start(1);
    let full = cluster.at(1);
    let upload = full.send("POST", "a/web/blobs/uploads/", "").is(202, "").location();
    full.send("PATCH", &upload, "chunked").is(202, "");
    full.send("PUT", &format!("{upload}?digest={}", digest("chunked")), "").is(201, "");
    full.upload("a/web", "whole").is(201, "");
    full.put("a/web", "1", &manifest(&["chunked", "whole"])).is(201, "");
    full.layer("GET", "a/web", "whole").is(200, "whole");
    cluster.start(2);
    cluster.start(3);
    cluster.at(1).upload("a/web", "more").is(413, "must stay free on the disk of m1");
}
