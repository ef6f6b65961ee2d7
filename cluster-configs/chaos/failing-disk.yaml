# Fails the leader's disk, then a follower's, so that every write and sync returns an error. Requires root.
name: failing-disk
description: Nothing reaches the disk any more while the master runs; it ends or falls silent, and others lead.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: failing-disk, target: leader, every: 15s..20s, for: 2s..3s, first: 2s}
- {fault: failing-disk, target: follower, every: 15s..20s, for: 2s..3s, first: 7s}
workload: {writes: 200, reads: 20, watchers: 3}
