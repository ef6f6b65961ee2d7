# Mixes the accidents of operators with kills. Each member must notice its accident, and work again after the remedy.
name: accidents
description: Members lose their disk or address, return from snapshots and are cloned, while others are killed.
cluster: {masters: 3, workers: 2}
duration: 5m
rest: 3s
faults:
- {fault: missing-disk, target: master, first: 1s, every: 50s..60s, for: 1s..3s}
- {fault: reverted-snapshot, target: follower, first: 2s, every: 50s..60s, for: 1s}
- {fault: clone, target: worker, first: 3s, every: 50s..60s, for: 1s}
- {fault: changed-address, target: master, first: 4s, every: 50s..60s, for: 1s..3s}
- {fault: kill, target: leader, first: 5s, every: 25s..30s, for: 1s..2s}
- {fault: changed-address, target: worker, first: 6s, every: 50s..60s, for: 2s..6s}
- {fault: kill, target: worker, first: 7s, every: 50s..60s, for: 1s..3s}
workload: {writes: 50, reads: 10, watchers: 3, pods: 2, deployment: 3}
