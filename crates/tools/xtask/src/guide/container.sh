#!/bin/bash
# container.sh one|three: runs clusters in the containers of a Docker Engine, from the network of that engine.
# BALSA, COMPOSE, IMAGE_ARCHIVE and SOURCE name the binary, Docker Compose, the image and the repository.
set -Eeuo pipefail
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
export KUBECONFIG=$PWD/output/kubeconfig HOME=$PWD/home
mkdir output home images manifests
chown 1000:1000 output

fail() {
    echo "failed in line $1" >&2
    for container in $(docker ps -aq); do docker logs --tail 30 "$container" >&2; done
    kubectl get nodes,pods -o wide --request-timeout 3s >&2 || true
}
trap 'fail $LINENO' ERR

eventually() {
    local deadline=$((SECONDS + 90))
    until "$@" >last 2>&1; do
        ((SECONDS < deadline)) || { cat last >&2; return 1; }
        sleep 0.2
    done
}
has_ready_lines() { [ "$(docker logs "$1" 2>&1 | grep -c '^Balsa is ready')" = "$2" ]; }
prints() { "${@:2}" | grep "$1"; }
serves() { prints "$1" curl -fsS -m 3 -H 'Host: site.test' "http://127.0.0.1:$2/"; }

docker load -q -i "$IMAGE_ARCHIVE"
"$BALSA" dev image registry.local/busybox:1 /bin/busybox --out images/busybox.tar
mkdir site
cp /bin/busybox site
echo hello >site/index.html
cat >site/Dockerfile <<'END'
FROM scratch
COPY busybox index.html /
EXPOSE 8080
CMD ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/"]
END
deploy() { (cd site && DOCKER_BUILDKIT=0 "$BALSA" deploy --builder docker --host site.test); }

one() {
    cat >manifests/writer.yaml <<'END'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: default}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer, namespace: default}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
    - name: writer
      image: registry.local/busybox:1
      command: [sh, -c, 'trap "echo stopped >>/data/log; exit" TERM; sleep 9999 & wait']
      volumeMounts: [{name: data, mountPath: /data}]
END
    start() {
        docker run -d --name one --privileged --memory 2g -p 127.0.0.1:16443:6443 -p 127.0.0.1:8080:80 -v data:/var/lib/balsa \
            -v "$PWD/output:/output" -v "$PWD/images:/images" -v "$PWD/manifests:/manifests" "$@" balsa \
            --published 127.0.0.1:16443 --alt-name api.test --manifests /manifests --image-archives /images
        eventually has_ready_lines one 1
    }
    if docker run --rm balsa 2>unprivileged; then false; fi
    grep -e --privileged unprivileged
    echo 'clusters: [{name: other}]' >"$KUBECONFIG"
    if docker run --rm --privileged -v "$PWD/output:/output" balsa 2>foreign; then false; fi
    grep 'was not replaced' foreign
    rm "$KUBECONFIG"
    start --hostname 123456789012
    [ "$(stat -c %u:%a "$KUBECONFIG")" = 1000:600 ]
    if docker logs one 2>&1 | grep -E 'balsa\.(master|worker)\.'; then false; fi
    prints 2097152Ki kubectl --tls-server-name api.test get nodes -o 'jsonpath={..capacity.memory}'
    eventually kubectl exec writer -- nslookup -type=a kubernetes.default.svc.cluster.local
    deploy
    eventually serves hello 8080

    docker exec one sh -c "kill -KILL \$(ps -o pid,args | awk '/balsa [mw].* --config/ && !/awk/ {print \$1}')"
    eventually prints 'worker has exited' sh -c 'docker logs one 2>&1'
    eventually kubectl exec writer -- true
    docker restart -t 60 one
    eventually has_ready_lines one 2
    eventually prints stopped kubectl exec writer -- cat /data/log

    # A new container has another host name.
    docker rm -f one
    start --init
    docker exec one balsa status -o json | jq -e '.margin == 0'
    eventually prints stopped kubectl exec writer -- cat /data/log
    eventually serves hello 8080
}

three() {
    export BALSA_OUTPUT=$PWD/output
    compose() { "$COMPOSE" --progress quiet -f "$SOURCE/cluster-configs/containers/compose.yaml" "$@"; }
    address() { docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "balsa-$1-1"; }
    has_voters() { "$BALSA" status -o json | jq -e '[.members[] | select(.voter and .reachable and .caughtUp)] | length == 3'; }
    write() { echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: $1}}" | "$BALSA" apply -f -; }
    all_serve() { for port in 8081 8082 8083; do eventually serves hello $port; done; }
    compose up -d --wait
    eventually has_voters
    deploy
    all_serve

    leader=$("$BALSA" status -o json | jq -r .leader)
    compose kill "$leader"
    eventually write after-kill
    compose start "$leader"
    eventually has_voters

    # Docker assigns addresses in the order of the starts.
    before=$(address host-1)
    order=$(for host in host-1 host-2 host-3; do echo "$(address $host) $host"; done | sort | awk '{print $2}' | tr '\n' ' ')
    read -r first second third <<<"$order"
    compose kill
    for host in "$second" "$third" "$first"; do docker start "balsa-$host-1"; done
    [ "$(address host-1)" != "$before" ]
    eventually has_voters
    "$BALSA" get configmap after-kill
    all_serve

    # A container that has lost its volume joins again, also if it had created the cluster.
    compose rm -fs "$leader"
    docker volume rm "balsa_$leader"
    compose up -d --wait
    eventually has_voters
    "$BALSA" get configmap after-kill
}

case $1 in
    one) one ;;
    three) three ;;
esac
