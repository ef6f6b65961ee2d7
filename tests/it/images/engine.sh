#!/bin/bash
# engine.sh DIRECTORY [FLAG]...: runs a Docker Engine with these flags until standard input closes.
# It has its own processes, mounts and cgroups, and the caller's network. It prints its process ID once it is ready.
set -euo pipefail
export DIRECTORY=$1
shift
cgroups=() outer=

clean_up() {
    set +e
    if [ -n "$outer" ]; then
        # All processes and mounts of a PID namespace are gone when its first process is.
        pkill -KILL -P "$outer"
        wait "$outer"
    fi
    for cgroup in "${cgroups[@]}"; do find "$cgroup" -depth -type d -exec rmdir {} +; done
}
trap clean_up EXIT
trap 'exit 1' INT TERM HUP

while IFS=: read -r _ controllers path; do
    root=/sys/fs/cgroup/${controllers#name=}
    if [ -z "$controllers" ] && [ -d "${root}unified" ]; then root+=unified; fi
    cgroup=$root${path%/}/balsa-docker-$$
    mkdir "$cgroup"
    cgroups+=("$cgroup")
    if [ "$controllers" = cpuset ]; then
        for file in cpuset.cpus cpuset.mems; do cat "$cgroup/../$file" >"$cgroup/$file"; done
    fi
done </proc/self/cgroup

mkdir -p "$DIRECTORY"/{etc,work,certs.d}
echo '{}' >"$DIRECTORY/daemon.json"
start=$(
    cat <<'END'
grep -E '^\S+ /sys/fs/cgroup\S* cgroup2? ' /proc/mounts >"$DIRECTORY/cgroups"
while read -r _ at type options _; do umount "$at"; mount -t "$type" -o "$options" cgroup "$at"; done <"$DIRECTORY/cgroups"
mount -t tmpfs run /run
mount -t tmpfs opt /opt
mount -t overlay etc -o "lowerdir=/etc,upperdir=$DIRECTORY/etc,workdir=$DIRECTORY/work" /etc
mkdir -p /etc/docker
ln -sfn "$DIRECTORY/certs.d" /etc/docker/certs.d
# Unknown names must not be forwarded to the host's resolver.
rm -f /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
ip link set lo up
exec dockerd --config-file "$DIRECTORY/daemon.json" --data-root "$DIRECTORY/data" -H "$DOCKER_HOST" \
    --exec-opt native.cgroupdriver=cgroupfs "$@"
END
)
(
    for cgroup in "${cgroups[@]}"; do echo $BASHPID >"$cgroup/cgroup.procs"; done
    exec unshare --mount --cgroup --pid --fork --kill-child --mount-proc bash -ec "$start" bash "$@"
) >"$DIRECTORY/engine.log" 2>&1 </dev/null &
outer=$!
until docker version >/dev/null 2>&1; do
    if ! kill -0 $outer || ((SECONDS > 60)); then
        tail "$DIRECTORY/engine.log" >&2
        exit 1
    fi
    sleep 0.3
done
pgrep -P $outer
cat >/dev/null
