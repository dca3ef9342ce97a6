# Alert rules for lanyinglog: see docs/monitoring.md#alerts. The thresholds are a start: change them as you need.
# They expect the jobs and the label `cluster` of the prometheus.yml that `lanyinglog init` writes.
groups:
  - name: lanyinglog-processes
    rules:
      - alert: LanyinglogProcessDown
        expr: up{job=~"lanyinglog-.+"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} can't be scraped"
          description: "Run lanyinglog doctor. If the process runs, Prometheus' page of targets has the reason."
      # A discovered target that has gone has no series at all, so the second term remembers its job for a day.
      - alert: LanyinglogNoPusher
        expr: |
          (
            max by (cluster) (up{job="lanyinglog-pushers"})
            or 0 * max by (cluster) (max_over_time(up{job="lanyinglog-pushers"}[1d]))
          ) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No pusher answers, so webhooks and notifications wait"
          description: "Start a pusher, or read its log."
      - alert: LanyinglogEdgesGone
        expr: |
          max by (cluster) (max_over_time(up{job="lanyinglog-edges"}[1d]))
          unless max by (cluster) (up{job="lanyinglog-edges"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus discovers no edge any more"
          description: "Find out why their pods are gone. If you have removed them, silence this alert for a day."
      - alert: LanyinglogLogProcessDown
        expr: lanyinglog_log_process_up == 0 or increase(lanyinglog_log_process_restarts_total[10m]) > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The process of the log {{ $labels.log }} at {{ $labels.instance }} is down or keeps restarting"
          description: "lanyinglog doctor quotes its last exit."
      - alert: LanyinglogEdgeDown
        expr: max by (cluster, edge) (lanyinglog_edge_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The edge {{ $labels.edge }} has vanished, or some of its processes do not serve"
          description: "lanyinglog status has the reason. Nodes forget an edge 10 minutes after it has vanished."
      - alert: LanyinglogEdgeLags
        expr: max by (cluster, edge) (lanyinglog_edge_lag_seconds) > 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The edge {{ $labels.edge }} is {{ $value }} s behind"
          description: "Check its CPU and network. Add processes or edges."
      - alert: LanyinglogTaskStuck
        expr: max by (cluster, instance, log, task) (lanyinglog_stuck_seconds) > 0
        labels: {severity: warning}
        annotations:
          summary: "The task {{ $labels.task }} of {{ $labels.instance }} has been stuck for {{ $value | humanizeDuration }}"
          description: "lanyinglog doctor has the cause. The task requests means overload."
      - alert: LanyinglogCertificateExpires
        expr: min by (cluster, instance) (lanyinglog_certificate_end_time_seconds) - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days, or is unusable"
          description: "Run lanyinglog cert renew, and copy all .pem files, including those of pushers and of Prometheus."
      - alert: LanyinglogCaExpires
        expr: min by (cluster) (lanyinglog_ca_end_time_seconds) - time() < 90 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CA expires within 90 days, and all its certificates with it"
          description: "See docs/tls.md#replacing-the-ca."
      - alert: LanyinglogClientCertificateExpires
        expr: max by (cluster) (lanyinglog_expiring_client_certificates) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A client has connected with a certificate that expires soon"
          description: "lanyinglog doctor names the client. Renew its files, and restart it."

  - name: lanyinglog-logs
    rules:
      # The two further terms keep a series when no process of a log answers, or no node does.
      - alert: LanyinglogNoLeader
        expr: |
          (
            max by (cluster, log) (lanyinglog_role{role="leader"})
            or 0 * max by (cluster, log) (lanyinglog_log_process_up)
            or 0 * max by (cluster) (max_over_time(up{job="lanyinglog-nodes"}[1d]))
          ) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The log {{ or $labels.log \"main\" }} has no leader, and accepts no messages"
          description: "lanyinglog doctor says which nodes to start."
      - alert: LanyinglogPeerDisconnected
        expr: count by (cluster, log, peer) (lanyinglog_peer_connected == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Members of the log {{ or $labels.log \"main\" }} can't reach {{ $labels.peer }}"
          description: "The log tolerates one failure less. Run lanyinglog doctor."
      # A catch-up has the more patient alert LanyinglogNodeCatchesUp.
      - alert: LanyinglogNodeNotReady
        expr: lanyinglog_ready == 0 unless (lanyinglog_catching_up == 1 and lanyinglog_has_leader == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready in the log {{ or $labels.log \"main\" }}"
          description: "Do not stop another node. lanyinglog doctor has the reason."
      - alert: LanyinglogFrequentElections
        expr: max by (cluster, log) (changes(lanyinglog_term[10m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The log {{ or $labels.log \"main\" }} has had {{ $value }} elections in 10 minutes"
          description: "Look for event_loop_stalled and link_down in the nodes' logs."
      - alert: LanyinglogNodeCatchesUp
        expr: lanyinglog_catching_up == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not caught up with the log {{ or $labels.log \"main\" }}"
          description: "Do not stop another node. lanyinglog status shows the progress."
      - alert: LanyinglogNodeDiverged
        expr: lanyinglog_diverged_seq > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has other messages than the other nodes of the log {{ or $labels.log \"main\" }}"
          description: "Empty no directory. Run lanyinglog doctor, and save the messages as it says."
      - alert: LanyinglogStorageFull
        expr: lanyinglog_storage_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room for the log {{ or $labels.log \"main\" }}"
          description: "Add space, or shorten retention. lanyinglog doctor names a group that holds it back. See docs/disk.md."
      - alert: LanyinglogRetentionHeldBack
        expr: max by (cluster, log, group) (lanyinglog_retention_held_bytes or lanyinglog_retention_held_rules) > 0
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} holds back retention, so the log {{ or $labels.log \"main\" }} keeps messages beyond its limits or rules"
          description: "Have its jobs finished, and redrive or drop its dead letters. Adding space loses nothing either. As a last resort, lanyinglog group seek --to new discards the backlog."
      - alert: LanyinglogDiskLow
        expr: min by (cluster, instance) (lanyinglog_disk_free_bytes / lanyinglog_disk_bytes) < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          description: "Free space, or shorten retention with lanyinglog log set."
      - alert: LanyinglogLimitNear
        expr: max by (cluster, log, limit) (lanyinglog_limit_used_ratio) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The log {{ or $labels.log \"main\" }} has used {{ $value | humanizePercentage }} of a limit: {{ $labels.limit }}"
          description: "lanyinglog doctor says how to make room."
      - alert: LanyinglogDiskStalled
        expr: lanyinglog_write_pending_seconds > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not finished a write for {{ $value | humanizeDuration }}"
          description: "Check the disk and its connection. Do not stop another node. See docs/disk.md."
      - alert: LanyinglogDiskSlow
        expr: histogram_quantile(0.99, rate(lanyinglog_write_seconds_bucket[5m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "One write in 100 at {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more"
          description: "Use a dedicated local SSD."
      - alert: LanyinglogEventLoopStalls
        expr: rate(lanyinglog_event_loop_lag_seconds_sum[2m]) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} is late {{ $value | humanizePercentage }} of the time"
          description: "See docs/monitoring.md#event-loop-lag."
      - alert: LanyinglogDamagedEntries
        expr: lanyinglog_damaged_entries > 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has corrupt entries that no other node has repaired"
          description: "See docs/disk.md."

  # A group's series move to another node at an election. last_over_time bridges the gap, so no alert begins anew.
  # "*users" adds up the groups that end users have created. They leave those behind, which must alert nobody.
  - name: lanyinglog-groups
    rules:
      - alert: LanyinglogGroupBacklog
        expr: max by (cluster, log, group) (last_over_time(lanyinglog_group_oldest_message_age_seconds{group!="*users"}[2m])) > 900
        labels: {severity: warning}
        annotations:
          summary: "A message has waited {{ $value | humanizeDuration }} for the group {{ $labels.group }}"
          description: "lanyinglog group info says why."
      - alert: LanyinglogGroupWithoutWorkers
        expr: |
          max by (cluster, log, group) (last_over_time(lanyinglog_group_oldest_message_age_seconds{group!="*users"}[2m])) > 300
          and max by (cluster, log, group) (max_over_time(lanyinglog_group_members[5m])) == 0
          and max by (cluster, log, group) (max_over_time(lanyinglog_group_in_flight_messages[5m])) == 0
          unless max by (cluster, log, group) (increase(lanyinglog_group_acked_messages_total[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} has waiting messages and no worker"
          description: "Start a worker, or remove the group."
      - alert: LanyinglogGroupStuck
        expr: max by (cluster, log, group) (last_over_time(lanyinglog_group_stuck{group!="*users"}[2m])) > 0 unless on (cluster, log, group) last_over_time(lanyinglog_group_blocking_seq[2m])
        labels: {severity: warning}
        annotations:
          summary: "The workers of the group {{ $labels.group }} make no progress, or all its jobs fail"
          description: "lanyinglog group info has the cause, such as a handler that hangs, or jobs that all fail."
      - alert: LanyinglogGroupBlocked
        expr: max by (cluster, log, group) (last_over_time(lanyinglog_group_blocking_seq[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Message {{ $value | printf \"%.0f\" }} keeps failing in the ordered group {{ $labels.group }}, and blocks later ones"
          description: "lanyinglog group jobs says why. Fix the cause, or make it a dead letter with lanyinglog group reject."
      - alert: LanyinglogDeadLetters
        expr: max by (cluster, log, group) (last_over_time(lanyinglog_group_dead_letters{group!="*users"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} has {{ $value }} dead letters"
          description: "lanyinglog dlq list shows why they failed. Redrive or drop them."
      # The alert above fires only once while dead letters wait.
      - alert: LanyinglogNewDeadLetters
        expr: max by (cluster, log, group) (increase(lanyinglog_group_dead_lettered_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} has made dead letters in the last 10 minutes"
          description: "lanyinglog dlq reasons shows why they failed."
      - alert: LanyinglogGroupMissedMessages
        expr: max by (cluster, log, group) (last_over_time(lanyinglog_group_missed_messages{group!~"webhook[.].+|push[.]clock|push[.]wakeups|push[.]webhook-test", group!="*users"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Retention or a full list of dead letters has removed up to {{ $value }} messages that the group {{ $labels.group }} still needed"
          description: "The count includes other topics. Give the group --hold, or raise the limits. lanyinglog group clear-missed ends this alert."

  - name: lanyinglog-push
    rules:
      # The nodes' count, unlike lanyinglog_push_missed, is there while all pushers are down.
      - alert: LanyinglogWebhookMissedMessages
        expr: max by (cluster, log, group) (last_over_time(lanyinglog_group_missed_messages{group=~"webhook[.].+"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Retention or a full list of dead letters has removed up to {{ $value }} messages that {{ $labels.group }} had not delivered"
          description: "The count includes other topics. Tell the receiver's owner. lanyinglog group clear-missed ends this alert."
      - alert: LanyinglogPushProblem
        expr: max by (cluster, kind, name) (lanyinglog_push_problem) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Deliveries of the {{ $labels.kind }} {{ $labels.name }} do not proceed"
          description: "lanyinglog doctor has the reason."
      - alert: LanyinglogPushFailures
        expr: |
          sum by (cluster, kind, name) (rate(lanyinglog_push_outcomes_total{kind!="component", outcome=~"retried|failed"}[15m]))
          / sum by (cluster, kind, name) (rate(lanyinglog_push_outcomes_total{outcome=~"sent|retried|failed"}[15m])) > 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts of the {{ $labels.kind }} {{ $labels.name }} fail"
          description: "lanyinglog webhook info and lanyinglog provider list show the last answers."
      - alert: LanyinglogPushSetupFailures
        expr: sum by (cluster, cause) (increase(lanyinglog_push_setup_failures_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Notifications have failed in the last 15 minutes because of their {{ $labels.cause }}"
          description: "A template can't be rendered, or a category is not set. lanyinglog doctor says how to find them. They are not sent again."
      - alert: LanyinglogOutboxWaits
        expr: max by (cluster, instance) (lanyinglog_outbox_oldest_seconds > 60 or lanyinglog_outbox_problem == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The relay at {{ $labels.instance }} does not keep up with its outbox"
          description: "lanyinglog doctor has the reason. The rows stay in the table."
      - alert: LanyinglogOutboxRowsSetAside
        expr: max by (cluster) (lanyinglog_outbox_set_aside) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} rows of an outbox are set aside"
          description: "lanyinglog outbox list has the reasons, and lanyinglog outbox retry publishes corrected rows."
      - alert: LanyinglogArchiveLags
        expr: |
          min by (cluster, archive) (lanyinglog_archive_lag_seconds)
          > max by (cluster, archive) (lanyinglog_archive_lag_limit_seconds)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The archive {{ $labels.archive }} lags by {{ $value | humanizeDuration }}"
          description: "No archiver runs, or none keeps up. lanyinglog doctor has the last error."
      - alert: LanyinglogArchiveStuck
        expr: min by (cluster, archive) (lanyinglog_archive_stuck_seconds) > 0
        labels: {severity: warning}
        annotations:
          summary: "A task of the archive {{ $labels.archive }}, such as pruning, is stuck"
          description: "lanyinglog doctor has the cause. Meanwhile the archive may keep more than --keep allows."
