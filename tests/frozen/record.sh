#!/bin/bash
# Records the data of one release in level-N/, next to this script. README.md describes the files.
#
# Usage: record.sh BINARY [LEVEL]
# LEVEL is required only for the early releases that have no `balsa version`.
#
# The cluster runs in its own mount, network, PID and UTS namespaces, so it reaches no other host, and its data has
# neither this host's name nor its paths.
set -euo pipefail
shopt -s nullglob inherit_errexit

HERE=$(dirname "$(realpath "$0")")
readonly HERE
# tests/it/frozen uses the same addresses, image name and directory.
readonly NETWORK=198.51.100
readonly IMAGE=registry.local/busybox:1
readonly DATA=/run/frozen
readonly WAIT_MAX_S=90

fail() {
    echo "record.sh: $*" >&2
    exit 1
}

step() {
    echo "level $LEVEL: $*"
}

# Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + WAIT_MAX_S))
    until "$@" >"$DATA/await.out" 2>&1; do
        ((SECONDS < deadline)) || fail "timed out waiting for '$*': $(cat "$DATA/await.out")"
        sleep 0.3
    done
}

# ---------------------------------------------------------------------------------------------------------------------
# Members

declare -A PIDS

# The worker's run directory and cgroup are named after its data directory.
runtime_tag() {
    printf %s "$DATA/$1" | sha256sum | cut -c 1-12
}

# Arguments: NAME HOST_NUMBER ENCRYPTED
write_config() {
    printf 'name: %s\ndataDir: %s\naddress: %s\n' "$1" "$DATA/$1" "$NETWORK.$2" >"$DATA/$1.yaml"
    if ((LEVEL >= 2)); then
        echo "encryption: {enabled: $3}" >>"$DATA/$1.yaml"
    fi
}

start_master() {
    balsa master --config "$DATA/$1.yaml" >>"$DATA/$1.log" 2>&1 &
    PIDS[$1]=$!
}

stop_master() {
    kill "${PIDS[$1]}"
    wait "${PIDS[$1]}"
}

create_cluster() {
    write_config master-1 1 "$1"
    balsa init --config "$DATA/master-1.yaml" >/dev/null
    start_master master-1
    await kubectl get namespace default
}

join_token() {
    balsa token -o json | jq -er ".$1"
}

# Arguments: NUMBER
start_worker() {
    local name=worker-$1 host=$((10 + $1))
    ip netns add "$name"
    ip link add "$name" master lan up type veth peer eth0 netns "$name"
    ip -n "$name" address add "$NETWORK.$host/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" link set lo up
    ip -n "$name" route add default via "$NETWORK.1"

    write_config "$name" "$host" "$ENCRYPTED"
    printf 'masters: ["%s"]\ntoken: %s\nruntime: containerd\n' "$NETWORK.1:6443" "$(join_token worker)" >>"$DATA/$name.yaml"
    nsenter --net="/run/netns/$name" balsa worker --config "$DATA/$name.yaml" >"$DATA/$name.log" 2>&1 &
    PIDS[$name]=$!
    await kubectl wait --for=condition=Ready "node/$name" --timeout=0
    ctr --address "/run/balsa/$(runtime_tag "$name")/containerd.sock" --namespace k8s.io images import "$DATA/image.tar" >/dev/null
}

# ---------------------------------------------------------------------------------------------------------------------
# Contents

# Applies inputs/NAME.N.yaml for each level N up to that of the release.
apply_inputs() {
    local level file
    for ((level = 1; level <= LEVEL; level++)); do
        file=$HERE/inputs/$1.$level.yaml
        if [[ -e $file ]]; then
            await kubectl apply -f "$file"
        fi
    done
}

# A master writes its first checkpoint after 25,000 entries, which is too much to commit. A restore writes one at once.
write_checkpoint() {
    balsa backup save "$DATA/first.backup" >/dev/null
    stop_master master-1
    mv "$DATA/master-1" "$DATA/before-restore"
    balsa backup restore "$DATA/first.backup" --config "$DATA/master-1.yaml" >/dev/null
    start_master master-1
    await kubectl get namespace default
}

# The log then replaces one object of the checkpoint, and deletes another.
change_checkpointed_objects() {
    kubectl -n shop patch configmap settings --patch '{"data": {"greeting": "hello from the log"}}'
    kubectl -n shop delete configmap deleted-later
}

run_pods() {
    local source='emptyDir: {}'
    if ((LEVEL >= 2)); then
        source='persistentVolumeClaim: {claimName: notes}'
    fi
    sed "s/VOLUME_SOURCE}/$source}/" "$HERE/inputs/notes.yaml" | kubectl apply -f -
    await kubectl -n shop wait --for=condition=Ready pod/notes --timeout=0
    await kubectl -n shop exec notes -- sh -c 'echo "worth keeping" > /data/note'
}

