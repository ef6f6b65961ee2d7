# Simulates a power failure: a master loses all unsynced data, including the tail of its journal. Requires root.
name: power-cut
description: The leader's file system is shut down without a flush, its process killed, the disk mounted anew.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: power-cut, target: leader, every: 8s..12s, for: 1s..3s, first: 2s}
- {fault: power-cut, target: masters, every: 30s, for: 1s, first: 15s}
workload: {writes: 200, reads: 20, watchers: 3}
