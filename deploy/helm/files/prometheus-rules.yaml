# Alert rules for Synod. deploy/README.md explains how to use them. The job that scrapes the members must have
# `synod` in its name.
groups:
  - name: synod
    rules:
      - alert: SynodMemberDown
        expr: up{job=~".*synod.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} does not answer
          description: >-
            The cluster works while a majority of its members run. If the disk of this member is lost, run
            `synod member replace`.

      - alert: SynodNoLeader
        expr: max by (job, group) (synod_group_info * ignoring (group) group_left () synod_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} of the Synod cluster {{ $labels.job }} has no leader
          description: >-
            No client can write its data. A majority of its members must run and reach each other. See
            "Recovery after losing a majority" in docs/operations.md if it is lost.

      - alert: SynodMemberNotReady
        expr: synod_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} cannot serve clients
          description: The page /readyz of the member has the reason.

      - alert: SynodDamageRepaired
        expr: synod_repairs_total > 0
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} has repaired damaged data since its start
          description: Check its disk and memory. Its log names the files. See docs/integrity.md.

      - alert: SynodCorrupt
        expr: synod_corrupt_alarm == 1
        labels: { severity: critical }
        annotations:
          summary: The Synod member {{ $labels.instance }} has damaged or disputed data that it cannot repair
          description: Its page /readyz says what to do. See "The alarm CORRUPT" in docs/integrity.md.

      - alert: SynodDiskFull
        expr: synod_disk_alarm == 1
        labels: { severity: critical }
        annotations:
          summary: The disk of the Synod member {{ $labels.instance }} is almost full
          description: >-
            The cluster refuses writes that need space. Delete keys and compact the history, or enlarge the
            disk. See "A filling disk" in docs/operations.md.

      - alert: SynodManyLeaderChanges
        expr: increase(synod_leader_changes_total[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: The leader of the Synod cluster {{ $labels.job }} changes often
          description: >-
            {{ $labels.instance }} has seen {{ $value | humanize }} leaders in 15 minutes. Check the network
            and the disks, or increase `election-timeout`.

      - alert: SynodMemberBehind
        expr: >-
          max by (job, group) (synod_group_info * ignoring (group) group_left () synod_log_committed_index)
          - on (job, group) group_right ()
          (synod_group_info * ignoring (group) group_left () synod_applied_index) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} is behind the others
          description: It has not applied {{ $value | humanize }} committed entries.

      - alert: SynodSlowDisk
        expr: rate(synod_disk_seconds_sum[5m]) / rate(synod_disk_seconds_count[5m]) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of the Synod member {{ $labels.instance }} is slow
          description: >-
            Writing and syncing its log takes {{ $value | humanizeDuration }} on average. Every write waits
            for a majority of the disks.

      - alert: SynodStateNotStored
        expr: synod_state_stalled_seconds > 10
        labels: { severity: critical }
        annotations:
          summary: The Synod member {{ $labels.instance }} cannot store its state
          description: >-
            There has been no progress for {{ $value | humanize }} s. The member stops when its memory for new
            changes is full. Check its disk, and start it again if the disk works.

      - alert: SynodRequestsFail
        expr: >-
          sum by (job) (rate(synod_requests_timed_out_total[5m]) + rate(synod_requests_failed_total[5m]))
          > 0.01 * sum by (job) (rate(synod_commands_total[5m]) + rate(synod_reads_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Requests to the Synod cluster {{ $labels.job }} fail
          description: More than one in a hundred requests timed out or could not be served.

      - alert: SynodTransactionDamage
        expr: increase(synod_heuristic_damage_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: A manual resolution contradicts a transaction at {{ $labels.instance }}
          description: Run `synod txn list`, and correct the data of the participant.

      - alert: SynodSagasStuck
        expr: max by (job, service) (synod_service_steps_stuck) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Sagas of the Synod cluster {{ $labels.job }} are stuck at {{ $labels.service }}
          description: >-
            {{ $value }} steps can neither finish nor be given up. Run `synod saga list --state stuck`. Repair
            the service and resume the steps, or resolve them.

      - alert: SynodTransactionStuck
        expr: synod_transactions_oldest_seconds > 120
        labels: { severity: critical }
        annotations:
          summary: A transaction at {{ $labels.instance }} does not end
          description: It holds locks. Run `synod txn list --open` to find the system that it waits for.

      - alert: SynodBackupOverdue
        expr: time() - synod_backup_last_success_timestamp_seconds > 2 * synod_backup_interval_seconds
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} has no recent backup
          description: Search its log for `a scheduled backup has failed`, and check the backups' disk.

      - alert: SynodGroupUnreachable
        expr: max by (job, group) (synod_group_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} of the Synod cluster {{ $labels.job }} does not report
          description: Requests for its keys may fail. Check its leader, and the network between the groups.

      - alert: SynodFirstGroupUnreachable
        expr: synod_first_group_reachable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The Synod member {{ $labels.instance }} cannot reach the first group
          description: Its clients of etcd, ZooKeeper and Consul fail, and it misses changes of the users.

      - alert: SynodUsersStale
        expr: synod_users_stale == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The Synod member {{ $labels.instance }} cannot copy the users of the first group
          description: It sends all clients there. Check its log, and the quorum of its group.

      - alert: SynodGroupRemovalSlow
        expr: max by (job, group) (synod_group_draining) == 1
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: The removal of group {{ $labels.group }} from {{ $labels.job }} does not end
          description: Run `synod group list`. Another group needs room for its ranges.

      - alert: SynodMovesUndone
        expr: sum by (job) (increase(synod_moves_undone_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: Moves of ranges in the Synod cluster {{ $labels.job }} are undone repeatedly
          description: Each can pause its range for seconds. Run `synod group list` and `synod txn list`.

      - alert: SynodRangeFrozen
        expr: synod_range_frozen == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A moving range stays frozen at {{ $labels.instance }}
          description: Requests for its keys fail. Only the first group can end the move, so check that one.

      - alert: SynodClockDrifts
        expr: abs(synod_clock_offset_seconds) > synod_clock_error_max_seconds
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} differs from the others by more than its error
          description: Reads may miss acknowledged writes. Check the time service of its machine.

      - alert: SynodClockWrong
        expr: synod_clock_wrong == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The clock of the Synod member {{ $labels.instance }} disagrees with most others
          description: Correct the clock. With several groups, the member refuses work whenever it leads.
