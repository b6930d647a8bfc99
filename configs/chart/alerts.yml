# Alert rules for Prometheus: name this file under `rule_files`.
# They need no label of yours. Metrics that other programs have too are matched with one of coord's.
groups:
  - name: coord
    rules:
      - alert: CoordNodeDown
        expr: up == 0 and on (job, instance) last_over_time(coord_server_has_leader[1d]) >= 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down or unreachable."
          description: "Start the node. Replace its member only if its data is lost for good. One more failure may cost the quorum."
      - alert: CoordNoLeader
        expr: coord_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: "Too few members are running or can reach each other. This node's /readyz lists the members that it cannot reach."
      - alert: CoordLeaderChangesOften
        expr: increase(coord_server_leader_changes_seen_total[15m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees frequent elections."
          description: "Look for an overloaded host, disk or network."
      - alert: CoordMemberUnreachable
        expr: coord_network_active_peers == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.remote }}."
          description: "That member, or the network to it, is down."
      - alert: CoordMemberLags
        expr: coord_raft_follower_lag_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.remote }} is far behind the leader."
          description: "That member's disk or network is too slow to keep up with the writes."
      - alert: CoordSlowRoundTrips
        expr: histogram_quantile(0.99, rate(coord_network_peer_round_trip_time_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pings from {{ $labels.instance }} to member {{ $labels.To }} are slow."
          description: "The network is slow, or one of the two nodes is overloaded."
      - alert: CoordStoreFull
        expr: coord_server_alarms{alarm="NOSPACE"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses puts for lack of space."
          description: "Raise the quota, or delete unneeded keys and compact. On a full disk, free space outside the data directory."
      - alert: CoordMembersDiffer
        expr: coord_server_alarms{alarm="CORRUPT"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes, because members have different data."
          description: "/readyz says which members differ, and what to do. If it lists all members, first find out which is right."
      - alert: CoordSplitBrain
        expr: coord_server_split_brain == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports a split brain: a cluster and its restored or recovered replacement are both serving."
          description: "Both clusters are granting locks. 'coord endpoint status' identifies them. Run 'systemctl stop coord' on all hosts of one of the two."
      - alert: CoordStoreFillsUp
        expr: coord_mvcc_db_total_size_in_use_in_bytes > 0.8 * (coord_server_quota_backend_bytes > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its quota."
          description: "Delete unneeded keys and compact, or raise the quota."
      - alert: CoordHistoryCut
        expr: max by (job) (coord_mvcc_history_cut) == 1
        labels: {severity: warning}
        annotations:
          summary: "Writes are filling the store, so the history of all keys was compacted early."
          description: "'coord explain' shows which user writes most, and how to limit it. Write less, or raise the quota."
      - alert: CoordPrefixFillsUp
        expr: max by (job, unit) (coord_quota_used / (coord_quota_limit > 0)) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A key prefix uses 80 % or more of its quota of {{ $labels.unit }}."
          description: "'coord quota list' shows the prefix. Delete unneeded keys under it, or raise its quota."
      - alert: CoordSlowLog
        expr: histogram_quantile(0.99, rate(coord_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is slow to sync its write-ahead log to disk."
          description: "Every write waits for this disk. Give the node a faster disk, or a dedicated one."
      - alert: CoordSlowStore
        expr: histogram_quantile(0.99, rate(coord_disk_backend_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is slow to commit its store to disk."
          description: "Give the node a faster disk."
      - alert: CoordWritesFail
        expr: rate(coord_server_proposals_failed_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes at {{ $labels.instance }} are refused or time out."
          description: "Clients are writing faster than the disks can handle, or the leader changes often."
      - alert: CoordCallsFail
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{grpc_type="unary",
              grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum by (job, instance) (rate(grpc_server_handled_total{grpc_type="unary"}[5m])) > 0.05
          and on (job, instance) coord_server_has_leader
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5 % of etcd API calls are failing on {{ $labels.instance }}."
          description: "The labels grpc_method and grpc_code of grpc_server_handled_total show which calls fail, and why."
      - alert: CoordWatchersLag
        expr: coord_mvcc_slow_watcher_total > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Watches on {{ $labels.instance }} are falling behind."
          description: "A client is not reading its watch events. The watch will be canceled once the revisions that it needs are compacted."
      - alert: CoordBackupMissed
        expr: coord_backup_missed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A backup of {{ $labels.instance }} failed, or is late."
          description: "The node's log has the reason."
      # A node forgets its report when it restarts, so this takes the latest one that Prometheus has seen in a cluster.
      # The extra tenth and the wait allow for the timer's random delay, daylight saving time, and a slow upload.
      - alert: CoordBackupOverdue
        expr: >-
          min by (job) (
            time() - topk by (job) (1, last_over_time(coord_backup_reported_at_seconds[14d]))
            > 1.1 * (last_over_time(coord_backup_expected_every_seconds[14d]) > 0))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The last reported backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          description: "Read 'journalctl -u coord-backup' on each member, or the logs of the CronJob. 'coord snapshot list URL' shows the backups."
      - alert: CoordArchiveFails
        expr: coord_archive_failing == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its archive."
          description: "The node's log has the reason. Writes made since the failure began cannot be restored from this archive."
      - alert: CoordDirectoryUnusable
        expr: coord_server_directory_unusable == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.setting }} of {{ $labels.instance }} is not writable, or is in a place where its files will be lost."
          description: "'coord endpoint status' shows the reason and how to fix it."
      - alert: CoordArchiveHasGap
        expr: increase(coord_archive_missing_entries_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not archive a part of its log."
          description: "The archive has a gap. Fix the disk that holds the archive, and make a new backup."
      - alert: CoordCertificateExpires
        expr: coord_server_certificate_ends_at_seconds{used_for!="programs"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within two weeks."
          description: "Replace the certificate's files. The node reloads them without a restart."
      - alert: CoordCaChanged
        expr: coord_server_ca_changed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The Secret with the CA of {{ $labels.instance }} has changed, but client programs still rely on the previous CA."
          description: "Upgrade the Helm release before the previous CA expires. 'coord endpoint status' lists all steps."
      - alert: CoordClientCertificateExpires
        expr: coord_server_certificate_ends_at_seconds{used_for="programs"} - time() < 60 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of a client of {{ $labels.instance }} expires within two months."
          description: "Give the client program a new certificate. 'coord explain' shows which client it is."
      - alert: CoordDescriptorsRunOut
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) coord_server_has_leader
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors."
          description: "Raise the limit on open files, or connect fewer clients."
      - alert: CoordUserNearLimit
        expr: max by (job, limit) (coord_user_limit_use / coord_user_limit) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A user uses 80 % or more of its limit of {{ $labels.limit }}."
          description: "'coord user limit' shows which user. Check its programs for a loop or a leak, or raise the limit."
      # Each member counts all queues and jobs of its cluster, so these four fire once for a cluster.
      # They also fire for each queue or job that the setting metrics-prefixes selects, with its name in a label.
      - alert: CoordJobOverdue
        expr: max by (job) (coord_jobs_overdue) > 0 or max by (job, job_name) (coord_named_job_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A periodic job has not started on time.{{ with $labels.job_name }} The job is {{ . }}.{{ end }}"
          description: "'coord runs' shows which job. Either the programs that start it are not running, or its last run is hanging."
      - alert: CoordJobFails
        expr: max by (job) (coord_jobs_failing) > 0 or max by (job, job_name) (coord_named_job_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last run of a job failed, or was lost.{{ with $labels.job_name }} The job is {{ . }}.{{ end }}"
          description: "'coord runs' shows the job, the error and the client."
      - alert: CoordQueueBacklogOld
        expr: max by (job) (coord_queue_oldest_item_age_seconds) > 900 or max by (job, queue) (coord_named_queue_oldest_item_age_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A queue item has been waiting for a worker for more than 15 minutes.{{ with $labels.queue }} The queue is {{ . }}.{{ end }}"
          description: "'coord queues' shows which queue. Start its workers, or add more."
      - alert: CoordItemsSetAside
        expr: max by (job) (coord_queue_items{state="set_aside"}) > 0 or max by (job, queue) (coord_named_queue_items{state="set_aside"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A queue has set aside items that could not be processed.{{ with $labels.queue }} The queue is {{ . }}.{{ end }}"
          description: "'coord queues' shows which queue. 'coord queue set-aside' shows the errors, and 'coord queue put-back' retries the items."
      - alert: CoordNamesLeftOut
        expr: max by (job) (coord_names_left_out) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Some of the queues and jobs that metrics-prefixes selects have no metrics of their own."
          description: "The setting selects more names than a node exports. List narrower prefixes, or delete unused queues and jobs."
