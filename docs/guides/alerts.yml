# Prometheus rules for lockstep. What each means, and what to do, stands in docs/guides/operations.md under its name.
groups:
  - name: lockstep
    rules:
      - alert: LockstepDown
        expr: up{job="lockstep"} == 0
        for: 30s
      - alert: LockstepNobodyLeads
        expr: max by (job) (lockstep_cluster_accepts_requests) == 0
        for: 10s
      - alert: LockstepDiffers
        expr: lockstep_cluster_peer_diverged == 1 or lockstep_cluster_fenced == 1
      - alert: LockstepHalted
        expr: lockstep_halted == 1
      - alert: LockstepNoSpace
        expr: lockstep_disk_full == 1
      - alert: LockstepPeerGone
        expr: lockstep_cluster_peer_connected == 0
        for: 1m
      - alert: LockstepPeerLags
        expr: lockstep_cluster_peer_lag_batches > 1000
        for: 1m
      - alert: LockstepFewVoters
        expr: lockstep_cluster_voters < 3
        for: 10m
      - alert: LockstepElections
        expr: increase(lockstep_cluster_leaders_total[15m]) > 3
      - alert: LockstepLimbo
        expr: lockstep_cluster_recovering == 1
        for: 5m
      - alert: LockstepRepairs
        expr: lockstep_repairing > 0
        for: 5m
      - alert: LockstepNoSnapshot
        expr: increase(lockstep_snapshots_abandoned_total[1h]) > 3
      - alert: LockstepClientsHeld
        expr: rate(lockstep_connection_pauses_total[5m]) > 10
        for: 5m
      - alert: LockstepActorLog
        expr: lockstep_actor_log_failed == 1
