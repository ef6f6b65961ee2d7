# Corrupts the storage of one stopped master at a time. The master must reject the corrupt data and report the repair
# procedure. It is then replaced.
name: bit-flip
description: A master is killed and started with bits of its storage inverted; it is emptied and joins anew.
cluster: {masters: 3, workers: 0}
duration: 5m
rest: 3s
faults:
- {fault: bit-flip, target: leader, bits: 1, first: 1s, every: 15s..20s, for: 2s}
- {fault: bit-flip, target: follower, bits: 64, first: 2s, every: 15s..20s, for: 2s}
workload: {writes: 200, reads: 20, watchers: 3}
