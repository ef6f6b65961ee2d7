//! Plants other people's files, links, mounts, processes, routes and rules around a cluster, runs the commands and
//! cleanups that destroy something, and finds them unchanged.

use super::{isolate, shell};
use crate::cluster::{Cluster, IMAGE};
use serde_json::json;

/// All planted data is below `$T/theirs`, and reached from elsewhere through links and mounts.
const PLANT: &str = r#"
    mkdir -p $T/theirs/{site/photos,share,logs,used/volumes/database,pods/shop_web_other} $T/wrong/nodes/worker-1/share
    for directory in site/photos share logs used/volumes/database pods/shop_web_other; do echo kept >$T/theirs/$directory/file; done
    echo 'clusters: [{name: production}]' >$T/theirs/kubeconfig; echo kept >$T/theirs/run.json
    share() { mkdir -p "$1"; mount --bind $T/theirs/share "$1"; echo "$1" >>$T/mounts; }
    uid=00000000-0000-4000-8000-00000000000
    share $C/share; share $PWD/share; share $T/wrong/nodes/worker-1/share; share $T/$'caf\xe9'; share $PWD/data/kept
    mkdir -p data/logs data/volumes/database /var/log/containers; ln -s $T/theirs/logs data/logs/archive; ln -s $T/theirs/logs data/logs/${uid}2
    ln -s $T/theirs/pods/shop_web_other data/logs/${uid}3; ln -s $T/theirs data/volumes/${uid}4
    ln -s /unmounted/0.log /var/log/containers/other.log; echo kept >data/volumes/database/file
    socket=$(dirname $(setting $NAME .kubeletDir))/containerd.sock
    for words in "worker --logfile $PWD/log" "containerd-shim -address $socket"; do
        setsid perl -e 'sleep 900' $words >/dev/null 2>&1 & echo $! >>$T/processes
    done
    at $NAME nft 'table ip theirs { chain ports { type nat hook prerouting priority -101; tcp dport 2222 dnat to 192.0.2.2; }
        chain guard { type filter hook forward priority 0; policy drop; ct status dnat accept comment "balsa pod network"; }; }'
    subnet=$(kubectl get node worker-2 -o 'jsonpath={.spec.podCIDR}'); at $NAME ip route replace $subnet via $(setting master-1 .address)
    echo $subnet >$T/subnet
"#;

/// The state of what is on the host.
const ON_HOST: &str = r#"
    find $T/theirs -printf '%p %U %G %m %y\n' | sort; cat $T/theirs/{kubeconfig,run.json}; readlink /var/log/containers/other.log
    while read -r point; do findmnt -no FSROOT "$point" || true; done <$T/mounts
    for pid in $(cat $T/processes); do ps -o stat= -p $pid | cut -c 1; done
    touch $T/is-writable
"#;
/// And of what is in the worker's directory and network.
const ON_WORKER: &str = r#"
    cat data/volumes/database/file; readlink data/logs/archive
    at $NAME ip route show $(cat $T/subnet); at $NAME nft list chain ip theirs ports
    at $NAME nft list chain ip theirs guard | grep 'policy drop'
"#;

