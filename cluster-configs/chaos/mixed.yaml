# Injects a mix of faults into three masters, one at a time. The cluster has several workers, so that a pod that is
# bound twice can be detected. Requires root.
name: mixed
description: Kills, stops, freezes, cuts, slow and full disks, power cuts and wrong clocks, of any one master.
cluster: {masters: 3, workers: 3}
duration: 5m
faults:
- {fault: kill, target: leader, every: 10s..20s, for: 500ms..2s}
- {fault: stop, target: leader, every: 20s..40s, for: 500ms..2s}
- {fault: pause, target: leader, every: 15s..30s, for: 500ms..3s}
- {fault: cut, target: master, every: 15s..30s, for: 1s..3s}
- {fault: kill, target: {any: 2, of: masters}, every: 40s..60s, for: 1s..2s}
- {fault: power-cut, target: master, every: 20s..40s, for: 500ms..2s}
- {fault: power-cut, target: masters, every: 60s..90s, for: 1s}
- {fault: full-disk, target: master, every: 40s..60s, for: 4s..10s}
- {fault: slow-disk, target: master, stall: 50ms, every: 30s..60s, for: 2s..5s}
- {fault: clock-skew, target: master, seconds: 3600, every: 40s..60s, for: 2s..4s}
# The log reuses its existing files. With 1 KiB values, it needs new space during some of the full-disk faults.
workload: {writes: 200, size: 1024, reads: 20, watchers: 3, pods: 2}
