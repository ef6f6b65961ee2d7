# Transfers leadership repeatedly, sometimes just as a follower is killed. Clients should not be affected.
name: hand-over
description: The leader hands leadership over; followers are killed and started meanwhile.
cluster: {masters: 3, workers: 0}
duration: 2m
together: 2
faults:
- {fault: transfer, target: leader, every: 1s..2s, for: recovered, first: 1s}
- {fault: kill, target: follower, every: 8s..12s, for: 1s, first: 2s}
workload: {writes: 200, reads: 20, watchers: 3}
