# Alerts for a Drachma cluster. Add this file to `rule_files`; docs/operations/runbook.md explains each alert.
#
# Nodes export `drachma_problem` only once a problem has lasted, so most rules need no `for`.
groups:
  - name: drachma
    rules:
      - alert: DrachmaNoLeader
        expr: drachma_problem{kind="no_leader"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} has no leader, as seen from {{ $labels.instance }}"
          runbook: docs/operations/runbook.md#no_leader
      - alert: DrachmaNoQuorum
        expr: drachma_problem{kind="no_quorum"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of {{ $labels.group }}"
          runbook: docs/operations/runbook.md#no_quorum
      - alert: DrachmaRepeatedElections
        expr: drachma_problem{kind="repeated_elections"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps starting elections in {{ $labels.group }}"
          runbook: docs/operations/runbook.md#repeated_elections
      - alert: DrachmaPlacementDown
        expr: drachma_problem{kind="placement_down"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} finds the placement service down; requests are not affected"
          runbook: docs/operations/runbook.md#placement_down
      - alert: DrachmaWritingStopped
        expr: drachma_problem{kind="writing_stopped"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} has stopped writing"
          runbook: docs/operations/runbook.md#writing_stopped
      - alert: DrachmaLogForked
        expr: drachma_problem{kind="log_forked"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} has replicas whose logs contradict each other"
          runbook: docs/operations/runbook.md#log_forked
      - alert: DrachmaWritesLost
        expr: drachma_problem{kind="writes_lost"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} has lost acknowledged writes, and has stopped"
          runbook: docs/operations/runbook.md#writes_lost
      - alert: DrachmaNotAdmitted
        expr: drachma_problem{kind="not_admitted"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not vote in {{ $labels.group }}: its data directory is new, or an old copy"
          runbook: docs/operations/runbook.md#not_admitted
      - alert: DrachmaLogTailLost
        expr: drachma_problem{kind="log_tail_lost"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not vote in {{ $labels.group }}: the end of its log may be lost"
          runbook: docs/operations/runbook.md#log_tail_lost
      - alert: DrachmaQuarantined
        expr: drachma_problem{kind="quarantined"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} is quarantined on {{ $labels.instance }}: an entry panics"
          runbook: docs/operations/runbook.md#quarantined
      - alert: DrachmaLevelUnknown
        expr: drachma_problem{kind="level_unknown"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not vote in {{ $labels.group }}: its version is too old"
          runbook: docs/operations/runbook.md#level_unknown
      - alert: DrachmaMapUnverified
        expr: drachma_problem{kind="map_unverified"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot verify a change of a group"
          runbook: docs/operations/runbook.md#map_unverified
      - alert: DrachmaReplicaKept
        expr: drachma_problem{kind="replica_kept"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has stopped a replica and kept its files"
          runbook: docs/operations/runbook.md#replica_kept
      - alert: DrachmaGroupHangs
        expr: drachma_problem{kind="group_hangs"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} does not respond on {{ $labels.instance }}"
          runbook: docs/operations/runbook.md#group_hangs
      - alert: DrachmaMemberDown
        expr: drachma_problem{kind="member_down"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} does not respond to the leader of {{ $labels.group }}"
          runbook: docs/operations/runbook.md#member_down
      - alert: DrachmaMemberLags
        expr: drachma_problem{kind="member_lags"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is far behind in {{ $labels.group }}"
          runbook: docs/operations/runbook.md#member_lags
      - alert: DrachmaInDoubt
        expr: drachma_problem{kind="in_doubt"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} has had a transaction in doubt for over ten seconds"
          runbook: docs/operations/runbook.md#in_doubt
      - alert: DrachmaMoveStuck
        expr: drachma_problem{kind="move_stuck"}
        labels: { severity: warning }
        annotations:
          summary: "a shard or accounts cannot leave {{ $labels.group }}"
          runbook: docs/operations/runbook.md#move_stuck
      - alert: DrachmaClosingStuck
        expr: drachma_problem{kind="closing_stuck"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} cannot finish the closing of a period"
          runbook: docs/operations/runbook.md#closing_stuck
      - alert: DrachmaEventStuck
        expr: drachma_problem{kind="event_stuck"}
        labels: { severity: warning }
        annotations:
          summary: "a placement event waits for a node that does not respond"
          runbook: docs/operations/runbook.md#event_stuck
      - alert: DrachmaEventIdle
        expr: drachma_event_idle_seconds > 6 * 3600
        labels: { severity: warning }
        annotations:
          summary: "placement event {{ $labels.event }} makes no progress"
          runbook: docs/operations/runbook.md#event_idle
      - alert: DrachmaLoadSkewed
        expr: max by (group) (avg_over_time(drachma_group_overloaded[5m])) > 0.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} is busy, and has much more load than other groups"
          runbook: docs/operations/runbook.md#load_skewed
      - alert: DrachmaNodeDead
        expr: drachma_problem{kind="node_dead"}
        labels: { severity: critical }
        annotations:
          summary: "a dead node cannot be replaced from a spare"
          runbook: docs/operations/runbook.md#node_dead
      - alert: DrachmaZoneMajority
        expr: drachma_problem{kind="zone_majority"}
        labels: { severity: warning }
        annotations:
          summary: "the outage of one zone would stop {{ $labels.group }}"
          runbook: docs/operations/runbook.md#zone_majority
      - alert: DrachmaNearLimit
        expr: drachma_problem{kind="near_limit"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} has used 80 % of its accounts, holds or key bytes"
          runbook: docs/operations/runbook.md#near_limit
      - alert: DrachmaMemoryLow
        expr: drachma_problem{kind="memory_low"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has little memory left"
          runbook: docs/operations/runbook.md#memory_low
      - alert: DrachmaMemoryFull
        expr: drachma_problem{kind="memory_full"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no memory left, so its groups may refuse payments"
          runbook: docs/operations/runbook.md#memory_full
      - alert: DrachmaWrongClock
        expr: drachma_problem{kind="wrong_clock"}
        labels: { severity: warning }
        annotations:
          summary: "a clock in {{ $labels.group }} is wrong by more than a second"
          runbook: docs/operations/runbook.md#wrong_clock
      - alert: DrachmaLinkDown
        expr: drachma_problem{kind="link_down"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
          runbook: docs/operations/runbook.md#link_down
      - alert: DrachmaDiskStalled
        expr: drachma_problem{kind="disk_stalled"}
        labels: { severity: critical }
        annotations:
          summary: "the disk of {{ $labels.instance }} does not respond"
          runbook: docs/operations/runbook.md#disk_stalled
      - alert: DrachmaDiskDamaged
        expr: drachma_problem{kind="disk_damaged"}
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} has damaged a file"
          runbook: docs/operations/runbook.md#disk_damaged
      - alert: DrachmaDamageNotRepaired
        expr: drachma_damage_open > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has had unrepaired damage for fifteen minutes"
          runbook: docs/operations/runbook.md#disk_damaged
      - alert: DrachmaDataLost
        expr: drachma_problem{kind="data_lost"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} has data without a good copy"
          runbook: docs/operations/runbook.md#data_lost
      - alert: DrachmaDiskFailing
        expr: drachma_problem{kind="disk_failing"}
        labels: { severity: critical }
        annotations:
          summary: "the disk of {{ $labels.instance }} is failing"
          runbook: docs/operations/runbook.md#disk_failing
      - alert: DrachmaScrubOverdue
        expr: drachma_scrub_age_seconds > drachma_scrub_period_seconds
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not verified its {{ $labels.files }} in time"
          runbook: docs/operations/runbook.md#scrub_overdue
      - alert: DrachmaDiskLow
        expr: drachma_problem{kind="disk_low"}
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full"
          runbook: docs/operations/runbook.md#disk_low
      - alert: DrachmaDiskFull
        expr: drachma_problem{kind="disk_full"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no disk space left, so its groups may refuse payments"
          runbook: docs/operations/runbook.md#disk_full
      - alert: DrachmaErasureStalled
        expr: drachma_problem{kind="erasure_stalled"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not erased old values of keys in time"
          runbook: docs/operations/runbook.md#erasure_stalled
      - alert: DrachmaLogLinesLost
        expr: drachma_problem{kind="log_lines_lost"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} loses log lines"
          runbook: docs/operations/runbook.md#log_lines_lost
      - alert: DrachmaCertificateDue
        expr: drachma_problem{kind="certificate_due"}
        labels: { severity: warning }
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires soon"
          runbook: docs/operations/runbook.md#certificate_due
      - alert: DrachmaNoRoomForCopy
        expr: drachma_problem{kind="no_room_for_copy"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has too little disk space for its replica of {{ $labels.group }}"
          runbook: docs/operations/runbook.md#no_room_for_copy
      - alert: DrachmaCertificateExpired
        expr: drachma_problem{kind="certificate_expired"}
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.instance }} has expired"
          runbook: docs/operations/runbook.md#certificate_expired
      - alert: DrachmaCertificateRevoked
        expr: drachma_problem{kind="certificate_revoked"}
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.instance }} is revoked"
          runbook: docs/operations/runbook.md#certificate_revoked
      - alert: DrachmaReloadFailed
        expr: drachma_problem{kind="reload_failed"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reload its certificate or access.toml"
          runbook: docs/operations/runbook.md#reload_failed
      - alert: DrachmaAccessStale
        expr: drachma_problem{kind="access_stale"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} lacks the newest access list, so revocations may not be in force"
          runbook: docs/operations/runbook.md#access_stale
      - alert: DrachmaAccessRescue
        expr: drachma_problem{kind="access_rescue"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} admits a rescue user beside the access list"
          runbook: docs/operations/runbook.md#access_rescue
      - alert: DrachmaDuplicateId
        expr: drachma_problem{kind="duplicate_id"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has seen two nodes or groups with one id"
          runbook: docs/operations/runbook.md#duplicate_id
      - alert: DrachmaUnreadableChange
        expr: drachma_problem{kind="unreadable_change"}
        labels: { severity: critical }
        annotations:
          summary: "Readers of the change stream and backups stop at a damaged transaction"
          runbook: docs/operations/runbook.md#unreadable_change
      - alert: DrachmaOversizedMessage
        expr: drachma_problem{kind="oversized_message"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped a message that fits no frame"
          runbook: docs/operations/runbook.md#oversized_message
      - alert: DrachmaNodeDown
        expr: up{job="drachma"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          runbook: docs/operations/runbook.md#node_down
      - alert: DrachmaNodeRestarts
        expr: resets(drachma_uptime_seconds[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          runbook: docs/operations/runbook.md#node_restarts
      - alert: DrachmaRequestsFail
        expr: sum by (instance) (rate(drachma_outcomes_total{outcome=~"unavailable|unknown"}[1m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "clients of {{ $labels.instance }} get no final answers"
          runbook: docs/operations/runbook.md#requests_fail
      - alert: DrachmaDamagedFrames
        expr: increase(drachma_frames_bad_checksum_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} receives damaged frames"
          runbook: docs/operations/runbook.md#damaged_frames
      - alert: DrachmaBackupBehind
        expr: drachma_backup_age_seconds > 300 or up{job="drachma-backup"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the backup of {{ $labels.instance }} is more than five minutes behind, or does not respond"
          runbook: docs/operations/runbook.md#backup_behind
      - alert: DrachmaWebhookBehind
        expr: drachma_webhook_lag_seconds > 300 or up{job="drachma-webhook"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the webhook {{ $labels.instance }} is more than five minutes behind, or does not respond"
          runbook: docs/operations/runbook.md#webhook_behind
      - alert: DrachmaWebhookSetAside
        expr: drachma_webhook_set_aside_events > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the webhook {{ $labels.instance }} has set aside events that its receiver refuses"
          runbook: docs/operations/runbook.md#webhook_set_aside
