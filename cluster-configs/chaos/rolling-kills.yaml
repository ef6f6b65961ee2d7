# Kills or gracefully stops one random master at a time.
name: rolling-kills
description: Any one master is killed or stopped; leadership is handed over before a stop.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: kill, target: master, every: 6s..10s, for: 1s..2s, first: 2s}
- {fault: stop, target: master, every: 6s..10s, for: 1s..2s, first: 4s}
workload: {writes: 200, reads: 20, watchers: 3}
