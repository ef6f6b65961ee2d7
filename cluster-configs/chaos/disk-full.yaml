# Fills the leader's disk, then a follower's. Requires root, because the disks are file systems on loop devices.
name: disk-full
description: The disk is filled; a master that ended of it is started once there is space again.
cluster: {masters: 3, workers: 0}
duration: 2m
faults:
- {fault: full-disk, target: leader, every: 20s, for: 4s..6s, first: 2s}
- {fault: full-disk, target: follower, every: 20s, for: 4s..6s, first: 12s}
# The log reuses its existing files, so only large values make it need new space during a fault.
workload: {writes: 50, keys: 16, reads: 2, watchers: 2, size: 131072}
