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
              summary: "n1 does not answer."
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
              description: "Too few members run, or reach each other. /readyz says whom this one misses."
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
              summary: "n1 does not reach member b."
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
              description: "Its disk or its network is too slow for the writes."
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
              description: "/readyz says which members differ, and what to do. If it names all, first find out which is right."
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
              summary: "n1 syncs its log slowly."
              description: "Every write waits for this disk. Give the node a faster one, or one of its own."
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
              summary: "n1 commits its store slowly."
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
              description: "Clients write more than the disks take, or the leader changes often."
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
              summary: "More than 5 % of the calls of etcd's API fail at n1."
              description: "The labels grpc_method and grpc_code of grpc_server_handled_total say which, and why."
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
              summary: "Watches at n1 lag."
              description: "A client does not read its watch. After a compaction it loses that watch."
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
              summary: "n1 finds that a cluster and its successor both serve."
              description: "Both grant locks. 'coord endpoint status' names them. Run 'systemctl stop coord' on all hosts of one."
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
              description: "The node's log has the reason. A restore cannot reach the writes since then."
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
              summary: "The backup-dir of n1 cannot be written, or will be lost."
              description: "'coord endpoint status' has the reason and the remedy."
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
              summary: "The Secret with the CA of n1 has changed, and programs rely on the former CA."
              description: "Upgrade the release before the former CA expires. 'coord endpoint status' has all steps."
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
              description: "Repair the disk of the archive, and make a new backup."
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
              description: "Give the program a new one. 'coord explain' names it."
      - alertname: CoordCertificateExpires
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, used_for: clients}
            exp_annotations:
              summary: "A certificate of n1 expires within two weeks."
              description: "Replace its files. The node reads them without a restart."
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
              description: "Raise the limit, or connect fewer clients."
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
              description: "'coord user limit' names it. Check its programs for a loop or a leak, or raise the limit."
  - input_series:
      - {series: 'coord_mvcc_history_cut{job="a",instance="n1",user="shop"}', values: 1x40}
      - {series: 'coord_mvcc_history_cut{job="b",instance="n4"}', values: 1x40}
    interval: 1m
    alert_rule_test:
      - alertname: CoordHistoryCut
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, user: shop}
            exp_annotations:
              summary: "The writes of shop cut the history of all keys short."
              description: "Run 'coord user limit shop --write-bytes 16Ki', or set a lower rate."
          - exp_labels: {severity: warning, job: b}
            exp_annotations:
              summary: "The writes of clients cut the history of all keys short."
              description: "'coord du' shows what fills the store. Write less, or raise the quota."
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
              summary: "A periodic job has not begun in time."
              description: "'coord runs' names it. Its callers do not run, or its last run hangs."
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
              description: "'coord runs' names the job, the error and the client."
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
              summary: "An item has waited for a worker for more than 15 minutes."
              description: "'coord queues' names the queue. Start its workers, or add some."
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
              summary: "A queue has set items aside."
              description: "'coord queues' names it. 'coord queue set-aside' shows the errors, and 'coord queue put-back' tries again."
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
              summary: "A prefix uses 80 % or more of the bytes of its quota."
              description: "'coord quota list' names it. Delete unneeded keys there, or raise its quota."
