# Prometheus alerting rules for a scrape job named "lockstep". docs/guides/operations.md#alerts explains each alert.
groups:
  - name: lockstep
    rules:
      - alert: LockstepDown
        expr: up{job="lockstep"} == 0
        for: 30s
      - alert: LockstepNoLeader
        expr: max by (job) (lockstep_cluster_accepts_requests) == 0
        for: 10s
      - alert: LockstepDiverged
        expr: lockstep_cluster_peer_diverged == 1 or lockstep_cluster_fenced == 1
      - alert: LockstepNotReady
        expr: lockstep_ready == 0
        for: 1m
      - alert: LockstepDataLost
        expr: lockstep_cluster_data_lost == 1 or (lockstep_cluster_data_losses_total > 0 unless lockstep_cluster_data_losses_total offset 10m > 0)
      - alert: LockstepHalted
        expr: lockstep_halted == 1
      - alert: LockstepCrashSkipped
        expr: lockstep_skipped_crashes > 0
      - alert: LockstepDiskFull
        expr: lockstep_disk_full == 1
      - alert: LockstepMemoryLow
        expr: lockstep_memory_used_bytes >= 0.8 * lockstep_memory_write_limit_bytes
      - alert: LockstepMemoryFull
        expr: lockstep_memory_full == 1
      - alert: LockstepPeerDisconnected
        expr: lockstep_cluster_peer_connected == 0
        for: 1m
      - alert: LockstepPeerLagging
        expr: lockstep_cluster_peer_lag_batches > 1000
        for: 1m
      - alert: LockstepFewVoters
        expr: lockstep_cluster_voters < 3
        for: 10m
      - alert: LockstepFrequentElections
        expr: increase(lockstep_cluster_leaders_total[15m]) > 3
      - alert: LockstepRecovering
        expr: lockstep_cluster_recovering == 1
        for: 5m
      - alert: LockstepRepairing
        expr: lockstep_repairing > 0
        for: 5m
      - alert: LockstepSnapshotsAbandoned
        expr: increase(lockstep_snapshots_abandoned_total[1h]) > 3
      - alert: LockstepClockWrong
        expr: lockstep_clock_alarm == 1
      - alert: LockstepDiskLow
        expr: lockstep_disk_available_bytes < 2 * lockstep_state_bytes + 2^28
        for: 10m
      - alert: LockstepArenaHalfFull
        expr: lockstep_arena_fullest_ratio >= 0.5
      - alert: LockstepArenaNearlyFull
        expr: lockstep_arena_fullest_ratio >= 0.8
      - alert: LockstepShardNearlyFull
        expr: lockstep_shard_fullest_ratio >= 0.8
      - alert: LockstepStoredRepliesHigh
        expr: >-
          lockstep_stored_reply_bytes / lockstep_stored_reply_limit_bytes >= 0.4
          or lockstep_user_reply_bytes / lockstep_user_reply_limit_bytes >= 0.4
        for: 1m
      - alert: LockstepSessionsNearlyFull
        expr: lockstep_sessions / lockstep_sessions_limit >= 0.8
        for: 1m
      - alert: LockstepLimitExceeded
        expr: increase(lockstep_traps_total{kind=~"arena_exhausted|shard_full|stream_full|effect_bytes|too_many_effects|write_budget|message_flood"}[10m]) > 0
      - alert: LockstepBackpressure
        expr: rate(lockstep_connection_pauses_total[5m]) > 10
        for: 5m
      - alert: LockstepActorLogFailed
        expr: lockstep_actor_log_failed == 1
      - alert: LockstepStateCorrupt
        expr: lockstep_state_corrupt_pages > 0
      - alert: LockstepHostedSaveFailed
        expr: increase(lockstep_hosted_failed_saves_total[1h]) > 0
      - alert: LockstepJournalCorrupt
        expr: lockstep_journal_corrupt == 1
      - alert: LockstepCallsStuck
        expr: lockstep_calls_stuck > 0
        for: 5m
      - alert: LockstepCertificateExpiring
        expr: >
          lockstep_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or lockstep_admin_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or lockstep_client_port_certificate_expiry_timestamp_seconds - time() < 14 * 86400
      - alert: LockstepConnectionsFull
        expr: increase(lockstep_connections_rejected_total[5m]) > 0
      - alert: LockstepSubscriptionsFull
        expr: increase(lockstep_subscriptions_rejected_total[5m]) > 0
      - alert: LockstepLinkLagging
        expr: min by (from, to) (lockstep_link_lag_seconds) > 30
      - alert: LockstepLinkDiverged
        expr: lockstep_link_diverged == 1
      - alert: LockstepBackupLagging
        expr: lockstep_backup_lag_seconds > 60
      - alert: LockstepShadowDiffers
        expr: lockstep_shadow_differences_total > 0
      - alert: LockstepShadowIncomplete
        expr: lockstep_shadow_lag_seconds > 60 or lockstep_shadow_uncompared_batches_total > 0
      - alert: LockstepCredentialsStale
        expr: lockstep_credentials_stale == 1
