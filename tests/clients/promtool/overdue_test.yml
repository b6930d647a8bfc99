# For `promtool test rules`. These tests span weeks, so they evaluate the rules less often than the others do.
rule_files:
  - ../../../configs/monitoring/alerts.yml
evaluation_interval: 10m
tests:
  # Each job is a cluster, and the samples are ten minutes apart. 86400 s is sample 144.
  - input_series:
      # The reports stop after the second day, and all nodes restart on the third.
      - {series: 'coord_backup_reported_at_seconds{job="stopped",instance="n1"}', values: 0x300 stale}
      - {series: 'coord_backup_expected_every_seconds{job="stopped",instance="n1"}', values: 86400x300 stale}
      - {series: 'coord_backup_reported_at_seconds{job="stopped",instance="n2"}', values: _x144 86400x156 stale}
      - {series: 'coord_backup_expected_every_seconds{job="stopped",instance="n2"}', values: _x144 86400x156 stale}
      # One host has died, and another one goes on.
      - {series: 'coord_backup_reported_at_seconds{job="healthy",instance="n1"}', values: 0x10 stale}
      - {series: 'coord_backup_expected_every_seconds{job="healthy",instance="n1"}', values: 86400x10 stale}
      - {series: 'coord_backup_reported_at_seconds{job="healthy",instance="n2"}', values: 0+600x2400}
      - {series: 'coord_backup_expected_every_seconds{job="healthy",instance="n2"}', values: 86400x2400}
      # The latest report says that no backup will follow.
      - {series: 'coord_backup_reported_at_seconds{job="retired",instance="n1"}', values: 0x2400}
      - {series: 'coord_backup_expected_every_seconds{job="retired",instance="n1"}', values: 86400x2400}
      - {series: 'coord_backup_reported_at_seconds{job="retired",instance="n2"}', values: _ 600x2400}
      - {series: 'coord_backup_expected_every_seconds{job="retired",instance="n2"}', values: _ 0x2400}
      - {series: 'coord_server_has_leader{job="never-reported",instance="n1"}', values: 1x2400}
    interval: 10m
    alert_rule_test:
      - alertname: CoordBackupOverdue
        eval_time: 2d2h
      - alertname: CoordBackupOverdue
        eval_time: 2d3h
        exp_alerts:
          - exp_labels: {severity: warning, job: stopped}
            exp_annotations:
              summary: "The last reported backup of stopped is 1d 3h 0m 0s old."
              description: &overdue "Read 'journalctl -u coord-backup' on each member, or the logs of the CronJob. 'coord snapshot list URL' shows the backups."
      - alertname: CoordBackupOverdue
        eval_time: 15d
        exp_alerts:
          - exp_labels: {severity: warning, job: stopped}
            exp_annotations:
              summary: "The last reported backup of stopped is 14d 0h 0m 0s old."
              description: *overdue
  # The latest report counts, also if an earlier one has promised the next backup for later.
  - input_series:
      - {series: 'coord_backup_reported_at_seconds{job="shortened",instance="n1"}', values: 0x20}
      - {series: 'coord_backup_expected_every_seconds{job="shortened",instance="n1"}', values: 604800x20}
      - {series: 'coord_backup_reported_at_seconds{job="shortened",instance="n2"}', values: _ 600x20}
      - {series: 'coord_backup_expected_every_seconds{job="shortened",instance="n2"}', values: _ 3600x20}
    interval: 10m
    alert_rule_test:
      - alertname: CoordBackupOverdue
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: warning, job: shortened}
            exp_annotations:
              summary: "The last reported backup of shortened is 1h 50m 0s old."
              description: *overdue
