# For `promtool test rules`. Each alert fires for the node n1, and stays silent for n2.
rule_files:
  - ../../../configs/monitoring/alerts.yml
tests:
  - input_series:
      - {series: 'up{instance="n1"}', values: 1 0x40}
      - {series: 'coord_server_has_leader{instance="n1"}', values: 1 stale}
      - {series: 'up{instance="n2"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordNodeDown
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 is down or unreachable."
              description: "Start the node. Replace its member only if its data is lost for good. One more failure may cost the quorum."
  - input_series:
      - {series: 'coord_server_has_leader{instance="n1"}', values: 0x40}
      - {series: 'coord_server_has_leader{instance="n2"}', values: 1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordNoLeader
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations:
              summary: "n1 has no leader."
              description: "Too few members are running or can reach each other. This node's /readyz lists the members that it cannot reach."
  - input_series:
      - {series: 'coord_server_leader_changes_seen_total{instance="n1"}', values: 0+1x40}
      - {series: 'coord_server_leader_changes_seen_total{instance="n2"}', values: 2x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordLeaderChangesOften
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 sees frequent elections."
              description: "Look for an overloaded host, disk or network."
  - input_series:
      - {series: 'coord_network_active_peers{instance="n1",remote="b"}', values: 0x40}
      - {series: 'coord_network_active_peers{instance="n2",remote="b"}', values: 1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordMemberUnreachable
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, remote: b}
            exp_annotations:
              summary: "n1 cannot reach member b."
              description: "That member, or the network to it, is down."
  - input_series:
      - {series: 'coord_raft_follower_lag_entries{instance="n1",remote="b"}', values: 20000x40}
      - {series: 'coord_raft_follower_lag_entries{instance="n2",remote="b"}', values: 50x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordMemberLags
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, remote: b}
            exp_annotations:
              summary: "Member b is far behind the leader."
              description: "That member's disk or network is too slow to keep up with the writes."
  - input_series:
      - {series: 'coord_network_peer_round_trip_time_seconds_bucket{instance="n1",To="b",le="0.2048"}', values: 0x40}
      - {series: 'coord_network_peer_round_trip_time_seconds_bucket{instance="n1",To="b",le="+Inf"}', values: 0+60x40}
      - {series: 'coord_network_peer_round_trip_time_seconds_bucket{instance="n2",To="b",le="0.001"}', values: 0+60x40}
      - {series: 'coord_network_peer_round_trip_time_seconds_bucket{instance="n2",To="b",le="+Inf"}', values: 0+60x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordSlowRoundTrips
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, To: b}
            exp_annotations:
              summary: "Pings from n1 to member b are slow."
              description: "The network is slow, or one of the two nodes is overloaded."
  - input_series:
      - {series: 'coord_server_alarms{instance="n1",alarm="NOSPACE"}', values: 1x40}
      - {series: 'up{instance="n2"}', values: 1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordStoreFull
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1, alarm: NOSPACE}
            exp_annotations:
              summary: "n1 refuses puts for lack of space."
              description: "Raise the quota, or delete unneeded keys and compact. On a full disk, free space outside the data directory."
  - input_series:
      - {series: 'coord_server_alarms{instance="n1",alarm="CORRUPT"}', values: 1x40}
      - {series: 'up{instance="n2"}', values: 1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordMembersDiffer
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1, alarm: CORRUPT}
            exp_annotations:
              summary: "n1 refuses writes, because members have different data."
              description: "/readyz says which members differ, and what to do. If it lists all members, first find out which is right."
  - input_series:
      - {series: 'coord_mvcc_db_total_size_in_use_in_bytes{instance="n1"}', values: 90x40}
      - {series: 'coord_server_quota_backend_bytes{instance="n1"}', values: 100x40}
      - {series: 'coord_mvcc_db_total_size_in_use_in_bytes{instance="n2"}', values: 90x40}
      - {series: 'coord_server_quota_backend_bytes{instance="n2"}', values: -1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordStoreFillsUp
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 uses more than 80 % of its quota."
              description: "Delete unneeded keys and compact, or raise the quota."
  - input_series:
      - {series: 'coord_disk_wal_fsync_duration_seconds_bucket{instance="n1",le="0.256"}', values: 0x40}
      - {series: 'coord_disk_wal_fsync_duration_seconds_bucket{instance="n1",le="+Inf"}', values: 0+60x40}
      - {series: 'coord_disk_wal_fsync_duration_seconds_bucket{instance="n2",le="0.001"}', values: 0+60x40}
      - {series: 'coord_disk_wal_fsync_duration_seconds_bucket{instance="n2",le="+Inf"}', values: 0+60x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordSlowLog
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 is slow to sync its write-ahead log to disk."
              description: "Every write waits for this disk. Give the node a faster disk, or a dedicated one."
  - input_series:
      - {series: 'coord_disk_backend_commit_duration_seconds_bucket{instance="n1",le="1.024"}', values: 0x40}
      - {series: 'coord_disk_backend_commit_duration_seconds_bucket{instance="n1",le="+Inf"}', values: 0+60x40}
      - {series: 'coord_disk_backend_commit_duration_seconds_bucket{instance="n2",le="0.001"}', values: 0+60x40}
      - {series: 'coord_disk_backend_commit_duration_seconds_bucket{instance="n2",le="+Inf"}', values: 0+60x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordSlowStore
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 is slow to commit its store to disk."
              description: "Give the node a faster disk."
  - input_series:
      - {series: 'coord_server_proposals_failed_total{instance="n1"}', values: 0+600x40}
      - {series: 'coord_server_proposals_failed_total{instance="n2"}', values: 5x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordWritesFail
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "Writes at n1 are refused or time out."
              description: "Clients are writing faster than the disks can handle, or the leader changes often."
  - input_series:
      - {series: 'grpc_server_handled_total{instance="n1",grpc_type="unary",grpc_code="Unavailable"}', values: 0+10x40}
      - {series: 'grpc_server_handled_total{instance="n1",grpc_type="unary",grpc_code="OK"}', values: 0+90x40}
      - {series: 'coord_server_has_leader{instance="n1"}', values: 1x40}
      - {series: 'grpc_server_handled_total{instance="n2",grpc_type="unary",grpc_code="NotFound"}', values: 0+10x40}
      - {series: 'coord_server_has_leader{instance="n2"}', values: 1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordCallsFail
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "More than 5 % of etcd API calls are failing on n1."
              description: "The labels grpc_method and grpc_code of grpc_server_handled_total show which calls fail, and why."
  - input_series:
      - {series: 'coord_mvcc_slow_watcher_total{instance="n1"}', values: 2x40}
      - {series: 'coord_mvcc_slow_watcher_total{instance="n2"}', values: 0x20 2x3 0x20}
    interval: 1m
    alert_rule_test:
      - alertname: CoordWatchersLag
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "Watches on n1 are falling behind."
              description: "A client is not reading its watch events. The watch will be canceled once the revisions that it needs are compacted."
  - input_series:
      - {series: 'coord_backup_missed{instance="n1"}', values: 1x40}
      - {series: 'coord_backup_missed{instance="n2"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordBackupMissed
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "A backup of n1 failed, or is late."
              description: "The node's log has the reason."
  - input_series:
      - {series: 'coord_server_split_brain{instance="n1"}', values: 1x40}
      - {series: 'coord_server_split_brain{instance="n2"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordSplitBrain
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations:
              summary: "n1 reports a split brain: a cluster and its restored or recovered replacement are both serving."
              description: "Both clusters are granting locks. 'coord endpoint status' identifies them. Run 'systemctl stop coord' on all hosts of one of the two."
  - input_series:
      - {series: 'coord_archive_failing{instance="n1"}', values: 1x40}
      - {series: 'coord_archive_failing{instance="n2"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordArchiveFails
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 cannot write its archive."
              description: "The node's log has the reason. Writes made since the failure began cannot be restored from this archive."
  - input_series:
      - {series: 'coord_server_directory_unusable{instance="n1",setting="backup-dir"}', values: 1x40}
      - {series: 'coord_server_directory_unusable{instance="n2",setting="backup-dir"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordDirectoryUnusable
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, setting: backup-dir}
            exp_annotations:
              summary: "The backup-dir of n1 is not writable, or is in a place where its files will be lost."
              description: "'coord endpoint status' shows the reason and how to fix it."
  - input_series:
      - {series: 'coord_server_ca_changed{instance="n1"}', values: 1x40}
      - {series: 'coord_server_ca_changed{instance="n2"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordCaChanged
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "The Secret with the CA of n1 has changed, but client programs still rely on the previous CA."
              description: "Upgrade the Helm release before the previous CA expires. 'coord endpoint status' lists all steps."
  - input_series:
      - {series: 'coord_archive_missing_entries_total{instance="n1"}', values: 0x10 7x30}
      - {series: 'coord_archive_missing_entries_total{instance="n2"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordArchiveHasGap
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 could not archive a part of its log."
              description: "The archive has a gap. Fix the disk that holds the archive, and make a new backup."
  - input_series:
      - {series: 'coord_server_certificate_ends_at_seconds{instance="n1",used_for="clients"}', values: 86400x40}
      - {series: 'coord_server_certificate_ends_at_seconds{instance="n2",used_for="clients"}', values: 8640000x40}
      - {series: 'coord_server_certificate_ends_at_seconds{instance="n1",used_for="programs"}', values: 86400x40}
      - {series: 'coord_server_certificate_ends_at_seconds{instance="n2",used_for="programs"}', values: 6048000x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordClientCertificateExpires
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, used_for: programs}
            exp_annotations:
              summary: "The certificate of a client of n1 expires within two months."
              description: "Give the client program a new certificate. 'coord explain' shows which client it is."
      - alertname: CoordCertificateExpires
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, used_for: clients}
            exp_annotations:
              summary: "A certificate of n1 expires within two weeks."
              description: "Replace the certificate's files. The node reloads them without a restart."
  - input_series:
      - {series: 'process_open_fds{instance="n1"}', values: 90x40}
      - {series: 'process_max_fds{instance="n1"}', values: 100x40}
      - {series: 'coord_server_has_leader{instance="n1"}', values: 1x40}
      - {series: 'process_open_fds{instance="n2"}', values: 90x40}
      - {series: 'process_max_fds{instance="n2"}', values: 100x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordDescriptorsRunOut
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "n1 uses more than 80 % of its file descriptors."
              description: "Raise the limit on open files, or connect fewer clients."
  - input_series:
      - {series: 'coord_user_limit{job="a",instance="n1",limit="leases"}', values: 1000x40}
      - {series: 'coord_user_limit_use{job="a",instance="n1",limit="leases"}', values: 800x40}
      - {series: 'coord_user_limit{job="a",instance="n1",limit="watches"}', values: 1000x40}
      - {series: 'coord_user_limit_use{job="a",instance="n1",limit="watches"}', values: 799x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordUserNearLimit
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, limit: leases}
            exp_annotations:
              summary: "A user uses 80 % or more of its limit of leases."
              description: "'coord user limit' shows which user. Check its programs for a loop or a leak, or raise the limit."
  - input_series:
      - {series: 'coord_mvcc_history_cut{job="a",instance="n1"}', values: 1x40}
      - {series: 'coord_mvcc_history_cut{job="b",instance="n4"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordHistoryCut
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "Writes are filling the store, so the history of all keys was compacted early."
              description: "'coord explain' shows which user writes most, and how to limit it. Write less, or raise the quota."
  - input_series:
      - {series: 'coord_jobs_overdue{job="a",instance="n1"}', values: 1x40}
      - {series: 'coord_jobs_overdue{job="a",instance="n2"}', values: 1x40}
      - {series: 'coord_jobs_overdue{job="b",instance="n3"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordJobOverdue
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A periodic job has not started on time."
              description: "'coord runs' shows which job. Either the programs that start it are not running, or its last run is hanging."
  - input_series:
      - {series: 'coord_jobs_failing{job="a",instance="n1"}', values: 1x40}
      - {series: 'coord_jobs_failing{job="a",instance="n2"}', values: 1x40}
      - {series: 'coord_jobs_failing{job="b",instance="n3"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordJobFails
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "The last run of a job failed, or was lost."
              description: "'coord runs' shows the job, the error and the client."
  - input_series:
      - {series: 'coord_queue_oldest_item_age_seconds{job="a",instance="n1"}', values: 901x40}
      - {series: 'coord_queue_oldest_item_age_seconds{job="a",instance="n2"}', values: 901x40}
      - {series: 'coord_queue_oldest_item_age_seconds{job="b",instance="n3"}', values: 900x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordQueueBacklogOld
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A queue item has been waiting for a worker for more than 15 minutes."
              description: "'coord queues' shows which queue. Start its workers, or add more."
  - input_series:
      - {series: 'coord_queue_items{job="a",instance="n1",state="set_aside"}', values: 1x40}
      - {series: 'coord_queue_items{job="a",instance="n2",state="set_aside"}', values: 1x40}
      - {series: 'coord_queue_items{job="b",instance="n3",state="set_aside"}', values: 0x40}
      - {series: 'coord_queue_items{job="b",instance="n3",state="waiting"}', values: 9x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordItemsSetAside
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A queue has set aside items that could not be processed."
              description: "'coord queues' shows which queue. 'coord queue set-aside' shows the errors, and 'coord queue put-back' retries the items."
  - input_series:
      - {series: 'coord_named_job_overdue{job="a",instance="n1",job_name="report"}', values: 1x40}
      - {series: 'coord_named_job_overdue{job="a",instance="n2",job_name="report"}', values: 1x40}
      - {series: 'coord_named_job_failing{job="a",instance="n1",job_name="report"}', values: 0x40}
      - {series: 'coord_named_job_failing{job="a",instance="n1",job_name="backup"}', values: 1x40}
      - {series: 'coord_named_queue_oldest_item_age_seconds{job="a",instance="n1",queue="mail"}', values: 901x40}
      - {series: 'coord_named_queue_oldest_item_age_seconds{job="a",instance="n1",queue="sms"}', values: 900x40}
      - {series: 'coord_named_queue_items{job="a",instance="n1",queue="mail",state="waiting"}', values: 9x40}
      - {series: 'coord_named_queue_items{job="a",instance="n1",queue="sms",state="set_aside"}', values: 1x40}
      - {series: 'coord_names_left_out{job="a",instance="n1"}', values: 1x40}
      - {series: 'coord_names_left_out{job="b",instance="n3"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordJobOverdue
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, job_name: report}
            exp_annotations:
              summary: "A periodic job has not started on time. The job is report."
              description: "'coord runs' shows which job. Either the programs that start it are not running, or its last run is hanging."
      - alertname: CoordJobFails
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, job_name: backup}
            exp_annotations:
              summary: "The last run of a job failed, or was lost. The job is backup."
              description: "'coord runs' shows the job, the error and the client."
      - alertname: CoordQueueBacklogOld
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, queue: mail}
            exp_annotations:
              summary: "A queue item has been waiting for a worker for more than 15 minutes. The queue is mail."
              description: "'coord queues' shows which queue. Start its workers, or add more."
      - alertname: CoordItemsSetAside
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, queue: sms}
            exp_annotations:
              summary: "A queue has set aside items that could not be processed. The queue is sms."
              description: "'coord queues' shows which queue. 'coord queue set-aside' shows the errors, and 'coord queue put-back' retries the items."
      - alertname: CoordNamesLeftOut
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "Some of the queues and jobs that metrics-prefixes selects have no metrics of their own."
              description: "The setting selects more names than a node exports. List narrower prefixes, or delete unused queues and jobs."
  - input_series:
      - {series: 'coord_quota_used{instance="n1",unit="bytes"}', values: 80x40}
      - {series: 'coord_quota_limit{instance="n1",unit="bytes"}', values: 100x40}
      - {series: 'coord_quota_used{instance="n1",unit="keys"}', values: 79x40}
      - {series: 'coord_quota_limit{instance="n1",unit="keys"}', values: 100x40}
      - {series: 'coord_quota_used{instance="n2",unit="keys"}', values: 0x40}
      - {series: 'coord_quota_limit{instance="n2",unit="keys"}', values: 0x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordPrefixFillsUp
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, unit: bytes}
            exp_annotations:
              summary: "A key prefix uses 80 % or more of its quota of bytes."
              description: "'coord quota list' shows the prefix. Delete unneeded keys under it, or raise its quota."