annotation_matches() {
    kubectl -n shop get pvc "$1" -o json | jq -e --arg key "$2" ".metadata.annotations[\$key] | fromjson | debug | $3"
}

back_up_volume() {
    mkdir -p "$DATA/s3/backups"
    rclone serve s3 --config '' --addr "$NETWORK.1:9000" --auth-key test-id,test-key "$DATA/s3" >"$DATA/s3.log" 2>&1 &
    await grep -q 'Starting s3 server' "$DATA/s3.log"
    kubectl -n shop create secret generic backups \
        --from-literal="RESTIC_REPOSITORY=s3:http://$NETWORK.1:9000/backups/frozen" \
        --from-literal=RESTIC_PASSWORD=test-password \
        --from-literal=AWS_ACCESS_KEY_ID=test-id \
        --from-literal=AWS_SECRET_ACCESS_KEY=test-key
    kubectl -n shop annotate pvc notes balsa.dev/backup-secret=backups balsa.dev/backup-now=1
    await annotation_matches notes balsa.dev/backup-status '.succeededMs > 0'
}

deploy_project() {
    cp -r "$HERE/inputs/blog" "$DATA/blog"
    balsa deploy "$DATA/blog" --host blog.example.com
    if ((LEVEL >= 6)); then
        balsa app env set -n blog web:TITLE=frozen
    fi
}

# At the lowest rate, the first pass takes 200 s. The zeros take no room in the archive.
start_move() {
    await kubectl apply -f "$HERE/inputs/archive.yaml"
    await kubectl -n shop rollout status deployment/archive --timeout=1s
    kubectl -n shop exec deployment/archive -- dd if=/dev/zero of=/data/zeros bs=1M count=200
    start_worker 2
    balsa volume move shop/archive --to worker-2 --rate 1Mi --no-wait
    await annotation_matches archive balsa.dev/move-status '.phase == "Copying"'
    await compgen -G "$DATA/worker-2/volume-jobs/*.json"
}

# ---------------------------------------------------------------------------------------------------------------------
# Recording

# Prints every stored object as the release serves it. The other resources are computed, or are views of stored ones.
served_objects() {
    local resources
    resources=$(kubectl api-resources --verbs=list -o name |
        grep -vE '^componentstatuses$|\.(events|metrics)\.k8s\.io$' | paste -sd ,)
    kubectl get "$resources" --all-namespaces --show-managed-fields -o json |
        jq -cS '.items | sort_by(.apiVersion, .kind, .metadata.namespace, .metadata.name)[]'
}

# Copies the members' directories as a crash would leave them, without mounts, images and logs.
copy_members() {
    local name
    for name in "$@"; do
        kill -STOP "${PIDS[$name]}"
    done
    for name in "$@"; do
        rsync -aHS --one-file-system --no-specials --delete --exclude-from="$HERE/inputs/excluded.txt" \
            "$DATA/$name" "$DATA/copies/"
    done
    for name in "$@"; do
        kill -CONT "${PIDS[$name]}"
    done
}

# Fails if an object has changed meanwhile, so the list, the backup and the copies all have the same state.
capture() {
    served_objects >"$DATA/objects.jsonl" &&
        balsa backup save "$DATA/cluster.backup" &&
        copy_members "$@" &&
        served_objects | diff "$DATA/objects.jsonl" -
}

# Arguments: ARCHIVE MEMBER...
pack() {
    tar -C "$DATA/copies" --sort=name --numeric-owner --sparse -c "${@:2}" | xz >"$OUT/$1.tar.xz"
}

record_cluster() {
    step "creating objects, and a checkpoint of them"
    create_cluster "$ENCRYPTED"
    apply_inputs checkpoint
    write_checkpoint

    step "running pods"
    balsa dev image "$IMAGE" "$(command -v busybox)" --out "$DATA/image.tar" >/dev/null
    start_worker 1
    change_checkpointed_objects
    apply_inputs log
    run_pods
    local workers=(worker-1)
    if ((LEVEL >= 4)); then
        step "backing up a volume"
        back_up_volume
    fi
    if ((LEVEL >= 5)); then
        step "deploying a project"
        deploy_project
    fi
    if ((LEVEL >= 6)); then
        step "starting a move"
        start_move
        workers+=(worker-2)
    fi

    step "copying the data"
    await capture master-1 "${workers[@]}"
    pack master master-1
    pack workers "${workers[@]}"
    xz <"$DATA/cluster.backup" >"$OUT/cluster.backup.xz"
    xz <"$DATA/objects.jsonl" >"$OUT/objects.jsonl.xz"
}

