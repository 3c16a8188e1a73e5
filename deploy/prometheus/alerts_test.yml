# Run with: promtool test rules alerts_test.yml
# Each check lists all alerts that fire at one time. "1x120" repeats the value 1, and "0+5x120" counts in steps of 5.
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - name: a healthy cluster raises no alert
    interval: 10s
    input_series:
      - {series: 'up{job="lockstep"}', values: '1x120'}
      - {series: 'lockstep_ready', values: '1x120'}
      - {series: 'lockstep_cluster_voters', values: '3x120'}
      - {series: 'lockstep_cluster_accepts_requests{instance="1"}', values: '1x120'}
      - {series: 'lockstep_cluster_accepts_requests{instance="2"}', values: '0x120'}
      - {series: 'lockstep_cluster_peer_connected', values: '1x120'}
      - {series: 'lockstep_cluster_peer_lag_batches', values: '900x120'}
      - {series: 'lockstep_cluster_leaders_total', values: '7x60 8x60'}
      - {series: 'lockstep_cluster_fenced', values: '0x120'}
      - {series: 'lockstep_halted', values: '0x120'}
      - {series: 'lockstep_arena_fullest_ratio', values: '0.49x120'}
      - {series: 'lockstep_state_bytes', values: '1000000000x120'}
      - {series: 'lockstep_disk_available_bytes', values: '2300000000x120'}
      - {series: 'lockstep_traps_total{kind="exception"}', values: '0+5x120'}
      - {series: 'lockstep_certificate_expiry_timestamp_seconds', values: '1300000x120'}
      - {series: 'up{job="other"}', values: '0x120'}
    promql_expr_test:
      - expr: &all_firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
  - name: an alert fires once the last pod has gone
    interval: 1m
    input_series:
      - {series: 'up{job="lockstep", instance="1"}', values: '1x2 stale'}
      - {series: 'up{job="lockstep", instance="2"}', values: '1x5 stale'}
      - {series: 'lockstep_ready{instance="1"}', values: '1x2 stale'}
      - {series: 'lockstep_ready{instance="2"}', values: '1x5 stale'}
    promql_expr_test:
      - expr: *all_firing
        eval_time: 6m
        exp_samples: []
      - expr: *all_firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="LockstepUnavailable"}', value: 1}
  - name: an installed release may wait for an hour
    interval: 1m
    input_series:
      - {series: 'lockstep_release_pending', values: '2x61'}
    promql_expr_test:
      # The remaining tests omit the series of a ready node, whose absence would always fire.
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing", alertname!="LockstepUnavailable"})
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="LockstepReleasePending"}', value: 1}
  - name: a short election raises no alert
    interval: 10s
    input_series:
      - {series: 'lockstep_cluster_accepts_requests', values: '1 1 0 1 1'}
      - {series: 'lockstep_ready', values: '1 1 0 1 1'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20s
        exp_samples: []
      - expr: *firing
        eval_time: 30s
        exp_samples: []
  - name: a lost quorum raises alerts as it lasts
    interval: 10s
    input_series:
      - {series: 'up{job="lockstep"}', values: '0x12'}
      - {series: 'lockstep_cluster_accepts_requests', values: '0x12'}
      - {series: 'lockstep_ready', values: '0x12'}
      - {series: 'lockstep_cluster_peer_connected', values: '0x12'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10s
        exp_samples:
          - {labels: '{alertname="LockstepNoLeader"}', value: 1}
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="LockstepDown"}', value: 1}
          - {labels: '{alertname="LockstepNoLeader"}', value: 1}
          - {labels: '{alertname="LockstepNotReady"}', value: 1}
          - {labels: '{alertname="LockstepPeerDisconnected"}', value: 1}
  - name: a client that loses a connection or is denied a subscription raises an alert
    interval: 10s
    input_series:
      - {series: 'lockstep_connections_rejected_total', values: '0 1x60'}
      - {series: 'lockstep_subscriptions_rejected_total', values: '0 1x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="LockstepConnectionsFull"}', value: 1}
          - {labels: '{alertname="LockstepSubscriptionsFull"}', value: 1}
      - expr: *firing
        eval_time: 10m
        exp_samples: []
  - name: a peer reports a divergence
    interval: 10s
    input_series:
      - {series: 'lockstep_cluster_peer_diverged{node="3"}', values: '1'}
      - {series: 'lockstep_cluster_fenced', values: '0'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0s
        exp_samples:
          - {labels: '{alertname="LockstepDiverged"}', value: 1}
  - name: failures that need an operator fire at once
    interval: 10s
    input_series:
      - {series: 'lockstep_cluster_fenced', values: '1'}
      - {series: 'lockstep_cluster_data_losses_total', values: '1'}
      - {series: 'lockstep_halted', values: '1'}
      - {series: 'lockstep_skipped_crashes', values: '1'}
      - {series: 'lockstep_disk_full', values: '1'}
      - {series: 'lockstep_memory_full', values: '1'}
      - {series: 'lockstep_memory_used_bytes', values: '80'}
      - {series: 'lockstep_memory_write_limit_bytes', values: '100'}
      - {series: 'lockstep_clock_alarm', values: '1'}
      - {series: 'lockstep_actor_log_failed', values: '1'}
      - {series: 'lockstep_journal_corrupt', values: '1'}
      - {series: 'lockstep_state_corrupt_pages', values: '1'}
      - {series: 'lockstep_credentials_stale', values: '1'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0s
        exp_samples:
          - {labels: '{alertname="LockstepDiverged"}', value: 1}
          - {labels: '{alertname="LockstepDataLost"}', value: 1}
          - {labels: '{alertname="LockstepHalted"}', value: 1}
          - {labels: '{alertname="LockstepCrashSkipped"}', value: 1}
          - {labels: '{alertname="LockstepDiskFull"}', value: 1}
          - {labels: '{alertname="LockstepMemoryLow"}', value: 1}
          - {labels: '{alertname="LockstepMemoryFull"}', value: 1}
          - {labels: '{alertname="LockstepClockWrong"}', value: 1}
          - {labels: '{alertname="LockstepActorLogFailed"}', value: 1}
          - {labels: '{alertname="LockstepJournalCorrupt"}', value: 1}
          - {labels: '{alertname="LockstepStateCorrupt"}', value: 1}
          - {labels: '{alertname="LockstepCredentialsStale"}', value: 1}
  - name: a condition fires its alert once, also if an older metric reports it too
    interval: 10s
    input_series:
      - {series: 'lockstep_condition{name="files_gone"}', values: '1'}
      - {series: 'lockstep_condition{name="lost_messages"}', values: '1'}
      - {series: 'lockstep_condition{name="suspended_query"}', values: '1'}
      - {series: 'lockstep_condition{name="memory_fault"}', values: '1'}
      - {series: 'lockstep_condition{name="halted"}', values: '1'}
      - {series: 'lockstep_halted', values: '1'}
      - {series: 'lockstep_condition{name="disk_full"}', values: '0'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0s
        exp_samples:
          - {labels: '{alertname="LockstepFilesGone"}', value: 1}
          - {labels: '{alertname="LockstepMessagesLost"}', value: 1}
          - {labels: '{alertname="LockstepNeedsOperator"}', value: 1}
          - {labels: '{alertname="LockstepStateCorrupt"}', value: 1}
          - {labels: '{alertname="LockstepHalted"}', value: 1}
  - name: a ban of all users pages
    interval: 10s
    input_series:
      - {series: 'lockstep_condition{name="wide_ban"}', values: '1'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0s
        exp_samples:
          - {labels: '{alertname="LockstepHalted"}', value: 1}
  - name: the alert for lost data clears once the member has caught up
    interval: 1m
    input_series:
      - {series: 'lockstep_cluster_data_lost', values: '1x20 0x10'}
      - {series: 'lockstep_cluster_data_losses_total', values: '1x31'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LockstepDataLost"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples: []
  - name: transient conditions fire only if they last
    interval: 10s
    input_series:
      - {series: 'lockstep_cluster_peer_lag_batches', values: '2000x60'}
      - {series: 'lockstep_cluster_voters', values: '2x60'}
      - {series: 'lockstep_cluster_recovering', values: '1x60'}
      - {series: 'lockstep_repairing', values: '1x60'}
      - {series: 'lockstep_calls_stuck', values: '1x60'}
      - {series: 'lockstep_connection_pauses_total', values: '0+200x60'}
      - {series: 'lockstep_state_bytes', values: '1000000000x60'}
      - {series: 'lockstep_disk_available_bytes', values: '2200000000x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 50s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="LockstepPeerLagging"}', value: 1}
          - {labels: '{alertname="LockstepFewVoters"}', value: 1}
          - {labels: '{alertname="LockstepRecovering"}', value: 1}
          - {labels: '{alertname="LockstepRepairing"}', value: 1}
          - {labels: '{alertname="LockstepCallsStuck"}', value: 1}
          - {labels: '{alertname="LockstepBackpressure"}', value: 1}
          - {labels: '{alertname="LockstepDiskLow"}', value: 1}
  - name: repeated failures fire
    interval: 10s
    input_series:
      - {series: 'lockstep_cluster_leaders_total', values: '0+1x6'}
      - {series: 'lockstep_snapshots_abandoned_total', values: '0+1x6'}
      - {series: 'lockstep_hosted_failed_saves_total', values: '0 0 0 1x3'}
      - {series: 'lockstep_traps_total{kind="arena_exhausted"}', values: '0 0 0 1x3'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="LockstepFrequentElections"}', value: 1}
          - {labels: '{alertname="LockstepSnapshotsAbandoned"}', value: 1}
          - {labels: '{alertname="LockstepHostedSaveFailed"}', value: 1}
          - {labels: '{alertname="LockstepLimitExceeded"}', value: 1}
  - name: filling memory fires in two steps
    interval: 10s
    input_series:
      - {series: 'lockstep_arena_fullest_ratio', values: '0.5 0.8'}
      - {series: 'lockstep_shard_fullest_ratio', values: '0.7 0.8'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0s
        exp_samples:
          - {labels: '{alertname="LockstepArenaHalfFull"}', value: 1}
      - expr: *firing
        eval_time: 10s
        exp_samples:
          - {labels: '{alertname="LockstepArenaHalfFull"}', value: 1}
          - {labels: '{alertname="LockstepArenaNearlyFull"}', value: 1}
          - {labels: '{alertname="LockstepShardNearlyFull"}', value: 1}
  - name: stored replies and sessions fire before a principal is limited
    interval: 10s
    input_series:
      - {series: 'lockstep_stored_reply_bytes{pool="small"}', values: '39x12 40x12'}
      - {series: 'lockstep_stored_reply_limit_bytes{pool="small"}', values: '100x25'}
      - {series: 'lockstep_sessions', values: '79x12 80x12'}
      - {series: 'lockstep_sessions_limit', values: '100x25'}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="LockstepSessionsNearlyFull"}', value: 1}
          - {labels: '{alertname="LockstepStoredRepliesHigh"}', value: 1}
  - name: each certificate fires 14 days before it expires
    interval: 10s
    input_series:
      - {series: 'lockstep_certificate_expiry_timestamp_seconds{instance="1"}', values: '1209630x6'}
      - {series: 'lockstep_admin_certificate_expiry_timestamp_seconds{instance="2"}', values: '1209630x6'}
      - {series: 'lockstep_client_port_certificate_expiry_timestamp_seconds{instance="3"}', values: '1209630x6'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="LockstepCertificateExpiring"}', value: 3}

  - name: a link lags only if all its relays do
    interval: 10s
    input_series:
      - {series: 'lockstep_link_lag_seconds{from="us",to="eu",instance="1"}', values: '0+10x12'}
      - {series: 'lockstep_link_lag_seconds{from="us",to="eu",instance="2"}', values: '0x5 10+10x6'}
      - {series: 'lockstep_link_diverged{from="us",to="eu",instance="2"}', values: '0x5 1x7'}
    promql_expr_test:
      - expr: *firing
        eval_time: 50s
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="LockstepLinkDiverged"}', value: 1}
          - {labels: '{alertname="LockstepLinkLagging"}', value: 1}

  - name: a shadow alerts if it differs, lags for over a minute or has passed batches
    interval: 10s
    input_series:
      - {series: 'lockstep_shadow_differences_total{instance="1"}', values: '0x6 1'}
      - {series: 'lockstep_shadow_lag_seconds{instance="2"}', values: '0+10x7'}
      - {series: 'lockstep_shadow_uncompared_batches_total{instance="3"}', values: '0x6 40'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 70s
        exp_samples:
          - {labels: '{alertname="LockstepShadowDiffers"}', value: 1}
          - {labels: '{alertname="LockstepShadowIncomplete"}', value: 2}

  - name: a backup may lag for a minute
    interval: 10s
    input_series:
      - {series: 'lockstep_backup_lag_seconds', values: '0+10x12'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 70s
        exp_samples:
          - {labels: '{alertname="LockstepBackupLagging"}', value: 1}
