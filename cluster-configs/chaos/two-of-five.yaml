# Kills, pauses or partitions two of five masters at once. The other three must continue to serve.
name: two-of-five
description: Any two of five masters are killed, frozen, or cut off together.
cluster: {masters: 5, workers: 0}
duration: 3m
faults:
- {fault: kill, target: {any: 2, of: masters}, every: 15s..20s, for: 2s..4s, first: 2s}
- {fault: pause, target: {any: 2, of: masters}, every: 15s..20s, for: 2s..4s, first: 8s}
- {fault: cut, target: {any: 2, of: masters}, every: 15s..20s, for: 2s..4s, first: 14s}
workload: {writes: 200, reads: 20, watchers: 5}
