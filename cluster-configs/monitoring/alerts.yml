# Prometheus alert rules for the jobs of prometheus.yml.
groups:
  - name: balsa
    rules:
      - alert: BalsaNoLeader
        expr: max(balsa_raft_has_leader) == 0 or absent(balsa_raft_has_leader)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader and accepts no writes.
          description: Start the masters that are down. If a majority is lost, see "Recover from quorum loss" in docs/operations/runbooks.md.
      # A problem opens only after its fault has lasted, so these two need no `for`.
      - alert: BalsaProblemCritical
        expr: max by (namespace, problem, reason) (balsa_problem{severity="critical", silenced="false"}) == 1
        labels: {severity: critical}
        annotations:
          summary: The problem {{ $labels.namespace }}/{{ $labels.problem }} is open, with the reason {{ $labels.reason }}.
          description: Run `balsa problems -n {{ $labels.namespace }}` for its cause and remedy.
      - alert: BalsaProblemWarning
        expr: max by (namespace, problem, reason) (balsa_problem{severity="warning", silenced="false"}) == 1
        labels: {severity: warning}
        annotations:
          summary: The problem {{ $labels.namespace }}/{{ $labels.problem }} is open, with the reason {{ $labels.reason }}.
          description: Run `balsa problems -n {{ $labels.namespace }}` for its cause and remedy.
      - alert: BalsaMasterDown
        expr: up{job="balsa-masters"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Master {{ $labels.instance }} is unreachable.
          description: The cluster tolerates one failure fewer. Start or replace the master.
      - alert: BalsaNoMargin
        expr: max(balsa_raft_failures_tolerated) < 1 and max(count by (instance) (balsa_raft_voter_caught_up)) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The next master that fails stops all writes.
          description: Run `balsa status`, and repair the masters that are not reachable or not caught up.
      - alert: BalsaClockSkew
        expr: abs(balsa_clock_timestamp_seconds - timestamp(balsa_clock_timestamp_seconds)) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The clock of master {{ $labels.instance }} differs from that of Prometheus by {{ $value }} s.
          description: Correct the clock, and enable time synchronization.
      - alert: BalsaFollowerLag
        expr: max by (member) (balsa_raft_follower_lag_entries) > 1000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Master {{ $labels.member }} is {{ $value }} entries behind the leader.
          description: Check its disk and its network connection.
      - alert: BalsaSlowFsync
        expr: histogram_quantile(0.99, rate(balsa_disk_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: One in a hundred log writes on {{ $labels.instance }} takes more than 250 ms.
          description: Move the data directory to a faster or less busy disk.
      - alert: BalsaCertificateExpiring
        expr: balsa_certificate_expiration_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires in less than 7 days.
          description: Masters and workers renew their certificates earlier than this. Check the log of this member.
      - alert: BalsaBackupOverdue
        expr: abs(time() - max(balsa_backup_last_success_timestamp_seconds)) > 2 * max(balsa_backup_interval_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No scheduled backup has been written for two intervals.
          description: Run `balsa status` to see the last failure.
      - alert: BalsaVolumeBackupOverdue
        expr: time() > max by (namespace, persistentvolumeclaim) (balsa_volume_backup_deadline_timestamp_seconds)
        labels: {severity: warning}
        annotations:
          summary: The backup of claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} is overdue.
          description: Run `kubectl describe pvc` to see the last failure.
      - alert: BalsaVolumeBackupCheckFailed
        expr: max by (namespace, persistentvolumeclaim) (balsa_volume_backup_check_failed) == 1
        labels: {severity: critical}
        annotations:
          summary: The backups of claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} may be damaged.
          description: Run `kubectl describe pvc` to see the result of the check.
      - alert: BalsaNodeDown
        expr: max by (node) (balsa_node_ready) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} is not ready.
          description: Run `kubectl describe node {{ $labels.node }}`.
      - alert: BalsaTunnelDown
        expr: balsa_tunnel_peers{path="unreachable"} > 0 or balsa_tunnel_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Worker {{ $labels.instance }} has no encrypted path to another node.
          description: Run `balsa network status`, and `balsa doctor` on both nodes.
