# Kills and partitions workers while pods are scheduled. No pod may be bound twice, and a Deployment must have all its
# replicas at the end.
name: workers
description: A worker, and now and then the leader, are killed while pods are created, bound and deleted.
cluster: {masters: 3, workers: 3}
duration: 3m
faults:
- {fault: kill, target: worker, every: 10s..15s, for: 2s..6s, first: 3s}
- {fault: kill, target: leader, every: 10s..15s, for: 1s..2s, first: 8s}
- {fault: cut, target: worker, every: 20s..30s, for: 2s..6s, first: 13s}
workload: {writes: 50, reads: 10, watchers: 3, pods: 5, deployment: 3}
