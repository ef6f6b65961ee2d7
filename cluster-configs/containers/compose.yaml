# Three containers, each with a master and a worker. docs/operations/container.md explains how to use them.
name: balsa

x-host: &host
  image: balsa
  pull_policy: never
  privileged: true
  command:
    - --cluster-file=/shared/cluster.json
    - --published=127.0.0.1:6443
    - --published=127.0.0.1:6444
    - --published=127.0.0.1:6445
  # The pods get this time to stop.
  stop_grace_period: 100s
  healthcheck:
    test: [CMD, test, -e, /run/balsa/ready]
    interval: 2s
    start_period: 5m

services:
  host-1:
    <<: *host
    hostname: host-1
    ports: ["127.0.0.1:6443:6443", "127.0.0.1:8081:80"]
    volumes: [host-1:/var/lib/balsa, shared:/shared, "${BALSA_OUTPUT:-.}:/output"]
  host-2:
    <<: *host
    hostname: host-2
    ports: ["127.0.0.1:6444:6443", "127.0.0.1:8082:80"]
    volumes: [host-2:/var/lib/balsa, shared:/shared, "${BALSA_OUTPUT:-.}:/output"]
  host-3:
    <<: *host
    hostname: host-3
    ports: ["127.0.0.1:6445:6443", "127.0.0.1:8083:80"]
    volumes: [host-3:/var/lib/balsa, shared:/shared, "${BALSA_OUTPUT:-.}:/output"]

volumes:
  host-1:
  host-2:
  host-3:
  shared:
