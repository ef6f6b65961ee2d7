# Pauses the leader. It neither exits nor responds, and it resumes unaware that it is no longer the leader.
name: pause-leader
description: The leader is frozen (SIGSTOP) and thawed (SIGCONT) some seconds later.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: pause, target: leader, every: 6s..10s, for: 1s..4s, first: 2s}
workload: {writes: 200, reads: 50, watchers: 3, through: any}
