# Tests of the alert rules: promtool test rules tests/operations/alerts.yaml
rule_files: [../../deploy/helm/files/prometheus-rules.yaml]
tests:
  - name: a finding is one alert, however many members report it
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1x20 }
      - { series: 'synod_group_info{job="synod",instance="b",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="b"}', values: 1x20 }
      - series: >-
          synod_finding{job="synod",instance="a",code="disk-stalled",severity="critical",group="1",member="b"}
        values: 1x8 stale
      - series: >-
          synod_finding{job="synod",instance="b",code="disk-stalled",severity="critical",group="1",member="b"}
        values: 1x8 stale
      - series: >-
          synod_finding{job="synod",instance="a",code="disk-slow",severity="warning",group="2",member="c"}
        values: 1x20
    promql_expr_test:
      - expr: &firing count by (alertname, code, group, member) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="SynodCritical",code="disk-stalled",group="1",member="b"}', value: 1 }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="SynodWarning",code="disk-slow",group="2",member="c"}', value: 1 }

  - name: an election, a brief warning and a note raise no alert
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1 1 1 0 1x16 }
      - { series: 'up{job="synod",instance="a"}', values: 1x20 }
      - series: >-
          synod_finding{job="synod",instance="a",code="overloaded",severity="warning",group="1",member="a"}
        values: 1x3 stale
      - series: >-
          synod_finding{job="synod",instance="a",code="no-redundancy",severity="info",group="1"}
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: []

  - name: a member that is cut off is not believed
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1x20 }
      - { series: 'synod_group_info{job="synod",instance="b",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="b"}', values: 0x20 }
      - series: >-
          synod_finding{job="synod",instance="a",code="member-unreachable",
          severity="warning",group="1",member="b"}
        values: 1x20
      - series: >-
          synod_finding{job="synod",instance="b",code="member-unreachable",
          severity="warning",group="1",member="a"}
        values: 1x20
      - series: >-
          synod_finding{job="synod",instance="b",code="no-quorum",severity="critical",group="1"}
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="SynodWarning",code="member-unreachable",group="1",member="b"}', value: 1 }

  - name: findings are reported without any leader
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="b",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="b"}', values: 0x20 }
      - series: >-
          synod_finding{job="synod",instance="b",code="disk-stalled",severity="critical",group="1",member="b"}
        values: 1x20
      - series: >-
          synod_finding{job="synod",instance="b",code="no-quorum",severity="critical",group="1"}
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="SynodCritical",code="disk-stalled",group="1",member="b"}', value: 1 }
          - { labels: '{alertname="SynodNoLeader",group="1"}', value: 1 }

  - name: the lack of a leader outlasts the last member
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x4 stale }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 0x4 stale }
      - { series: 'up{job="synod",instance="a"}', values: 1x4 0x1600 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="1"}', value: 1 }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="1"}', value: 1 }
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="1"}', value: 1 }
          - { labels: '{alertname="SynodMemberDown"}', value: 1 }
      - expr: *firing
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="SynodNoLeader"}', value: 1 }
          - { labels: '{alertname="SynodMemberDown"}', value: 1 }

  - name: it also outlasts the targets, which vanish with their pods
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x4 stale }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1x4 stale }
      - { series: 'up{job="synod",instance="a"}', values: 1x4 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="1"}', value: 1 }

  - name: a dead group is reported while the others work
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1x20 }
      - { series: 'synod_group_info{job="synod",instance="b",group="2"}', values: 1x4 stale }
      - { series: 'synod_has_leader{job="synod",instance="b"}', values: 0x4 stale }
      - series: >-
          synod_finding{job="synod",instance="a",code="group-unreachable",
          severity="critical",group="2"}
        values: _x5 1x15
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="2"}', value: 1 }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="2"}', value: 1 }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="SynodNoLeader",group="2"}', value: 1 }
          - { labels: '{alertname="SynodCritical",code="group-unreachable",group="2"}', value: 1 }

  - name: a removed group raises no alert
    interval: 1m
    input_series:
      - { series: 'synod_group_info{job="synod",instance="a",group="1"}', values: 1x20 }
      - { series: 'synod_has_leader{job="synod",instance="a"}', values: 1x20 }
      - { series: 'synod_group_info{job="synod",instance="b",group="2"}', values: 1x4 stale }
      - { series: 'synod_has_leader{job="synod",instance="b"}', values: 1x4 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples: []
