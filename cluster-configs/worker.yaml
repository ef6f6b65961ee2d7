# A worker. One reachable master is enough; the worker fails over between those that are listed.
name: worker-1
# Must differ from the data directory of a master on the same host.
dataDir: /var/lib/balsa-worker
address: 10.0.0.11
masters: ["10.0.0.1:6443", "10.0.0.2:6443", "10.0.0.3:6443"]
token: PASTE-THE-WORKER-TOKEN-OF-balsa-token
# containerd, process or auto. auto selects containerd for root, and otherwise process, which provides no isolation.
# The worker runs its own containerd unless runtimeSocket names an external one.
runtime: auto
labels:
  topology.kubernetes.io/zone: a
taints: []
reserved:
  cpu: 100m
  memory: 256Mi
maxPods: 110
# Unused images are removed when disk usage exceeds highPercent, until it is below lowPercent.
images:
  highPercent: 85
  lowPercent: 80
  minAgeSeconds: 120
