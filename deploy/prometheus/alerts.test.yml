# Tests which alerts fire in which situation: promtool test rules deploy/prometheus/alerts.test.yml
#
# Each series has one sample a minute. tests/cluster/health.rs runs the same rules on the metrics of real nodes.
rule_files: [alerts.yml]

tests:
  - name: a healthy idle cluster
    interval: 1m
    input_series:
      - &n1 { series: 'drachma_build_info{instance="n1:9100", node="n1"}', values: 1x30 }
      - &n2 { series: 'drachma_build_info{instance="n2:9100", node="n2"}', values: 1x30 }
      - &n3 { series: 'drachma_build_info{instance="n3:9100", node="n3"}', values: 1x30 }
      - &n1_up { series: 'up{job="drachma", instance="n1:9100"}', values: 1x30 }
      - &n2_up { series: 'up{job="drachma", instance="n2:9100"}', values: 1x30 }
      - &n3_up { series: 'up{job="drachma", instance="n3:9100"}', values: 1x30 }
      - { series: 'drachma_cluster_groups{instance="n1:9100"}', values: 1x30 }
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 1x30 }
      - { series: 'drachma_uptime_seconds{instance="n1:9100"}', values: 0+60x30 }
      - { series: 'drachma_damage_open{instance="n1:9100"}', values: 0x30 }
      - { series: 'drachma_request_seconds_bucket{kind="transfer", le="0.5"}', values: 7x30 }
      - { series: 'drachma_request_seconds_bucket{kind="transfer", le="+Inf"}', values: 9x30 }
      - { series: 'drachma_outcomes_total{outcome="unknown"}', values: 3x30 }
      - &backup_up { series: 'up{job="drachma-backup", instance="b:9200"}', values: 1x30 }
      - { series: 'drachma_backup_age_seconds{instance="b:9200"}', values: 10x30 }
    promql_expr_test:
      - expr: &firing count without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: a dead node is one alert, also once the placer and a move miss it
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n1_up
      - *n2_up
      - &n3_down { series: 'up{job="drachma", instance="n3:9100"}', values: 0x30 }
      - { series: 'drachma_problem{kind="node_down", impact="warning", node="n1", group="g1", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="node_down", impact="warning", node="n2", group="g2", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n2", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="node_down", impact="warning", node="n1", peer="n3"}', values: _x10 1x20 }
      - { series: 'drachma_problem{kind="change_stuck", impact="warning", node="n1", group="g1"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3"}', value: 1 }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3"}', value: 1 }

  - name: a dead node whose target has vanished
    interval: 1m
    input_series:
      - *n1
      - *n2
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3"}', value: 1 }

  - name: a dead node does not hide one that only Prometheus misses
    interval: 1m
    input_series:
      - *n1
      - &n2_down { series: 'up{job="drachma", instance="n2:9100"}', values: 0x30 }
      - *n3_down
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3"}', value: 1 }
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n2:9100"}', value: 1 }
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3:9100"}', value: 1 }

  - name: a node that its peers hear is not called down until it is
    interval: 1m
    input_series:
      - *n1
      - *n2
      - { series: 'drachma_build_info{instance="n3:9100", node="n3"}', values: 1 stale }
      - { series: 'up{job="drachma", instance="n3:9100"}', values: 1 0x29 }
      - { series: 'drachma_link_up{instance="n1:9100", peer="n3"}', values: 1x9 0x20 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: _x10 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_unreachable", severity="critical", node="n3"}', value: 1 }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3"}', value: 1 }

  - name: a target that responds without metrics
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3_up
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3:9100"}', value: 1 }

  - name: a node that is cut off
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 1x30 }
      - { series: 'drachma_has_leader{instance="n3:9100", group="g1"}', values: 0x30 }
      - { series: 'drachma_problem{kind="node_down", impact="warning", node="n1", group="g1", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n3", peer="n1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="no_leader", impact="replica", node="n3", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="no_leader", impact="replica", node="n3", group="g2"}', values: 1x30 }
      - { series: 'drachma_problem{kind="placement_down", impact="warning", node="n3", group="g0"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="no_leader", severity="critical", node="n3"}', value: 1 }

  - name: a broken link
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n2", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n3", peer="n2"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="link_down", severity="warning"}', value: 1 }

  - name: a stalled disk
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="node_slow", impact="replica", node="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="node_slow", impact="warning", node="n1", group="g1", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="node_down", impact="warning", node="n2", group="g2", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="no_leader", impact="replica", node="n3", group="g2"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_slow", severity="critical", node="n3"}', value: 1 }

  - name: a node that is never down for long, but keeps crashing
    interval: 1m
    input_series:
      - *n1
      - *n2
      - { series: 'drachma_build_info{instance="n3:9100", node="n3"}', values: 1 stale 1 stale 1 stale 1 stale 1x22 }
      - { series: 'drachma_uptime_seconds{instance="n3:9100"}', values: 50 stale 40 stale 30 stale 20 stale 10+60x22 }
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_restarts", severity="warning", node="n3"}', value: 1 }
      - expr: *firing
        eval_time: 25m
        exp_samples: []

  - name: a failing disk hides its damage
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="disk_failing", impact="warning", node="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="disk_damaged", impact="warning", node="n3", group="g1"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaRedundancyLost", kind="disk_failing", severity="critical", node="n3"}', value: 1 }

  - name: a lost majority is one alert
    interval: 1m
    input_series:
      - *n1
      - *n1_up
      - *n2_down
      - *n3_down
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 0x30 }
      - { series: 'drachma_has_leader{instance="n1:9100", group="g2"}', values: 0x30 }
      - { series: 'drachma_problem{kind="no_leader", impact="replica", node="n1", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n2"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: 1x30 }
      - { series: 'drachma_problem{kind="placement_down", impact="warning", node="n1", group="g0"}', values: 1x30 }
      - { series: 'drachma_problem{kind="in_doubt", impact="warning", node="n1", group="g3"}', values: 1x30 }
      - { series: 'drachma_outcomes_total{outcome="unavailable"}', values: 0+9x30 }
      - *backup_up
      - { series: 'drachma_backup_age_seconds{instance="b:9200"}', values: 0+60x30 }
      - { series: 'drachma_webhook_lag_seconds', values: 0+60x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="unavailable", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="unavailable", severity="critical"}', value: 1 }

  - name: a group whose nodes are all dead
    interval: 1m
    input_series:
      - *n1
      - *n2_down
      - { series: 'drachma_cluster_groups{instance="n1:9100"}', values: 2x30 }
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="unavailable", severity="critical"}', value: 1 }

  - name: only a spare node is left
    interval: 1m
    input_series:
      - *n1
      - *n2_down
      - { series: 'drachma_cluster_groups{instance="n1:9100"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="unavailable", severity="critical"}', value: 1 }

  - name: a group with a leader that refuses writes
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="wrong_clock", impact="group", node="n1", group="g1"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="unavailable", severity="critical"}', value: 1 }
          - { labels: '{alertname="DrachmaCheckNode", kind="wrong_clock", severity="warning"}', value: 1 }

  - name: a failover
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 1 1 1 1 0 1x25 }
      - { series: 'drachma_outcomes_total{outcome="unknown"}', values: 0 0 0 0 50x26 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples: []

  - name: requests that keep failing
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_outcomes_total{outcome="unknown"}', values: 0+9x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="requests_failing", severity="critical"}', value: 1 }

  - name: all nodes are dead
    interval: 1m
    input_series:
      - &n1_down { series: 'up{job="drachma", instance="n1:9100"}', values: 0x30 }
      - *n2_down
      - *n3_down
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="no_metrics", severity="critical"}', value: 1 }

  - name: nothing is scraped
    interval: 1m
    input_series:
      - { series: 'up{job="other"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="no_metrics", severity="critical"}', value: 1 }

  - name: one cluster neither hides nor serves for another
    interval: 1m
    input_series:
      - { series: 'drachma_build_info{cluster="a", node="n1"}', values: 1x30 }
      - { series: 'drachma_build_info{cluster="b", node="n1"}', values: 1x30 }
      - { series: 'drachma_has_leader{cluster="a", group="g1"}', values: 0x30 }
      - { series: 'drachma_has_leader{cluster="b", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3", cluster="b"}', values: 1x30 }
      - { series: 'up{job="drachma", cluster="c", instance="c1"}', values: 1 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaNotServing", kind="unavailable", severity="critical", cluster="a"}', value: 1 }
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", cluster="b", node="n3"}', value: 1 }
          - { labels: '{alertname="DrachmaNotServing", kind="no_metrics", severity="critical", cluster="c"}', value: 1 }

  - name: a group that has lost writes is one alert
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_has_leader{instance="n1:9100", group="g1"}', values: 0x30 }
      - { series: 'drachma_problem{kind="data_at_risk", impact="group", node="n1", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="data_at_risk", impact="group", node="n2", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="no_leader", impact="replica", node="n3", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="in_doubt", impact="warning", node="n1", group="g2"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaDataAtRisk", kind="data_at_risk", severity="critical", group="g1"}', value: 1 }

  - name: data at risk in a group that serves hides nothing
    interval: 1m
    input_series:
      - *n1
      - *n2
      - { series: 'drachma_problem{kind="data_at_risk", impact="warning", node="n1", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaDataAtRisk", kind="data_at_risk", severity="critical", group="g1"}', value: 1 }
          - { labels: '{alertname="DrachmaRedundancyLost", kind="node_down", severity="critical", node="n3"}', value: 1 }

  - name: damage that is not repaired
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="disk_damaged", impact="warning", node="n1", group="g1", instance="n1:9100"}', values: 1x30 }
      - { series: 'drachma_damage_open{group="g1"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DrachmaCheckNode", kind="disk_damaged", severity="warning", instance="n1:9100"}', value: 1 }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DrachmaCheckNode", kind="disk_damaged", severity="warning", instance="n1:9100"}', value: 1 }
          - { labels: '{alertname="DrachmaDataAtRisk", kind="data_at_risk", severity="critical", group="g1"}', value: 1 }

  - name: a disk that fills up
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="disk_low", impact="warning", node="n2"}', values: 1x30 }
      - { series: 'drachma_problem{kind="disk_full", impact="warning", node="n2"}', values: _x10 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaSpace", kind="disk_low", severity="warning", node="n2"}', value: 1 }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DrachmaSpace", kind="disk_full", severity="critical", node="n2"}', value: 1 }

  - name: full memory, and a limit that all replicas report
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="memory_low", impact="warning", node="n2"}', values: 1x30 }
      - { series: 'drachma_problem{kind="memory_full", impact="warning", node="n2"}', values: 1x30 }
      - { series: 'drachma_problem{kind="near_limit", impact="warning", node="n1", group="g1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="near_limit", impact="warning", node="n2", group="g1"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaSpace", kind="memory_full", severity="critical", node="n2"}', value: 1 }
          - { labels: '{alertname="DrachmaSpace", kind="near_limit", severity="warning", group="g1"}', value: 1 }

  - name: two in a hundred requests are slow
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_request_seconds_bucket{kind="transaction", le="0.5"}', values: 0+98x30 }
      - { series: 'drachma_request_seconds_bucket{kind="transaction", le="1"}', values: 0+98x30 }
      - { series: 'drachma_request_seconds_bucket{kind="transaction", le="2.5"}', values: 0+100x30 }
      - { series: 'drachma_request_seconds_bucket{kind="transaction", le="+Inf"}', values: 0+100x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DrachmaSlow", kind="slow_requests", severity="critical"}', value: 1 }

  - name: a short stall, and readers that wait for changes
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_request_seconds_bucket{kind="transfer", le="0.5"}', values: 0+100x3 300+100x26 }
      - { series: 'drachma_request_seconds_bucket{kind="transfer", le="10"}', values: 0+100x30 }
      - { series: 'drachma_request_seconds_bucket{kind="transfer", le="+Inf"}', values: 0+100x30 }
      - { series: 'drachma_request_seconds_bucket{kind="replica_read", le="0.5"}', values: 0x30 }
      - { series: 'drachma_request_seconds_bucket{kind="replica_read", le="10"}', values: 0+9x30 }
      - { series: 'drachma_request_seconds_bucket{kind="replica_read", le="+Inf"}', values: 0+9x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: a certificate that is due, and then expires
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="certificate_due", impact="warning", node="n2"}', values: 1x9 stale }
      - { series: 'drachma_problem{kind="certificate_due", impact="warning", node="n3"}', values: 1x9 stale }
      - { series: 'drachma_problem{kind="certificate_refused", impact="replica", node="n3"}', values: _x10 1x20 }
      - { series: 'drachma_problem{kind="link_down", impact="warning", node="n1", peer="n3"}', values: _x10 1x20 }
      - { series: 'drachma_problem{kind="no_leader", impact="replica", node="n3", group="g1"}', values: _x10 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaCertificates", kind="certificate_due", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DrachmaCertificates", kind="certificate_refused", severity="critical"}', value: 1 }

  - name: a node whose certificate even Prometheus refuses is not called down
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3_down
      - { series: 'drachma_problem{kind="certificate_refused", impact="warning", node="n1", peer="n3"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaCertificates", kind="certificate_refused", severity="critical"}', value: 1 }

  - name: a backup that falls behind
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - *backup_up
      - { series: 'drachma_backup_age_seconds{instance="b:9200"}', values: 0+60x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="DrachmaBackupStale", kind="backup_behind", severity="critical"}', value: 1 }

  - name: a backup without its metric
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - *backup_up
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="DrachmaBackupStale", kind="backup_down", severity="critical"}', value: 1 }

  - name: a backup job that vanishes
    interval: 1m
    input_series:
      - { series: 'drachma_build_info', values: 1x180 }
      - { series: 'up{job="drachma-backup", instance="b:9200"}', values: 1 1 stale }
      - { series: 'drachma_backup_age_seconds{instance="b:9200"}', values: 9 9 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="DrachmaBackupStale", kind="backup_down", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 3h
        exp_samples:
          - { labels: '{alertname="DrachmaBackupStale", kind="backup_down", severity="critical"}', value: 1 }

  - name: a backup that moves to another pod
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'up{job="drachma-backup", instance="old"}', values: 1 1 stale }
      - { series: 'drachma_backup_age_seconds{instance="old"}', values: 9 9 stale }
      - { series: 'up{job="drachma-backup", instance="b:9200"}', values: _x3 1x27 }
      - { series: 'drachma_backup_age_seconds{instance="b:9200"}', values: _x3 9x27 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: []

  - name: what only Prometheus sees, and can wait
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'up{job="drachma-webhook", instance="shop"}', values: 0x30 }
      - { series: 'drachma_webhook_set_aside_events{instance="mail"}', values: 1x30 }
      - { series: 'drachma_event_idle_seconds{event="7", kind="drain"}', values: 21601x30 }
      - { series: 'drachma_group_overloaded{group="g1"}', values: 1x30 }
      - { series: 'drachma_frames_bad_checksum_total{instance="n1:9100"}', values: 0+1x30 }
      - { series: 'drachma_scrub_age_seconds{instance="n2:9100"}', values: 9000x30 }
      - { series: 'drachma_scrub_period_seconds{instance="n2:9100"}', values: 3600x30 }
      - { series: 'drachma_uptime_seconds{instance="n2:9100"}', values: 9000+60x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DrachmaStuck", kind="webhook_behind", severity="warning", instance="shop"}', value: 1 }
          - { labels: '{alertname="DrachmaStuck", kind="webhook_set_aside", severity="warning", instance="mail"}', value: 1 }
          - { labels: '{alertname="DrachmaStuck", kind="change_stuck", severity="warning"}', value: 1 }
          - { labels: '{alertname="DrachmaSlow", kind="load_skewed", severity="warning"}', value: 1 }
          - { labels: '{alertname="DrachmaCheckNode", kind="damaged_frames", severity="warning", instance="n1:9100"}', value: 1 }
          - { labels: '{alertname="DrachmaCheckNode", kind="scrub_overdue", severity="warning", instance="n2:9100"}', value: 1 }

  - name: a stale access list, and a lost placement group
    interval: 1m
    input_series:
      - *n1
      - *n2
      - *n3
      - { series: 'drachma_problem{kind="config_stale", impact="warning", node="n1"}', values: 1x30 }
      - { series: 'drachma_problem{kind="placement_down", impact="warning", node="n1", group="g0"}', values: 1x30 }
      - { series: 'drachma_problem{kind="placement_down", impact="warning", node="n2", group="g0"}', values: 1x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="DrachmaAccess", kind="config_stale", severity="critical"}', value: 1 }
          - { labels: '{alertname="DrachmaStuck", kind="placement_down", severity="warning"}', value: 1 }
