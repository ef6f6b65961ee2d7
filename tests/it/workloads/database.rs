//! Debian's PostgreSQL as a StatefulSet on the built-in storage class.

use super::{Cluster, node_of, template};
use serde_json::{Value, json};
use testkit::eventually;

pub(crate) const IMAGE: &str = "registry.local/postgresql:1";
/// `fsGroup` leaves the data directory with more rights than PostgreSQL accepts.
pub(crate) const SERVER: &str = "test -s $PGDATA/PG_VERSION || initdb -U app -A trust --no-locale --no-sync
    chmod 700 $PGDATA; rm -f $PGDATA/postmaster.pid
    echo 'host all all all trust' > $PGDATA/pg_hba.conf
    exec postgres -h '*' -k '' -c jit=off";

pub(crate) fn with_postgresql(mut template: Value, bin: &str) -> Value {
    let container = &mut template["spec"]["containers"][0];
    container["image"] = IMAGE.into();
    container["env"] =
        json!([{"name": "PGDATA", "value": "/data/pg"}, {"name": "PATH", "value": format!("{bin}:/bin")}]);
    container["volumeMounts"] = json!([{"name": "users", "mountPath": "/etc/passwd", "subPath": "passwd"}]);
    template["spec"]["volumes"] = json!([{"name": "users", "configMap": {"name": "users"}}]);
    template["spec"]["securityContext"] = json!({"runAsUser": 999, "runAsGroup": 999, "fsGroup": 999});
    template
}

/// Loads the image, and returns the directory of its programs.
pub(crate) fn load_image(cluster: &Cluster) -> String {
    let version = std::fs::read_dir("/usr/lib/postgresql")
        .expect("PostgreSQL is installed")
        .flatten()
        .map(|entry| entry.file_name())
        .max()
        .unwrap();
    let [lib, share] = ["lib", "share"].map(|part| format!("/usr/{part}/postgresql/{}", version.display()));
    let bin = format!("{lib}/bin");
    let files = [
        format!("{bin}/postgres"),
        format!("{bin}/initdb"),
        format!("{bin}/psql"),
        format!("{lib}/lib/plpgsql.so"),
        format!("{lib}/lib/dict_snowball.so"),
        format!("{lib}/lib/amcheck.so"),
        share,
        "/usr/share/zoneinfo/UTC".into(),
    ];
    cluster.dev(
        &["image", IMAGE, "/bin/busybox"]
            .into_iter()
            .chain(files.iter().flat_map(|file| ["--add", file]))
            .collect::<Vec<_>>(),
    );
    bin
}

pub(super) fn committed_rows_survive(cluster: &Cluster) {
    let bin = load_image(cluster);
    cluster.put("ConfigMap", "users", json!({"data": {"passwd": "postgres:x:999:999::/:/bin/sh\n"}}));
    cluster.put(
        "Service",
        "db",
        json!({"spec": {"clusterIP": "None", "selector": {"app": "db"}, "ports": [{"port": 5432}]}}),
    );
    let mut server = with_postgresql(template("db", SERVER), &bin);
    let container = &mut server["spec"]["containers"][0];
    container["volumeMounts"].as_array_mut().unwrap().push(json!({"name": "data", "mountPath": "/data"}));
    container["readinessProbe"] = json!({"tcpSocket": {"port": 5432}, "periodSeconds": 1});
    let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let mut set = json!({"spec": {"serviceName": "db", "selector": {"matchLabels": {"app": "db"}}, "template": server, "volumeClaimTemplates": [claim]}});
    cluster.put("StatefulSet", "db", set.clone());
    cluster.put("Pod", "psql", with_postgresql(template("psql", "exec sleep 9999"), &bin));
    cluster.ready("psql", &Value::Null);
    let sql = |statement: &str| {
        cluster.run(&["exec", "psql", "--", "psql", "-h", "db-0.db", "-U", "app", "-d", "postgres", "-qAtc", statement])
    };
    let mut expected = Vec::new();
    let mut commit = |row: &'static str| {
        eventually("the database", || sql("create table if not exists events (id serial, what text)").status.success());
        expected.push(row);
        assert!(sql(&format!("insert into events (what) values ('{row}')")).status.success());
        assert_eq!(
            String::from_utf8_lossy(&sql("select what from events order by id").stdout).lines().collect::<Vec<_>>(),
            expected
        );
    };
    let first = cluster.ready("db-0", &Value::Null);
    commit("started");
    cluster.ok(&["delete", "pod", "db-0"]);
    let second = cluster.ready("db-0", &first);
    commit("deleted");
    set["spec"]["template"]["metadata"]["annotations"] = json!({"version": "2"});
    cluster.put("StatefulSet", "db", set);
    cluster.ready("db-0", &second);
    commit("updated");
    cluster.dev(&["kill", node_of(&first)]);
    cluster.dev(&["start", node_of(&first)]);
    commit("worker restarted");
    cluster.replace_leader();
    commit("leader killed");

    let volume = cluster.object("pvc", "data-db-0")["spec"]["volumeName"].take();
    let directory =
        cluster.dir.join("nodes").join(node_of(&first)).join("data/persistent").join(volume.as_str().unwrap());
    cluster.ok(&["delete", "statefulset/db", "pod/psql"]);
    eventually("the pod to be deleted", || cluster.object_if("pod", "db-0", Value::is_null));
    assert!(directory.join("pg/PG_VERSION").exists(), "the claim outlives its StatefulSet");
    cluster.ok(&["delete", "pvc", "data-db-0"]);
    eventually("the volume to be deleted", || cluster.object_if("pv", volume.as_str().unwrap(), Value::is_null));
    assert!(!directory.exists());
}