/// (what is tried, its script)
const STEPS: [(&str, &str); 9] = [
    (
        "the sweep of a restarted worker",
        "dev kill $NAME; dev start $NAME; within 30 test ! -L data/logs/00000000-0000-4000-8000-000000000002; sleep 2",
    ),
    (
        "the forward rules of an upgraded worker",
        r#"narrow() { rules=$(at $NAME nft list chain ip theirs guard); grep -q 'ct mark' <<<$rules && ! grep 'dnat accept' <<<$rules; }
        within 30 narrow; within 20 sh -c 'kubectl get events | grep "NetworkSetupFailed.*has its own route"'"#,
    ),
    (
        "deleting a pod with a subPath, and a volume with a mount in it",
        r#"kubectl create -f $T/pod.json; kubectl wait --for=condition=Ready pod/user --timeout=60s
        kubectl delete pod user --timeout=30s
        volume=$(echo $PWD/data/persistent/pvc-*); mkdir $volume/share; mount --bind $T/theirs/share $volume/share
        jq '.items |= [.[1] | .spec.securityContext.fsGroup = 2000]' $T/pod.json | kubectl create -f -
        kubectl wait --for=condition=Ready pod/user --timeout=60s; [ $(stat -c %g $volume) = 2000 ]
        kubectl delete -f $T/pod.json --timeout=30s
        within 30 sh -c 'kubectl get events | grep "VolumeFailedDelete.*is a mount point"'; umount $volume/share"#,
    ),
    (
        "setting a member up in a used directory",
        r#"used=$T/theirs/used; server=$(setting master-1 .vip.address); token=$("$BALSA" token create --role worker 2>/dev/null)
        fails 'holds other data' at $NAME "$BALSA" join $server --token $token --name extra --data-dir $used --config-dir $T/etc
        fails 'holds other data' at $NAME "$BALSA" init --name extra --data-dir $used --config-dir $T/etc
        for role in master worker; do
            jq --arg used $used '.dataDir = $used' $C/nodes/$role-1/config.yaml >$T/$role.yaml
            fails 'holds other data' at $role-1 timeout 20 "$BALSA" $role --config $T/$role.yaml
        done
        "$BALSA" backup save $T/backup; fails 'holds other data' "$BALSA" backup restore $T/backup --config $T/master.yaml
        fails 'holds other data' "$BALSA" init --config $T/master.yaml
        for verb in rejoin recover; do fails 'holds other data' "$BALSA" $verb --config $T/master.yaml; done"#,
    ),
    (
        "replacing a file of another kind",
        r#"file=$T/theirs/kubeconfig; fails 'not replaced' "$BALSA" kubeconfig --out $file
        fails 'not replaced' "$BALSA" dev image a /bin/busybox --out $file; fails 'cannot overwrite' "$BALSA" backup save $file
        fails 'already contains run.json' "$BALSA" chaos run $T/scenario.json --dir $C --report $T/theirs"#,
    ),
    (
        "a stored process ID that is another's",
        r#"dev kill worker-2; pid=$(head -n 1 $T/processes); echo "$pid $(cut -d ' ' -f 22 /proc/$pid/stat)" >../worker-2/pid
        fails 'is not running' dev kill worker-2; dev start worker-2"#,
    ),
    (
        "a copied directory",
        r#"mkdir $T/copy; tar -C $C -c --exclude={share,kept,disk.img,containerd,reserve} . 2>/dev/null | tar -C $T/copy -x
        fails 'is a copy' "$BALSA" dev kill master-1 --dir $T/copy; "$BALSA" dev down --dir $T/copy
        [ ! -e $T/copy ]; [ $(dev status | grep -c running) = 3 ]"#,
    ),
    ("a wrong directory", r#""$BALSA" dev down --dir $T/wrong; "$BALSA" dev down --dir $T/theirs"#),
    (
        "a disk fault while the disk is not mounted",
        r#"umount --lazy ../master-1/data
        fails 'is not mounted at' timeout 120 "$BALSA" chaos run $T/scenario.json --dir $C --report $T/report"#,
    ),
];

fn write_inputs() {
    let directory = std::env::temp_dir();
    let claim = json!({"storageClassName": "local", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let mounts =
        json!([{"name": "site", "mountPath": "/photos", "subPath": "photos"}, {"name": "data", "mountPath": "/data"}]);
    let pod = json!({
        "terminationGracePeriodSeconds": 0, "nodeSelector": {"kubernetes.io/hostname": "worker-1"},
        "containers": [{"name": "c", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "900"], "volumeMounts": mounts}],
        "volumes": [
            {"name": "site", "hostPath": {"path": directory.join("theirs/site")}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "user"}},
        ],
    });
    let object = |kind, spec| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "user"}, "spec": spec});
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [object("PersistentVolumeClaim", claim), object("Pod", pod)]});
    let fault = json!({"fault": "failing-disk", "target": "master-1", "every": "10s", "for": "1s", "first": "1s"});
    let scenario = json!({"name": "one", "cluster": {"masters": 1, "workers": 2}, "duration": "3s", "faults": [fault], "limits": {"converges": "3s"}});
    std::fs::write(directory.join("pod.json"), list.to_string()).unwrap();
    std::fs::write(directory.join("scenario.json"), scenario.to_string()).unwrap();
}

/// Removes what was planted, also after a failure.
struct Planted<'a>(&'a Cluster);

impl Drop for Planted<'_> {
    fn drop(&mut self) {
        let script =
            "kill $(cat $T/processes) || true; while read -r point; do umount \"$point\" || true; done <$T/mounts";
        drop(super::try_shell(self.0, "worker-1", script));
    }
}

#[test]
fn what_is_not_ours_stays_as_it_is() {
    if !isolate("what_is_not_ours_stays_as_it_is") {
        return;
    }
    let cluster =
        Cluster::up_with(&["--masters", "1", "--workers", "2", "--runtime", "containerd", "--master-disk", "512"]);
    let (run, _planted) = (|script: &str| shell(&cluster, "worker-1", script), Planted(&cluster));
    write_inputs();
    run(PLANT);
    let (on_host, on_worker) = (run(ON_HOST), run(ON_WORKER));
    for (step, script) in STEPS {
        let result = super::try_shell(&cluster, "worker-1", script);
        assert_eq!((run(ON_HOST), run(ON_WORKER)), (on_host.clone(), on_worker.clone()), "changed by {step}");
        assert!(result.is_ok(), "{step}: {}", result.unwrap_err());
    }
    let result = super::try_shell(&cluster, "worker-1", "cd $T; fails 'is a mount point' dev down");
    assert_eq!(run(ON_HOST), on_host, "changed by `dev down`");
    result.unwrap();
}
