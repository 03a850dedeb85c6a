# Alert rules for clusters that etcd-manager runs, with etcd-node or stock etcd. They need the jobs
# and labels of prometheus.yml. See docs/handbook/monitoring.md.
# Without a package, read a runbook with `etcd-manager explain URL`.
#
# Every agent reports on the whole cluster, so the rules aggregate the agents' samples.

groups:
  - name: etcd-manager-availability
    rules:
      # Fires unless an agent or a node reports a quorum, so it also fires if all hosts are down.
      - alert: EtcdNoQuorum
        expr: |
          group by (cluster) (up{job="etcd-manager"})
          unless on (cluster) (etcd_manager_failure_tolerance >= 0 and etcd_manager_voters > 0)
          unless on (cluster) etcd_server_has_leader{job="etcd"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no quorum, or none of its hosts can be reached."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdnoquorum

      # A node is also reported as unhealthy if the quota is full, or if only its agent is down.
      # Other alerts cover those cases.
      - alert: EtcdMemberDown
        expr: |
          max by (cluster, node) (etcd_manager_node_healthy) == 0
          unless on (cluster, node) etcd_manager_node_quota_exceeded == 1
          unless on (cluster, node) (
            etcd_server_has_leader{job="etcd"} == 1
            unless on (cluster, node) etcd_manager_node_state{state!="unknown"}
          )
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Member {{ $labels.node }} of cluster {{ $labels.cluster }} is down or cannot serve requests."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdmemberdown

      - alert: EtcdMemberRestarting
        expr: max by (cluster, node) (increase(etcd_manager_node_restarts_total[15m])) >= 3
        labels: { severity: warning }
        annotations:
          summary: "Member {{ $labels.node }} of cluster {{ $labels.cluster }} keeps exiting."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdmemberrestarting

      - alert: EtcdDataDiffers
        expr: |
          max by (cluster, node) (etcd_manager_node_divergent) == 1
          or max by (cluster) (etcd_manager_comparison_disputed) == 1
        labels: { severity: critical }
        annotations:
          summary: "The members of cluster {{ $labels.cluster }} hold different data."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcddatadiffers

      - alert: EtcdTwoClusters
        expr: max by (cluster) (etcd_manager_problems{code=~"cluster-replaced|replaced-cluster-runs"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.cluster }} was rebuilt, but its old hosts have run since."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdtwoclusters

      - alert: EtcdLinkFailing
        expr: max by (cluster) (etcd_manager_problems{code=~"link-down|link-unstable"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A link between members of cluster {{ $labels.cluster }} is down or unstable."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdlinkfailing

      - alert: EtcdFrequentElections
        expr: max by (cluster) (increase(etcd_server_leader_changes_seen_total{job="etcd"}[15m])) > 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leader of cluster {{ $labels.cluster }} changed more than four times in 15 minutes."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdfrequentelections

      - alert: EtcdSlowDisk
        expr: |
          sum by (cluster, node) (rate(etcd_disk_wal_fsync_duration_seconds_sum{job="etcd"}[5m]))
          / sum by (cluster, node) (rate(etcd_disk_wal_fsync_duration_seconds_count{job="etcd"}[5m]))
          > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log syncs of member {{ $labels.node }} of cluster {{ $labels.cluster }} take {{ $value | humanizeDuration }} on average."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdslowdisk

  - name: etcd-manager-space
    rules:
      - alert: EtcdQuotaFull
        expr: max by (cluster) (etcd_manager_node_quota_exceeded) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.cluster }} rejects writes because its space quota is full."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdquotafull

      - alert: EtcdQuotaNearlyFull
        expr: |
          max by (cluster) (etcd_manager_node_db_bytes / (etcd_manager_node_quota_bytes > 0)) >= 0.8
          unless on (cluster) etcd_manager_node_quota_exceeded == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The database of cluster {{ $labels.cluster }} is at {{ $value | humanizePercentage }} of its quota."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdquotanearlyfull

      - alert: EtcdQuotaFullInAWeek
        expr: min by (cluster) (etcd_manager_node_quota_full_seconds) < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "At the last day's growth rate, cluster {{ $labels.cluster }} fills its quota in {{ $value | humanizeDuration }}."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdquotafullinaweek

      - alert: EtcdDiskNearlyFull
        expr: |
          min by (cluster, node) (
            etcd_manager_node_disk_free_bytes < 512 * 1024 * 1024
            or etcd_manager_node_disk_free_bytes < etcd_manager_node_db_bytes
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The data disk of member {{ $labels.node }} of cluster {{ $labels.cluster }} has {{ $value | humanize1024 }}B free."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcddisknearlyfull

  - name: etcd-manager-backups
    rules:
      - alert: EtcdBackupFailed
        expr: max by (cluster) (etcd_manager_backup_failed) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The last backup of cluster {{ $labels.cluster }} failed, or did not pass its verification."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdbackupfailed

      - alert: EtcdBackupOverdue
        expr: time() > max by (cluster) (etcd_manager_backup_due_timestamp_seconds)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A backup of cluster {{ $labels.cluster }} is more than 30 minutes late."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdbackupoverdue

      # The delay lets a host fill its gap from the other hosts.
      - alert: EtcdBackupGap
        expr: time() - max by (cluster) (etcd_manager_backup_gap_timestamp_seconds) < 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The deltas of cluster {{ $labels.cluster }} have a gap, so some recent revisions may not be restorable."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdbackupgap

      - alert: EtcdWritesNotRecorded
        expr: |
          max by (cluster, instance) (
            time() - etcd_manager_backup_recorded_timestamp_seconds
            > etcd_manager_backup_delta_interval_seconds + 120
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The agent at {{ $labels.instance }} is not recording the writes of cluster {{ $labels.cluster }}."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdwritesnotrecorded

      - alert: EtcdBackupNotUploaded
        expr: |
          max by (cluster, store) (etcd_manager_backup_upload_failed) == 1
          or max by (cluster, store) (etcd_manager_backup_uploaded_timestamp_seconds) + 600
          < on (cluster) group_left max by (cluster) (etcd_manager_backup_recorded_timestamp_seconds)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Uploads from cluster {{ $labels.cluster }} to {{ $labels.store }} are failing or behind."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdbackupnotuploaded

      - alert: EtcdRebuildNotReady
        expr: max by (cluster) (etcd_manager_rebuild_ready) < max by (cluster) (etcd_manager_rebuild_configured)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The backups of cluster {{ $labels.cluster }} lack something that a rebuild needs."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdrebuildnotready

  - name: etcd-manager-agents
    rules:
      - alert: EtcdAgentDown
        expr: up{job="etcd-manager"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "The agent at {{ $labels.instance }} of cluster {{ $labels.cluster }} does not answer."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdagentdown

      - alert: EtcdAgentsNoQuorum
        expr: |
          group by (cluster) (up{job="etcd-manager"})
          unless on (cluster) etcd_manager_control_has_quorum == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The agents of cluster {{ $labels.cluster }} have no quorum, so they cannot change or repair it."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdagentsnoquorum

      - alert: EtcdDrainOverdue
        expr: max by (cluster) (etcd_manager_drain_age_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A host of cluster {{ $labels.cluster }} has held the drain lock for {{ $value | humanizeDuration }}."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcddrainoverdue

      - alert: EtcdCertificateExpiring
        expr: max by (cluster) (etcd_manager_certificate_warnings) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A certificate of cluster {{ $labels.cluster }} expires soon or cannot be used."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdcertificateexpiring

      - alert: EtcdClockSkew
        expr: max by (cluster) (abs(etcd_manager_clock_ahead_seconds)) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of cluster {{ $labels.cluster }} differ by {{ $value | humanizeDuration }}."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdclockskew

      - alert: EtcdMetricsMissing
        expr: |
          group by (cluster, node) (etcd_manager_node_healthy == 1)
          unless on (cluster, node) up{job="etcd"} == 1
          or absent(up{job="etcd-manager"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus does not scrape {{ if $labels.node }}member {{ $labels.node }} of cluster {{ $labels.cluster }}{{ else }}any agent{{ end }}."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdmetricsmissing

      # Covers the warnings that have no rule of their own.
      - alert: EtcdStatusWarning
        expr: |
          (
            max by (cluster, code) (etcd_manager_problems{severity!="note"}) > 0
            or on (cluster) max by (cluster) (etcd_manager_warnings) > 0
          )
          unless on (cluster) ALERTS{alertname=~"Etcd.+", alertname!="EtcdStatusWarning", alertstate="firing"}
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "`etcd-manager status` shows a warning for cluster {{ $labels.cluster }}."
          runbook_url: file:///usr/share/doc/etcd-manager/docs/operations/runbooks.md#etcdstatuswarning
