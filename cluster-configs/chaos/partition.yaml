# Isolates the leader from the network, then a follower. Requires root, because each member needs a network namespace.
name: partition
description: The leader or a follower is cut off from everybody, clients included.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: cut, target: leader, every: 8s..12s, for: 2s..4s, first: 2s}
- {fault: cut, target: follower, every: 8s..12s, for: 2s..4s, first: 7s}
workload: {writes: 200, reads: 20, watchers: 3}
