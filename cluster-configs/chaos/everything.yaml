# Three hosts with both roles run a project that is deployed again and again, and a database with backups, while hosts
# crash, members are killed and cut off, and the CA is rotated. Needs root, containerd, buildah, curl, kubectl, openssl,
# pebble, PostgreSQL, restic, and rclone 1.65 or newer. The ACME and S3 servers listen only on the cluster's link.
name: everything
description: An application's ordinary life goes on beside crashes, kills, cuts and a CA rotation, and leaves nothing behind.
cluster: {masters: 3, workers: 3, sharedHosts: true, encrypted: true}
duration: 15m
rest: 5s
application:
  namespace: shop
  setup: everything/run.sh setup
  tasks:
  - {name: deploy, run: everything/run.sh deploy, every: 10s}
  - {name: insert, run: everything/run.sh insert, every: 200ms}
  - {name: https, run: everything/run.sh https, every: 2s}
  - {name: rotate, run: everything/run.sh rotate, every: 3m}
  verify: everything/run.sh verify
  teardown: everything/run.sh teardown
  probes:
  - {name: ingress, url: "http://plain.example/", ingress: plain, rate: 10, contains: release}
  - {name: service, url: "http://web:8080/", service: web, from: app=client, rate: 10, contains: release}
  - {name: pool, url: "http://pool/", service: pool, rate: 10, timeout: 4s, contains: release}
faults:
- {fault: crash, target: worker, every: 50s..90s, for: 2s..20s}
- {fault: crash, target: leader, every: 90s..150s, for: 2s..20s}
- {fault: crash, target: worker, every: 3m..4m, for: 35s..45s}
- {fault: kill, target: leader, every: 40s..80s, for: 1s..5s}
- {fault: kill, target: worker, every: 40s..80s, for: 1s..10s}
- {fault: cut, target: worker, every: 70s..130s, for: 1s..15s}
workload: {writes: 10, reads: 1}
limits: {failedRequests: 2%, memoryGrowth: 20%, converges: 90s}