has_three_voters() {
    balsa status -o json | jq -e '[.members[] | select(.voter)] | length == 3'
}

# These directories have a log from its first entry, and no checkpoint.
record_three_masters() {
    step "running three masters"
    create_cluster false
    local number
    for number in 2 3; do
        write_config "master-$number" "$number" false
        printf 'join: {server: "%s", token: "%s"}\n' "$NETWORK.1:6443" "$(join_token master)" >>"$DATA/master-$number.yaml"
        start_master "master-$number"
    done
    await has_three_voters
    apply_inputs checkpoint
    await capture master-1 master-2 master-3
    pack three-masters master-1 master-2 master-3
    xz <"$DATA/objects.jsonl" >"$OUT/three-masters.jsonl.xz"
}

# ---------------------------------------------------------------------------------------------------------------------
# Isolation

print_logs() {
    tail -n 20 "$DATA"/*.log /dev/null >&2
}

# Runs as process 1 of the new namespaces. Every process, mount and rule vanishes when it exits.
run_isolated() {
    local directory file number
    for directory in /run /var/lib/cni /var/lib/kubelet /var/log; do
        mkdir -p "$directory"
        mount -t tmpfs -o size=16G,mode=755 none "$directory"
    done
    mkdir -p "$DATA/bin"
    touch "$DATA/bin/balsa"
    mount --bind "$BINARY" "$DATA/bin/balsa"
    echo "nameserver $NETWORK.53" >"$DATA/resolv.conf"
    echo 00000000000000000000000000000001 >"$DATA/machine-id"
    for file in resolv.conf machine-id; do
        if [[ -e /etc/$file ]]; then
            mount --bind "$DATA/$file" "/etc/$file"
        fi
    done
    hostname frozen
    ip link set lo up
    ip link add lan up address 02:00:00:00:00:01 type bridge
    for number in 1 2 3; do
        ip address add "$NETWORK.$number/24" dev lan
    done

    cd "$DATA"
    export PATH=$DATA/bin:$PATH HOME=$DATA KUBECONFIG=$DATA/master-1/admin.kubeconfig
    # Encrypted data does not compress, so levels 3 to 5 stand for the clusters that have turned it off.
    ENCRYPTED=false
    if ((LEVEL == 2 || LEVEL >= 6)); then
        ENCRYPTED=true
    fi
    trap print_logs EXIT
    "$1"
    trap - EXIT
}

isolate() {
    env -i PATH="$PATH" BINARY="$BINARY" LEVEL="$LEVEL" OUT="$OUT" \
        unshare --mount --net --uts --pid --fork --kill-child --mount-proc "$HERE/record.sh" --isolated "$1"
}

# The workers' cgroups are all that outlives the namespaces.
clean_up() {
    local name tag
    for name in worker-1 worker-2; do
        tag=$(runtime_tag "$name")
        find /sys/fs/cgroup -depth -type d \( -path "*/balsa/$tag" -o -path "*/balsa/$tag/*" \) -delete
    done
    rm -rf "$OUT"
}

main() {
    (($# == 1 || $# == 2)) || fail "usage: record.sh BINARY [LEVEL]"
    ((EUID == 0)) || fail "run this as root; it starts containers"
    local program
    for program in busybox containerd ctr ip jq kubectl nft rclone restic rsync xz; do
        command -v "$program" >/dev/null || fail "$program is not in PATH"
    done
    BINARY=$(realpath "$1")
    local reported
    reported=$("$BINARY" version -o json 2>/dev/null | jq -r '.featureLevel // empty') || true
    LEVEL=${2:-$reported}
    [[ $LEVEL =~ ^[1-9][0-9]*$ ]] || fail "cannot find the feature level of $1; pass it as the second argument"
    [[ ${reported:-$LEVEL} == "$LEVEL" ]] || fail "$1 has feature level $reported, not $LEVEL"
    local target=$HERE/level-$LEVEL
    [[ ! -e $target ]] || fail "$target exists; the data of a release is recorded only once"

    # Another recording, or the test, would use the same cgroups.
    exec 9</sys/fs/cgroup
    flock --timeout "$WAIT_MAX_S" 9 || fail "another recording, or the test of the frozen workers, is running"
    OUT=$(mktemp -d)
    trap clean_up EXIT
    isolate record_cluster
    if ((LEVEL == 2)); then
        isolate record_three_masters
    fi
    mkdir "$target"
    cp "$OUT"/* "$target"
    du -h --apparent-size "$target"/*
}

if [[ ${1:-} == --isolated ]] && (($$ == 1)); then
    run_isolated "$2"
else
    main "$@"
fi
