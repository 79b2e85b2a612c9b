# Alert rules for Synod. deploy/README.md explains how to use them. The job that scrapes the members must have
# `synod` in its name.
#
# The members diagnose their cluster themselves, and docs/how-to/monitoring.md lists their findings. The other
# rules cover what a dead member cannot report.
groups:
  - name: synod
    rules:
      # A member that is cut off blames all others. So it counts only if no member has a leader.
      - record: synod:finding
        expr: >-
          max by (job, group, member, code, severity) (
            synod_finding unless on (job, instance) (synod_has_leader == 0 and on (job) synod_has_leader == 1)
          )

      - alert: SynodCritical
        expr: synod:finding{severity="critical", code!~"no-quorum|no-leader"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}, group {{ $labels.group }}: {{ $labels.code }} {{ $labels.member }}"
          description: Run `synod status` for the evidence and the remedy.

      - alert: SynodWarning
        expr: synod:finding{severity="warning"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}, group {{ $labels.group }}: {{ $labels.code }} {{ $labels.member }}"
          description: Run `synod status` for the evidence and the remedy.

      # The alert must outlast the last member of its group. The other groups then still name the group. If
      # none of them works either, its own metrics of the last day do.
      - alert: SynodNoLeader
        expr: >-
          max by (job, group) (
            synod_group_info
            or synod:finding{code=~"no-quorum|no-leader|group-unreachable"}
            or (max_over_time(synod_group_info{group!="0"}[1d]) unless on (job) synod_has_leader == 1)
          )
          unless on (job, group) (synod_group_info and on (job, instance) synod_has_leader == 1)
          or on (job) max by (job) (up{job=~".*synod.*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} of the Synod cluster {{ $labels.job }} has no leader
          description: >-
            No client can write its data. A majority of its members must run and reach each other. See
            docs/how-to/disaster-recovery.md if it is lost.

      - alert: SynodMemberDown
        expr: up{job=~".*synod.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} does not answer
          description: >-
            The cluster works while a majority of its members run. If the disk of this member is lost, run
            `synod member replace`.
