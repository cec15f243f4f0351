# Alerts for Drachma. Add this file to `rule_files`, and name the scrape jobs drachma, drachma-backup and
# drachma-webhook. To watch several clusters, give the targets of each a different label `cluster` or `namespace`.
#
# Each alert calls for one action, and its label `kind` names the problem. A cause hides its consequences, so that one
# dead node is one alert. The rules depend on their order. alerts.test.yml tests them.
groups:
  - name: drachma
    rules:
      # The alerts read `drachma:problem`, which has the problems that nodes report, and those that only show from
      # outside.
      - record: drachma:problem
        expr: drachma_problem{kind!~"node_down|link_down"}

      # No voter of a group has a leader, the group refuses all writes, or Prometheus hears none of its voters. The
      # median ignores the old cluster map of a node that is cut off.
      - record: drachma:problem
        labels: { kind: unavailable }
        expr: |
          (
            max by (namespace, cluster, group) (drachma_has_leader) == 0
            or max by (namespace, cluster, group) (drachma_problem{impact="group"})
          ) unless on (namespace, cluster, group) drachma_problem{kind="data_at_risk", impact="group"}
          or count by (namespace, cluster) (count by (namespace, cluster, group) (drachma_has_leader))
            < floor(quantile by (namespace, cluster) (0.5, drachma_cluster_groups))
          or count by (namespace, cluster) (drachma_cluster_groups > 0)
            unless on (namespace, cluster) drachma_has_leader
      - record: drachma:problem
        labels: { kind: no_metrics }
        expr: |
          max by (namespace, cluster) (max_over_time(up{job="drachma"}[1d]))
            unless on (namespace, cluster) drachma_build_info
          or on () absent(drachma_build_info)
      # Requests have failed throughout the last three minutes. A failover fails them only for a moment.
      - record: drachma:problem
        labels: { kind: requests_failing }
        expr: |
          count_over_time(
            (sum by (namespace, cluster) (rate(drachma_outcomes_total{outcome=~"unavailable|unknown"}[2m])) > 0)[3m:30s]
          ) >= 6

      # Other kinds of requests, such as those for the change stream, wait on purpose.
      - record: drachma:problem
        labels: { kind: slow_requests }
        expr: |
          max by (namespace, cluster) (histogram_quantile(0.99,
            rate(drachma_request_seconds_bucket{kind=~"transfer|transact.*|create_accounts|balance|query"}[2m])
          ) > 0.5)
      - record: drachma:problem
        labels: { kind: load_skewed }
        expr: max by (namespace, cluster, group) (avg_over_time(drachma_group_overloaded[15m])) > 0.75

      # A node is down if neither its peers nor Prometheus hear it. Its peers name it even if its target has vanished.
      # A node whose certificate is refused is silent, too, but is not down.
      - record: drachma:silent_node
        expr: |
          label_replace(
            max by (namespace, cluster, peer) (drachma_problem{kind=~"node_down|link_down|certificate_refused", peer!=""}),
            "node", "$1", "peer", "(.+)"
          ) unless on (namespace, cluster, node) drachma_build_info
      # Nor is a node down if only Prometheus misses it, as when one of them has missed a replacement of the CA.
      - record: drachma:problem
        labels: { kind: node_unreachable }
        expr: |
          last_over_time(drachma_build_info[1d])
            and on (namespace, instance) up{job="drachma"}
            and on (namespace, cluster, node) label_replace(drachma_link_up == 1, "node", "$1", "peer", "(.+)")
            unless on (namespace, cluster, node) (drachma_build_info or drachma:silent_node)
      - record: drachma:silent_target
        expr: |
          up{job="drachma"}
            unless on (namespace, instance) (drachma_build_info or drachma:problem{kind="node_unreachable"})
      - record: drachma:problem
        labels: { kind: node_down }
        expr: |
          drachma:silent_node unless on (namespace, cluster, peer) drachma_problem{kind="certificate_refused"}
          or label_replace(drachma:silent_target, "node", "$1", "instance", "(.+)")
            unless on (namespace, cluster)
              count by (namespace, cluster) (drachma:silent_node)
              >= count by (namespace, cluster) (drachma:silent_target)
      # A link is only to blame if the nodes at both of its ends work.
      - record: drachma:working_node
        expr: |
          drachma_build_info unless on (namespace, cluster, node)
            drachma_problem{kind=~"no_leader|not_voting|node_slow|quarantined|certificate_refused", impact="replica"}
      - record: drachma:problem
        labels: { kind: link_down }
        expr: |
          max by (namespace, cluster) (
            drachma_problem{kind=~"node_down|link_down"}
            and on (namespace, cluster, node) drachma:working_node
            and on (namespace, cluster, peer) label_replace(drachma:working_node, "peer", "$1", "node", "(.+)")
          )
      # This must last through the moments in which the node is down, or a crash loop would fire no alert.
      - record: drachma:problem
        labels: { kind: node_restarts }
        expr: last_over_time(drachma_build_info[15m]) and on (namespace, instance) resets(drachma_uptime_seconds[15m]) > 2

      # Damage that the node has not repaired for fifteen minutes.
      - record: drachma:problem
        labels: { kind: data_at_risk }
        expr: min_over_time(drachma_damage_open[15m]) > 0 and drachma_damage_open offset 15m > 0

      # A backup that was scraped within the last week is expected to exist.
      - record: drachma:problem
        labels: { kind: backup_down }
        expr: |
          up{job="drachma-backup"} unless on (namespace, instance) drachma_backup_age_seconds
          or max by (namespace, cluster) (max_over_time(up{job="drachma-backup"}[1w]))
            unless on (namespace, cluster) up{job="drachma-backup"}
      - record: drachma:problem
        labels: { kind: backup_behind }
        expr: drachma_backup_age_seconds > 300

      - record: drachma:problem
        labels: { kind: change_stuck }
        expr: max by (namespace, cluster) (drachma_event_idle_seconds) > 6 * 3600
      - record: drachma:problem
        labels: { kind: webhook_behind }
        expr: |
          drachma_webhook_lag_seconds > 300
          or up{job="drachma-webhook"} unless on (namespace, instance) drachma_webhook_lag_seconds
      - record: drachma:problem
        labels: { kind: webhook_set_aside }
        expr: drachma_webhook_set_aside_events > 0

      # After a downtime, the scrubber gets an hour to catch up.
      - record: drachma:problem
        labels: { kind: scrub_overdue }
        expr: |
          drachma_scrub_age_seconds > drachma_scrub_period_seconds + 3600
          and on (namespace, instance) drachma_uptime_seconds > 3600
      - record: drachma:problem
        labels: { kind: damaged_frames }
        expr: increase(drachma_frames_bad_checksum_total[15m]) > 0

      - alert: DrachmaNotServing
        expr: |
          max by (namespace, cluster, kind) (
            drachma:problem{kind=~"unavailable|no_metrics"}
            or drachma:problem{kind=~"in_doubt|requests_failing"}
              unless on (namespace, cluster) (drachma:problem{kind="unavailable"} or drachma_problem{impact="group"})
          )
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Requests fail or wait ({{ $labels.kind }}); run `drachma cluster health`"
          runbook: docs/operations/runbook.md#not-serving

      - alert: DrachmaDataAtRisk
        expr: |
          max by (namespace, cluster, kind, group) (drachma:problem{kind=~"data_at_risk|unreadable_change|duplicate_id"})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'Data of {{ or $labels.group "the cluster" }} is at risk ({{ $labels.kind }}); delete and replace nothing'
          runbook: docs/operations/runbook.md#data-at-risk

      # An outage that one of the two alerts above reports. It hides its consequences in the alerts below.
      - record: drachma:outage
        expr: |
          max by (namespace, cluster) (
            ALERTS{alertstate="firing", alertname="DrachmaNotServing", kind=~"unavailable|no_metrics"}
            or ALERTS{alertstate="firing", alertname="DrachmaDataAtRisk"}
              and on (namespace, cluster, group) drachma_problem{impact="group"}
          )

      - alert: DrachmaRedundancyLost
        expr: |
          (
            max by (namespace, cluster, kind, node) (
              drachma:problem{kind=~"node_down|node_unreachable|link_down|quarantined|disk_failing|node_restarts"}
              or label_replace(drachma:problem{kind=~"node_slow|not_voting"}, "node", "$1", "peer", "(.+)")
              or drachma:problem{kind="no_leader"}
                unless on (namespace, cluster, node) drachma_problem{kind=~"node_slow|certificate_refused"}
            )
            or max by (namespace, cluster, kind, group) (drachma:problem{kind="zone_majority"})
          ) unless on (namespace, cluster) drachma:outage
        for: 1m
        labels:
          severity: '{{ if match "link_down|node_restarts|zone_majority" $labels.kind }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: 'Another failure may stop a group ({{ $labels.kind }}); check {{ or $labels.node $labels.group "the network" }}'
          runbook: docs/operations/runbook.md#redundancy-lost

      - alert: DrachmaSlow
        expr: |
          (
            max by (namespace, cluster, kind) (drachma:problem{kind=~"slow_requests|load_skewed|repeated_elections|slow_link"})
            or max by (namespace, cluster, kind, node) (drachma:problem{kind="slow_disk"})
          ) unless on (namespace, cluster) drachma:outage
        for: 5m
        labels:
          severity: '{{ if eq $labels.kind "slow_requests" }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: "The cluster is slow or overloaded ({{ $labels.kind }})"
          runbook: docs/operations/runbook.md#slow

      - alert: DrachmaSpace
        expr: |
          max by (namespace, cluster, kind, node) (
            drachma:problem{kind=~"disk_full|memory_full"}
            or drachma:problem{kind="disk_low"}
              unless on (namespace, cluster, node) drachma_problem{kind="disk_full"}
            or drachma:problem{kind="memory_low"}
              unless on (namespace, cluster, node) drachma_problem{kind="memory_full"}
          )
          or max by (namespace, cluster, kind, group) (drachma:problem{kind="near_limit"})
        labels:
          severity: '{{ if match "_full" $labels.kind }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: '{{ or $labels.node $labels.group "The cluster" }} needs more space ({{ $labels.kind }})'
          runbook: docs/operations/runbook.md#space

      - alert: DrachmaCertificates
        expr: |
          max by (namespace, cluster, kind, node) (drachma:problem{kind="reload_failed"})
          or max by (namespace, cluster, kind) (drachma:problem{kind=~"certificate_due|certificate_refused"})
        labels:
          severity: '{{ if eq $labels.kind "certificate_refused" }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: 'Check the certificates of {{ or $labels.node "the cluster" }} ({{ $labels.kind }})'
          runbook: docs/operations/runbook.md#certificates

      - alert: DrachmaAccess
        expr: max by (namespace, cluster, kind) (drachma:problem{kind=~"config_stale|access_rescue"})
        for: 1m
        labels:
          severity: '{{ if eq $labels.kind "config_stale" }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: "A node may admit the wrong users or peers ({{ $labels.kind }})"
          runbook: docs/operations/runbook.md#access

      - alert: DrachmaBackupStale
        expr: |
          max by (namespace, cluster, kind) (
            drachma:problem{kind="backup_down"}
            or drachma:problem{kind="backup_behind"}
              unless on (namespace, cluster) drachma:outage
          )
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The backup lacks recent changes ({{ $labels.kind }})"
          runbook: docs/operations/runbook.md#backup-stale

      - alert: DrachmaStuck
        expr: |
          (
            max by (namespace, cluster, kind) (drachma:problem{kind=~"change_stuck|placement_down"})
              unless on (namespace, cluster)
                ALERTS{alertstate="firing", alertname="DrachmaRedundancyLost", kind=~"node_down|no_leader"}
            or max by (namespace, cluster, kind, node) (drachma:problem{kind="erasure_stalled"})
            or max by (namespace, cluster, kind, instance) (drachma:problem{kind=~"webhook_behind|webhook_set_aside"})
          ) unless on (namespace, cluster) drachma:outage
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Background work makes no progress ({{ $labels.kind }})"
          runbook: docs/operations/runbook.md#stuck

      - alert: DrachmaCheckNode
        expr: |
          max by (namespace, cluster, kind, instance) (
            drachma:problem{kind=~"scrub_overdue|damaged_frames|node_warning"}
            or drachma:problem{kind="disk_damaged"}
              unless on (namespace, cluster, node) drachma_problem{kind="disk_failing"}
          )
          or max by (namespace, cluster, kind) (drachma:problem{kind="wrong_clock"})
        labels: { severity: warning }
        annotations:
          summary: 'Check {{ or $labels.instance "the clocks" }} ({{ $labels.kind }})'
          runbook: docs/operations/runbook.md#check-a-node
