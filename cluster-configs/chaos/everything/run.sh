#!/bin/bash
# The commands of everything.yaml. `balsa chaos` sets BALSA, KUBECONFIG and REPORT.
set -euo pipefail

here=$(dirname "$(realpath "$0")")
work=$REPORT/work
cluster=$(dirname "$KUBECONFIG")
link=10.128.$(sed -n 's/.*"slot": \([0-9]*\).*/\1/p' "$cluster/topology.json")
# This machine, and the first host.
host=$link.254
proxy=$link.11
export CONTAINERS_STORAGE_CONF=$work/storage.conf PGCONNECT_TIMEOUT=2

kube() { kubectl --cache-dir "$work/kubectl" --request-timeout 10s -n shop "$@"; }
sql() { timeout 10 psql -h "$(cat "$work/database")" -U app -d postgres -qAtc "$1"; }

# Tries a command for about two minutes.
retry() {
    local deadline=$((SECONDS + 120))
    until "$@" 2>"$work/error"; do
        if ((SECONDS > deadline)); then
            echo "$1: $(cat "$work/error")" >&2
            return 1
        fi
        sleep 1
    done
}

serve() {
    setsid "$@" >"$work/$1.log" 2>&1 </dev/null &
    echo $! >>"$work/servers"
}

start_servers() {
    mkdir -p s3/backups
    serve rclone serve s3 --config "" --addr "$host:9000" --auth-key "shop,$1" s3
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -keyout key -out cert \
        -addext "subjectAltName=IP:$host" -addext basicConstraints=CA:FALSE 2>/dev/null
    cat >pebble.json <<END
{"pebble": {"listenAddress": "$host:14000", "managementListenAddress": "$host:15000", "certificate": "cert",
  "privateKey": "key", "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 420}}
END
    serve pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6= "-defaultIPv4=$proxy" \
        "-dns01=$host:8053" "-management=$host:8055"
    PEBBLE_VA_NOSLEEP=1 serve pebble -config=pebble.json "-dnsserver=$host:8053"
    retry curl -fsS --noproxy '*' --cacert cert -o root "https://$host:15000/roots/0"
    kube -n kube-system create configmap balsa-edge "--from-literal=acmeDirectory=https://$host:14000/dir" \
        --from-file=acmeCA=cert
}

prepare_project() {
    printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/images"\nrunroot = "%s/run"\n' "$work" "$work" >storage.conf
    mkdir -p shop/root/www
    cp "$here/compose.yaml" "$here/Dockerfile" shop
    { echo /bin/busybox; ldd /bin/busybox 2>/dev/null | grep -o '/[^ ]*' || true; } | xargs cp -L --parents -t shop/root
}

find_database() {
    kube get service db -o 'jsonpath={.status.loadBalancer.ingress[0].ip}' >"$work/database"
    sql 'create table if not exists events (id bigint primary key)'
}

setup() {
    mkdir -p "$work"
    cd "$work"
    local password lib
    password=$(openssl rand -hex 16)
    lib=$(find /usr/lib/postgresql -mindepth 1 -maxdepth 1 | sort -V | tail -1)
    start_servers "$password"
    "$BALSA" dev image --dir "$cluster" registry.local/postgresql:1 /bin/busybox --add "$lib/bin/postgres" \
        --add "$lib/bin/initdb" --add "$lib/lib/plpgsql.so" --add "$lib/lib/dict_snowball.so" \
        --add "${lib/lib/share}" --add /usr/share/zoneinfo/UTC
    prepare_project
    deploy --host shop.example=web --health-path /
    sed "s|@HOST@|$host|; s|@PASSWORD@|$password|; s|@BIN@|$lib/bin|" "$here/objects.yaml" | kube apply -f -
    retry find_database
    retry https
}

deploy() {
    echo "release $(date +%s%N)" >"$work/shop/root/www/index.html"
    "$BALSA" deploy "$work/shop" -n shop --builder buildah --timeout 60 "$@" 2>&1 | tee -a "$work/deploy.log" >&2
}

insert() {
    local id
    id=$(date +%s%N)
    sql "insert into events values ($id)"
    echo "$id" >>"$work/acknowledged"
}

https() {
    curl -fsS --noproxy '*' -m 3 --cacert "$work/root" --connect-to "::$proxy:" https://shop.example/
}

rotate() {
    "$BALSA" ca rotate --pod-wait 5s --timeout 45s
}

serves_the_latest_release() {
    https | diff - "$work/shop/root/www/index.html" >&2
}

has_a_backup() {
    kube get pvc data-db-0 -o 'jsonpath={.metadata.annotations.balsa\.dev/backup-status}' | tee /dev/stderr |
        grep '"backups":\[{' >/dev/null
}

verify() {
    retry sql 'select id from events' >"$work/rows"
    if grep -vxFf "$work/rows" "$work/acknowledged" >"$work/lost"; then
        echo "$(wc -l <"$work/lost") acknowledged rows are lost, such as $(head -1 "$work/lost")" >&2
        return 1
    fi
    deploy
    retry serves_the_latest_release
    retry has_a_backup
}

teardown() {
    local status=0
    kube delete namespace shop --ignore-not-found --request-timeout 0 --timeout 2m || status=$?
    kube -n kube-system delete configmap balsa-edge --ignore-not-found || status=$?
    if [ -f "$work/servers" ]; then xargs kill <"$work/servers" || true; fi
    rm -rf "$work/servers" "$work/s3" "$work/images" "$work/run" "$work/kubectl" "$work/shop"
    return $status
}

case ${1-} in
setup) setup ;;
deploy) deploy ;;
insert) insert ;;
https) https ;;
rotate) rotate ;;
verify) verify ;;
teardown) teardown ;;
*)
    echo "usage: $0 setup|deploy|insert|https|rotate|verify|teardown" >&2
    exit 2
    ;;
esac
