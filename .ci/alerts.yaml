# Tests of the alert rules that depend on groups: promtool test rules .ci/alerts.yaml
rule_files: [../deploy/helm/files/prometheus-rules.yaml]
tests:
  - name: members are compared only within their group
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_group_info{job="synod",instance="b",group="2"}', values: 1x20 }
      - { series: 'synod_group_info{job="synod",instance="c",group="2"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="b"}', values: 0x20 }
      - { series: 'synod_log_committed_index{job="synod",instance="a"}', values: 90000x20 }
      - { series: 'synod_log_committed_index{job="synod",instance="b"}', values: 20000x20 }
      - { series: 'synod_applied_index{job="synod",instance="a"}', values: 90000x20 }
      - { series: 'synod_applied_index{job="synod",instance="b"}', values: 20000x20 }
      - { series: 'synod_applied_index{job="synod",instance="c"}', values: 1x20 }
      - { series: 'synod_group_up{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_group_up{job="synod",instance="a",group="2"}', values: 0x20 }
      - { series: 'synod_moves_undone_total{job="synod",instance="a"}', values: 0+1x20 }
      - { series: 'synod_clock_error_max_seconds{job="synod",instance="a"}', values: 0.005x20 }
      - { series: 'synod_clock_error_max_seconds{job="synod",instance="b"}', values: 0.005x20 }
      - { series: 'synod_clock_offset_seconds{job="synod",instance="a"}', values: 0.001x20 }
      - { series: 'synod_clock_offset_seconds{job="synod",instance="b"}', values: -0.007x20 }
    promql_expr_test:
      - expr: sum by (alertname, group, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="2"}', value: 1 }
          - { labels: '{alertname="SynodMemberBehind",group="2",instance="c"}', value: 1 }
          - { labels: '{alertname="SynodGroupUnreachable",group="2"}', value: 1 }
          - { labels: '{alertname="SynodMovesUndone"}', value: 1 }
          - { labels: '{alertname="SynodClockDrifts",instance="b"}', value: 1 }
