# Unit tests of the alert rules, for `promtool test rules`. Samples are one minute apart, and time starts at 0.
# Most checks compare the whole set of firing alerts, so an alert that fires for another's cause fails them.

rule_files: [../../../../config/monitoring/alerts.yml]
evaluation_interval: 1m
group_eval_order: [etcd-manager-availability, etcd-manager-space, etcd-manager-backups, etcd-manager-agents]

tests:
  - name: a healthy cluster close to every threshold
    interval: 1m
    input_series:
      - &up { series: 'up{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
      - &control { series: 'etcd_manager_control_has_quorum{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
      - &tolerance { series: 'etcd_manager_failure_tolerance{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
      - &voters { series: 'etcd_manager_voters{job="etcd-manager", cluster="c", instance="a"}', values: 3+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 1+0x90 }
      - { series: 'etcd_manager_node_state{job="etcd-manager", cluster="c", instance="a", state="running", node="n1"}', values: 1+0x90 }
      - { series: 'up{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
      - { series: 'etcd_server_has_leader{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
      - { series: 'etcd_manager_node_restarts_total{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x80 1 2+0x9 }
      - { series: 'etcd_server_leader_changes_seen_total{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x80 2 3 4+0x9 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_sum{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+9x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_count{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+100x90 }
      - { series: 'etcd_manager_node_divergent{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_comparison_disputed{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_db_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 79+0x90 }
      - { series: 'etcd_manager_node_quota_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 100+0x90 }
      - { series: 'etcd_manager_node_quota_exceeded{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_quota_full_seconds{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 700000+0x90 }
      - { series: 'etcd_manager_node_disk_free_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 600000000+0x90 }
      - { series: 'etcd_manager_backup_failed{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
      - { series: 'etcd_manager_backup_due_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 3600+0x80 8400+0x10 }
      - { series: 'etcd_manager_backup_recorded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: -100+60x90 }
      - { series: 'etcd_manager_backup_delta_interval_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 10+0x90 }
      - { series: 'etcd_manager_backup_upload_failed{job="etcd-manager", cluster="c", instance="a", store="s"}', values: 0+0x90 }
      - { series: 'etcd_manager_backup_uploaded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a", store="s"}', values: -600+60x90 }
      - { series: 'etcd_manager_certificate_warnings{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
      - { series: 'etcd_manager_clock_ahead_seconds{job="etcd-manager", cluster="c", instance="a", host="b"}', values: -0.9+0x90 }
      - { series: 'etcd_manager_warnings{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
    promql_expr_test:
      - expr: &firing count by (alertname, node, instance, store) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: []
      - { expr: *firing, eval_time: 90m, exp_samples: [] }

  - name: no quota, no deltas and a daily backup
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_db_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 79+0x90 }
      - { series: 'etcd_manager_node_quota_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_backup_due_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 86400+0x90 }
      - { series: 'etcd_manager_backup_recorded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
      - { series: 'etcd_manager_backup_uploaded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a", store="s"}', values: 0+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [] }

  - name: a lost host is reported once, and hides the general warning
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'up{job="etcd-manager", cluster="c", instance="b"}', values: 1+0x90 }
      - { series: 'up{job="etcd-manager", cluster="c", instance="lost"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="b", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_state{job="etcd-manager", cluster="c", instance="a", state="unknown", node="n1"}', values: 1+0x90 }
      - { series: 'up{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_warnings{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 2m, exp_samples: [] }
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="EtcdMemberDown", node="n1"}', value: 1 }
          - { labels: '{alertname="EtcdAgentDown", instance="lost"}', value: 1 }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="EtcdMemberDown", node="n1"}', value: 1 }
          - { labels: '{alertname="EtcdAgentDown", instance="lost"}', value: 1 }
    alert_rule_test:
      - eval_time: 3m
        alertname: EtcdMemberDown
        exp_alerts:
          - exp_labels: { severity: warning, cluster: c, node: n1 }
            exp_annotations:
              summary: Member n1 of cluster c is down or cannot serve requests.
              runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdmemberdown

  - name: a member that serves without its agent is not down
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'up{job="etcd-manager", cluster="c", instance="lost"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_state{job="etcd-manager", cluster="c", instance="a", state="unknown", node="n1"}', values: 1+0x90 }
      - { series: 'etcd_server_has_leader{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="EtcdAgentDown", instance="lost"}', value: 1 }

  - name: a member that has a leader but fails reads is down
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_state{job="etcd-manager", cluster="c", instance="a", state="running", node="n1"}', values: 1+0x90 }
      - { series: 'etcd_server_has_leader{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="EtcdMemberDown", node="n1"}', value: 1 }

  - name: one isolated agent does not speak for the cluster
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'up{job="etcd-manager", cluster="c", instance="b"}', values: 1+0x90 }
      - { series: 'etcd_manager_failure_tolerance{job="etcd-manager", cluster="c", instance="b"}', values: -2+0x90 }
      - { series: 'etcd_manager_voters{job="etcd-manager", cluster="c", instance="b"}', values: 3+0x90 }
      - { series: 'etcd_manager_control_has_quorum{job="etcd-manager", cluster="c", instance="b"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="b", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 1+0x90 }
      - { series: 'up{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30m, exp_samples: [] }

  - name: neither a removed agent nor another cluster hides a lost quorum
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'up{job="etcd-manager", cluster="d", instance="a"}', values: 1+0x90 }
      - { series: 'etcd_manager_control_has_quorum{job="etcd-manager", cluster="d", instance="a"}', values: 1+0x90 }
      - { series: 'etcd_manager_failure_tolerance{job="etcd-manager", cluster="d", instance="a"}', values: -1+0x90 }
      - { series: 'etcd_manager_voters{job="etcd-manager", cluster="d", instance="a"}', values: 3+0x90 }
      - { series: 'etcd_manager_failure_tolerance{job="etcd-manager", cluster="d", instance="removed"}', values: 0+0x90 }
      - { series: 'etcd_manager_voters{job="etcd-manager", cluster="d", instance="removed"}', values: 0+0x90 }
      - { series: 'etcd_server_has_leader{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="EtcdNoQuorum"}', value: 1 }
    alert_rule_test:
      - eval_time: 1m
        alertname: EtcdNoQuorum
        exp_alerts:
          - exp_labels: { severity: critical, cluster: d }
            exp_annotations:
              summary: Cluster d has no quorum, or none of its hosts can be reached.
              runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdnoquorum

  - name: all hosts are down
    interval: 1m
    input_series:
      - { series: 'up{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="EtcdNoQuorum"}', value: 1 }
          - { labels: '{alertname="EtcdAgentDown", instance="a"}', value: 1 }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdNoQuorum"}', value: 1 }
          - { labels: '{alertname="EtcdAgentsNoQuorum"}', value: 1 }
          - { labels: '{alertname="EtcdAgentDown", instance="a"}', value: 1 }

  - name: all agents are down, and the nodes serve
    interval: 1m
    input_series:
      - { series: 'up{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x90 }
      - { series: 'etcd_server_has_leader{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdAgentsNoQuorum"}', value: 1 }
          - { labels: '{alertname="EtcdAgentDown", instance="a"}', value: 1 }

  - name: a drain is forgotten
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_drain_age_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 3000+60x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="EtcdDrainOverdue"}', value: 1 }

  - name: a member keeps exiting
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_restarts_total{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x20 1 2 3+0x60 }
    promql_expr_test:
      - { expr: *firing, eval_time: 21m, exp_samples: [] }
      - expr: *firing
        eval_time: 23m
        exp_samples:
          - { labels: '{alertname="EtcdMemberRestarting", node="n1"}', value: 1 }
      - { expr: *firing, eval_time: 40m, exp_samples: [] }

  - name: an unreachable host returns with its old restart count
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_restarts_total{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 5+0x20 stale _x3 5+0x60 }
    promql_expr_test:
      - { expr: *firing, eval_time: 28m, exp_samples: [] }

  - name: the data differs
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_divergent{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 1+0x4 0+0x9 }
      - { series: 'etcd_manager_comparison_disputed{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x4 1+0x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples:
          - { labels: '{alertname="EtcdDataDiffers", node="n1"}', value: 1 }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdDataDiffers"}', value: 1 }

  - name: frequent elections
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_server_leader_changes_seen_total{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+1x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 8m, exp_samples: [] }
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="EtcdFrequentElections"}', value: 1 }

  - name: a slow disk
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_disk_wal_fsync_duration_seconds_sum{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+15x90 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_count{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+100x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m, exp_samples: [] }
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="EtcdSlowDisk", node="n1"}', value: 1 }
    alert_rule_test:
      - eval_time: 11m
        alertname: EtcdSlowDisk
        exp_alerts:
          - exp_labels: { severity: warning, cluster: c, node: n1 }
            exp_annotations:
              summary: Log syncs of member n1 of cluster c take 150ms on average.
              runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdslowdisk

  - name: the quota fills
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_db_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 85+0x9 101+0x9 }
      - { series: 'etcd_manager_node_quota_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 100+0x90 }
      - { series: 'etcd_manager_node_quota_exceeded{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 0+0x9 1+0x9 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 1+0x9 0+0x9 }
      - { series: 'up{job="etcd", cluster="c", instance="n1", node="n1"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdQuotaNearlyFull"}', value: 1 }
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="EtcdQuotaFull"}', value: 1 }
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="EtcdQuotaFull"}', value: 1 }
    alert_rule_test:
      - eval_time: 5m
        alertname: EtcdQuotaNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, cluster: c }
            exp_annotations:
              summary: The database of cluster c is at 85% of its quota.
              runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdquotanearlyfull

  - name: the database grows quickly
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_quota_full_seconds{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 86400+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 59m, exp_samples: [] }
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="EtcdQuotaFullInAWeek"}', value: 1 }

  - name: a disk is nearly full, or has no space for a copy of the database
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_disk_free_bytes{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 500000000+0x90 }
      - { series: 'etcd_manager_node_disk_free_bytes{job="etcd-manager", cluster="c", instance="a", node="n2"}', values: 1000000000+0x90 }
      - { series: 'etcd_manager_node_db_bytes{job="etcd-manager", cluster="c", instance="a", node="n2"}', values: 2000000000+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdDiskNearlyFull", node="n1"}', value: 1 }
          - { labels: '{alertname="EtcdDiskNearlyFull", node="n2"}', value: 1 }

  - name: backups fail and become overdue
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_backup_failed{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
      - { series: 'etcd_manager_backup_due_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 30+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdBackupFailed"}', value: 1 }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="EtcdBackupFailed"}', value: 1 }
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="EtcdBackupFailed"}', value: 1 }
          - { labels: '{alertname="EtcdBackupOverdue"}', value: 1 }

  - name: a closed gap fires for an hour
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_backup_gap_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 60+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdBackupGap"}', value: 1 }
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="EtcdBackupGap"}', value: 1 }
      - { expr: *firing, eval_time: 61m, exp_samples: [] }

  - name: recording stalls
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_backup_recorded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 0+60x10 600+0x20 }
      - { series: 'etcd_manager_backup_delta_interval_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 10+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 17m, exp_samples: [] }
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="EtcdWritesNotRecorded", instance="a"}', value: 1 }

  - name: a long delta interval is not a stall
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_backup_recorded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
      - { series: 'etcd_manager_backup_delta_interval_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 1800+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30m, exp_samples: [] }

  - name: one store fails and another falls behind
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_backup_upload_failed{job="etcd-manager", cluster="c", instance="a", store="failing"}', values: 1+0x90 }
      - { series: 'etcd_manager_backup_upload_failed{job="etcd-manager", cluster="c", instance="a", store="slow"}', values: 0+0x90 }
      - { series: 'etcd_manager_backup_uploaded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a", store="slow"}', values: 0+0x90 }
      - { series: 'etcd_manager_backup_recorded_timestamp_seconds{job="etcd-manager", cluster="c", instance="a"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdBackupNotUploaded", store="failing"}', value: 1 }
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - { labels: '{alertname="EtcdBackupNotUploaded", store="failing"}', value: 1 }
          - { labels: '{alertname="EtcdBackupNotUploaded", store="slow"}', value: 1 }

  - name: a rebuild is configured but not ready
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_rebuild_configured{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x39 1+0x50 }
      - { series: 'etcd_manager_rebuild_ready{job="etcd-manager", cluster="c", instance="a"}', values: 0+0x79 1+0x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 69m, exp_samples: [] }
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="EtcdRebuildNotReady"}', value: 1 }
      - { expr: *firing, eval_time: 81m, exp_samples: [] }

  - name: a certificate expires and a clock is behind
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_certificate_warnings{job="etcd-manager", cluster="c", instance="a"}', values: 2+0x90 }
      - { series: 'etcd_manager_clock_ahead_seconds{job="etcd-manager", cluster="c", instance="a", host="b"}', values: -3+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="EtcdClockSkew"}', value: 1 }

  - name: a healthy member is not scraped
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n1"}', values: 1+0x90 }
      - { series: 'up{job="etcd", cluster="c", instance="n1", node="n1"}', values: 0+0x90 }
      - { series: 'etcd_manager_node_healthy{job="etcd-manager", cluster="c", instance="a", node="n2"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="EtcdMetricsMissing", node="n1"}', value: 1 }
          - { labels: '{alertname="EtcdMetricsMissing", node="n2"}', value: 1 }

  - name: the job of the agents has another name
    interval: 1m
    input_series:
      - { series: 'up{job="agents", cluster="c", instance="a"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="EtcdMetricsMissing"}', value: 1 }
    alert_rule_test:
      - eval_time: 10m
        alertname: EtcdMetricsMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: etcd-manager }
            exp_annotations:
              summary: Prometheus does not scrape any agent.
              runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdmetricsmissing

  - name: a warning without a rule of its own
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_warnings{job="etcd-manager", cluster="c", instance="a"}', values: 1+0x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdStatusWarning"}', value: 1 }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="EtcdStatusWarning"}', value: 1 }

  - name: a replaced cluster returns
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_problems{job="etcd-manager", cluster="c", instance="a", code="cluster-replaced", severity="critical"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="EtcdTwoClusters"}', value: 1 }

  - name: a link is down
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_problems{job="etcd-manager", cluster="c", instance="a", code="link-down", severity="warning"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="EtcdLinkFailing"}', value: 1 }

  - name: a background task fails
    interval: 1m
    input_series:
      - *up
      - *control
      - *tolerance
      - *voters
      - { series: 'etcd_manager_problems{job="etcd-manager", cluster="c", instance="a", code="task-failing", severity="warning"}', values: 1+0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdStatusWarning"}', value: 1 }
