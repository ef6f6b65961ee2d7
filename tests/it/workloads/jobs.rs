//! An indexed Job in which some pods fail, while leaders are killed.

use super::{Cluster, template};
use serde_json::json;
use testkit::eventually;

pub(super) fn counts_are_exact_across_leader_kills(cluster: &Cluster) {
    let (n, attempts) = (testkit::repetitions(40, 200), cluster.dir.join("attempts"));
    // Every tenth index fails once, and index 3 fails twice.
    let script = r#"i=$JOB_COMPLETION_INDEX; earlier=$(grep -c "^$i " /attempts)
        code=$(( earlier < (i % 10 == 3) + (i == 3) )); echo $i $code >> /attempts; exit $code"#;
    let mut pod = template("job", script);
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["volumes"] = json!([{"name": "attempts", "hostPath": {"path": attempts, "type": "File"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "attempts", "mountPath": "/attempts"}]);
    std::fs::write(&attempts, "").unwrap();
    cluster.put("Job", "indexed", json!({"spec": {"completionMode": "Indexed", "completions": n, "parallelism": 6, "backoffLimitPerIndex": 10, "template": pod}}));
    for quarter in 1..4 {
        eventually("a quarter of the Job", || {
            cluster.object_if("job", "indexed", |job| job["status"]["succeeded"].as_u64() >= Some(n * quarter / 4))
        });
        cluster.replace_leader();
    }
    eventually("the Job", || cluster.object("job", "indexed")["status"]["completionTime"].is_string());
    let (status, lines) =
        (cluster.object("job", "indexed")["status"].take(), std::fs::read_to_string(&attempts).unwrap());
    let mut succeeded: Vec<u64> = lines.lines().filter_map(|line| line.strip_suffix(" 0")?.parse().ok()).collect();
    succeeded.sort_unstable();
    assert_eq!(succeeded, (0..n).collect::<Vec<_>>(), "each index succeeds once");
    let n_failed = lines.lines().count() as u64 - n;
    assert_eq!((status["succeeded"].as_u64(), status["failed"].as_u64().unwrap_or(0)), (Some(n), n_failed));
    assert_eq!(status["completedIndexes"], format!("0-{}", n - 1));
    eprintln!("{n} indexes succeeded, and {n_failed} pods failed");
    cluster.ok(&["delete", "job", "indexed"]);
}
