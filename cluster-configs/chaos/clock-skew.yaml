# Runs a master with its clock one hour ahead, then a master with its clock one hour behind.
name: clock-skew
description: A master is started with a clock that is off, and later with the right one.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: clock-skew, target: leader, seconds: 3600, every: 20s, for: 4s..6s, first: 2s}
- {fault: clock-skew, target: master, seconds: -3600, every: 20s, for: 4s..6s, first: 12s}
workload: {writes: 200, reads: 50, watchers: 3, through: any}
