# Repeatedly stalls every master's disk for 50 ms. The leader must not change. Requires root.
name: slow-disks
description: All masters write to disks on which a sync takes up to 50 ms, with the profile for such disks.
cluster: {masters: 3, workers: 0, profile: slow-disk}
duration: 2m
faults:
- {fault: slow-disk, target: masters, stall: 50ms, every: 20s, for: 19s, first: 500ms}
workload: {writes: 100, reads: 10, watchers: 3}
limits: {leaderChanges: 0}
