# Kills the leader repeatedly while clients write, read and watch through the surviving masters.
name: leader-kill
description: The leader is killed (SIGKILL) and started again a few seconds later.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: kill, target: leader, every: 5s..10s, for: 1s..3s, first: 2s}
workload: {writes: 200, reads: 20, watchers: 3}
