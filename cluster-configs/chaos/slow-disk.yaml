# Repeatedly stalls the leader's disk for 50 ms, then a follower's. Requires root.
name: slow-disk
description: Every write of the disk waits for the end of a stall; fsync takes up to 50 ms.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: slow-disk, target: leader, stall: 50ms, every: 20s, for: 5s..8s, first: 2s}
- {fault: slow-disk, target: follower, stall: 50ms, every: 20s, for: 5s..8s, first: 12s}
workload: {writes: 200, reads: 20, watchers: 3}
