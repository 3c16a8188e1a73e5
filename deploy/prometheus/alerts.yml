# Prometheus alerting rules for a scrape job named "lockstep". docs/guides/operations.md#alerts explains each alert.
# Only the severity "critical" should page. Each runbook_url is a page of the manual.
# docs/reference/faults.md#conditions lists the values of lockstep_condition. Nodes of version 0.6.0 lack that metric, so
# the rules also read the older ones.
groups:
  - name: lockstep
    rules:
      # Service discovery drops a pod that is deleted or pending. Such a pod has no series, not even `up`.
      - alert: LockstepUnavailable
        expr: absent(lockstep_ready == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node can serve clients, or Prometheus finds none"
          runbook_url: docs/guides/operations.md#recover
      - alert: LockstepNoLeader
        expr: max by (job) (lockstep_cluster_accepts_requests) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "No member accepts requests"
          runbook_url: docs/guides/operations.md#recover
      - alert: LockstepDiverged
        expr: >-
          lockstep_cluster_peer_diverged == 1 or lockstep_cluster_fenced == 1
          or on (job, instance) lockstep_condition{name="fenced"} == 1
        labels: {severity: critical}
        annotations:
          summary: "A member's state has diverged"
          runbook_url: docs/guides/operations.md#divergence
      - alert: LockstepDataLost
        expr: >-
          lockstep_cluster_data_lost == 1 or (lockstep_cluster_data_losses_total > 0 unless lockstep_cluster_data_losses_total offset 10m > 0)
          or on (job, instance) lockstep_condition{name="lost_writes"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that acknowledged writes may be lost"
          runbook_url: docs/guides/operations.md#lost-data-directory
      - alert: LockstepFilesGone
        expr: lockstep_condition{name="files_gone"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The data directory of {{ $labels.instance }} is gone; do not stop the node"
          runbook_url: docs/guides/operations.md#lost-data-directory
      - alert: LockstepHalted
        expr: >-
          lockstep_halted == 1
          or on (job, instance) lockstep_condition{name=~"halted|wide_ban"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has halted before a handler that crashes, or bans it for all users or actors"
          runbook_url: docs/guides/operations.md#halted-node
      - alert: LockstepDiskFull
        expr: >-
          lockstep_disk_full == 1
          or on (job, instance) lockstep_condition{name="disk_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          runbook_url: docs/guides/operations.md#full-disk
      - alert: LockstepMemoryFull
        expr: >-
          lockstep_memory_full == 1
          or on (job, instance) lockstep_condition{name="memory_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The memory of {{ $labels.instance }} is full, so requests are rejected"
          runbook_url: docs/guides/operations.md#full-memory
      - alert: LockstepStateCorrupt
        expr: >-
          lockstep_state_corrupt_pages > 0
          or on (job, instance) lockstep_condition{name=~"corrupt_memory|untracked_write|memory_fault"} == 1
        labels: {severity: critical}
        annotations:
          summary: "State on {{ $labels.instance }} has changed without a tracked write"
          runbook_url: docs/guides/operations.md#data-and-backups
      - alert: LockstepLinkDiverged
        expr: lockstep_link_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The link from {{ $labels.from }} to {{ $labels.to }} has stopped"
          runbook_url: docs/guides/partitioning.md#resume-a-stopped-link
      - alert: LockstepDown
        expr: up{job="lockstep"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          runbook_url: docs/guides/operations.md#members-and-leadership
      - alert: LockstepNotReady
        expr: lockstep_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients"
          runbook_url: docs/guides/operations.md#recover
      - alert: LockstepNeedsOperator
        expr: lockstep_condition{name=~"hash_log_failed|suspended_query|stopped_link|replay_differs|save_failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the condition {{ $labels.name }}"
          runbook_url: docs/guides/operations.md#recover
      - alert: LockstepMessagesLost
        expr: lockstep_condition{name="lost_messages"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A sent message was lost, and no client was told"
          runbook_url: docs/guides/operations.md#lost-messages
      - alert: LockstepCrashSkipped
        expr: >-
          lockstep_skipped_crashes > 0
          or on (job, instance) lockstep_condition{name="skipped"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A message crashed the program and was skipped"
          runbook_url: docs/guides/operations.md#halted-node
      - alert: LockstepMemoryLow
        expr: lockstep_memory_used_bytes >= 0.8 * lockstep_memory_write_limit_bytes
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses 80% of the memory at which it rejects requests"
          runbook_url: docs/guides/operations.md#full-memory
      - alert: LockstepPeerDisconnected
        expr: >-
          lockstep_cluster_peer_connected == 0
          or on (job, instance) lockstep_condition{name="disconnected"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to node {{ $labels.node }}"
          runbook_url: docs/guides/operations.md#members-and-leadership
      - alert: LockstepPeerLagging
        expr: lockstep_cluster_peer_lag_batches > 1000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot keep up with the leader"
          runbook_url: docs/guides/operations.md#members-and-leadership
      - alert: LockstepFewVoters
        expr: lockstep_cluster_voters < 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has fewer than three voters"
          runbook_url: docs/guides/operations.md#add-or-replace-a-member
      - alert: LockstepFrequentElections
        expr: increase(lockstep_cluster_leaders_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "The leader keeps changing"
          runbook_url: docs/guides/operations.md#members-and-leadership
      - alert: LockstepRecovering
        expr: >-
          lockstep_cluster_recovering == 1
          or on (job, instance) lockstep_condition{name="recovering"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is new or has lost batches, and has not caught up"
          runbook_url: docs/guides/operations.md#members-and-leadership
      - alert: LockstepRepairing
        expr: >-
          lockstep_repairing > 0
          or on (job, instance) lockstep_condition{name="repairing"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been repairing its journal for five minutes"
          runbook_url: docs/guides/operations.md#data-and-backups
      - alert: LockstepSnapshotsAbandoned
        expr: >-
          increase(lockstep_snapshots_abandoned_total[1h]) > 3
          or on (job, instance) lockstep_condition{name="snapshot_failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The snapshots of {{ $labels.instance }} fail"
          runbook_url: docs/guides/operations.md#data-and-backups
      - alert: LockstepClockWrong
        expr: >-
          lockstep_clock_alarm == 1
          or on (job, instance) lockstep_condition{name="wrong_clock"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with cluster time"
          runbook_url: docs/guides/deployment.md#clocks
      - alert: LockstepDiskLow
        expr: lockstep_disk_available_bytes < 2 * lockstep_state_bytes + 2^28
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} barely has space for the next snapshot"
          runbook_url: docs/guides/operations.md#full-disk
      - alert: LockstepArenaNearlyFull
        expr: lockstep_arena_fullest_ratio >= 0.8
        labels: {severity: warning}
        annotations:
          summary: "An actor of {{ $labels.type }} uses 80% of its arena"
          runbook_url: docs/guides/monitoring.md#an-arena-is-filling
      - alert: LockstepShardNearlyFull
        expr: lockstep_shard_fullest_ratio >= 0.8
        labels: {severity: warning}
        annotations:
          summary: "A shard uses 80% of its memory"
          runbook_url: docs/guides/operations.md#capacity
      - alert: LockstepStoredRepliesHigh
        expr: >-
          lockstep_stored_reply_bytes / lockstep_stored_reply_limit_bytes >= 0.4
          or lockstep_user_reply_bytes / lockstep_user_reply_limit_bytes >= 0.4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Stored replies fill 40% of a pool"
          runbook_url: docs/guides/operations.md#capacity
      - alert: LockstepSessionsNearlyFull
        expr: lockstep_sessions / lockstep_sessions_limit >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "New sessions will soon evict others"
          runbook_url: docs/guides/operations.md#capacity
      - alert: LockstepLimitExceeded
        expr: increase(lockstep_traps_total{kind=~"arena_exhausted|shard_full|stream_full|effect_bytes|too_many_effects|write_budget|message_flood"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A handler has failed with {{ $labels.kind }}"
          runbook_url: docs/guides/operations.md#handlers
      - alert: LockstepBackpressure
        expr: rate(lockstep_connection_pauses_total[5m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Requests arrive faster than {{ $labels.instance }} takes them"
          runbook_url: docs/guides/troubleshooting.md#backpressure
      - alert: LockstepActorLogFailed
        expr: >-
          lockstep_actor_log_failed == 1
          or on (job, instance) lockstep_condition{name="log_failed"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write a log file"
          runbook_url: docs/guides/operations.md#capacity
      - alert: LockstepHostedSaveFailed
        expr: increase(lockstep_hosted_failed_saves_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A hosted object of {{ $labels.type }} cannot be saved"
          runbook_url: docs/guides/operations.md#data-and-backups
      - alert: LockstepJournalCorrupt
        expr: >-
          lockstep_journal_corrupt == 1
          or on (job, instance) lockstep_condition{name="corrupt_journal"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A journal segment of {{ $labels.instance }} is corrupt or missing"
          runbook_url: docs/guides/operations.md#data-and-backups
      - alert: LockstepCallsStuck
        expr: >-
          lockstep_calls_stuck > 0
          or on (job, instance) lockstep_condition{name="stuck"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The handler of a call, a timer or an upgrade keeps failing"
          runbook_url: docs/guides/operations.md#stuck-calls
      - alert: LockstepCertificateExpiring
        expr: >
          lockstep_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or lockstep_admin_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or lockstep_client_port_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days"
          runbook_url: docs/guides/operations.md#credentials-and-links
      - alert: LockstepConnectionsFull
        expr: increase(lockstep_connections_rejected_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has evicted a client at its connection limit"
          runbook_url: docs/guides/operations.md#credentials-and-links
      - alert: LockstepLinkLagging
        expr: min by (from, to) (lockstep_link_lag_seconds) > 30
        labels: {severity: warning}
        annotations:
          summary: "Calls from {{ $labels.from }} to {{ $labels.to }} have waited for 30 s"
          runbook_url: docs/guides/operations.md#credentials-and-links
      - alert: LockstepBackupLagging
        expr: lockstep_backup_lag_seconds > 60
        labels: {severity: warning}
        annotations:
          summary: "The backup lacks writes that are over a minute old"
          runbook_url: docs/guides/operations.md#data-and-backups
      - alert: LockstepShadowDiffers
        expr: lockstep_shadow_differences_total > 0
        labels: {severity: warning}
        annotations:
          summary: "The shadowed build gives other results"
          runbook_url: docs/guides/operations.md#handlers
      - alert: LockstepCredentialsStale
        expr: >-
          lockstep_credentials_stale == 1
          or on (job, instance) lockstep_condition{name="stale_credentials"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has an expired certificate, or cannot load its credentials"
          runbook_url: docs/guides/operations.md#credentials-and-links
      - alert: LockstepArenaHalfFull
        expr: lockstep_arena_fullest_ratio >= 0.5
        labels: {severity: info}
        annotations:
          summary: "An actor of {{ $labels.type }} uses half of its arena"
          runbook_url: docs/guides/monitoring.md#an-arena-is-filling
      - alert: LockstepSubscriptionsFull
        expr: increase(lockstep_subscriptions_rejected_total[5m]) > 0
        labels: {severity: info}
        annotations:
          summary: "A client has reached its share of subscriptions"
          runbook_url: docs/guides/operations.md#credentials-and-links
      - alert: LockstepShadowIncomplete
        expr: lockstep_shadow_lag_seconds > 60 or lockstep_shadow_uncompared_batches_total > 0
        labels: {severity: info}
        annotations:
          summary: "A shadow lags, or has not compared all batches"
          runbook_url: docs/guides/operations.md#handlers
      - alert: LockstepReleasePending
        expr: lockstep_release_pending > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has release {{ $value }} installed, but runs an earlier one"
          runbook_url: docs/guides/upgrades.md#a-running-cluster
