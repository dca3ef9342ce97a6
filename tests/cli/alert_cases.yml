# Cases for `promtool test rules`, which test_init.py runs on the rules that `init` writes.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: dead letters fire once, and without a pause when the leader changes
    interval: 1m
    input_series:
      - {series: 'lanyinglog_group_dead_letters{instance="a", group="g"}', values: 2 2 stale}
      - {series: 'lanyinglog_group_dead_letters{instance="b", group="g"}', values: _ _ _ 2 2 0 0 0 0}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 2m30s, exp_samples: &letters [{value: 1, labels: 'ALERTS{alertname="LanyinglogDeadLetters", alertstate="firing", group="g", severity="warning"}'}]}
      - {expr: ALERTS, eval_time: 3m, exp_samples: *letters}
      - {expr: ALERTS, eval_time: 6m, exp_samples: []}

  - name: a log has no leader if none of its processes answers, or no node does
    interval: 1m
    input_series:
      - {series: 'up{job="lanyinglog-nodes"}', values: 1 1 1 1 0 0}
      - {series: 'lanyinglog_role{role="leader"}', values: 1 1 1 1 stale}
      - {series: 'lanyinglog_role{role="leader", log="q"}', values: 1 1 stale}
      - {series: 'lanyinglog_log_process_up{log="q"}', values: 1 1 0 0 stale}
    promql_expr_test:
      - {expr: &leaderless 'count by (log) (ALERTS{alertname="LanyinglogNoLeader", alertstate="firing"})', eval_time: 1m, exp_samples: []}
      - {expr: *leaderless, eval_time: 3m, exp_samples: [{value: 1, labels: '{log="q"}'}]}
      - {expr: *leaderless, eval_time: 5m, exp_samples: [{value: 1, labels: '{}'}]}

  - name: workers over HTTP, which are no members, count as workers
    interval: 1m
    input_series:
      - {series: 'lanyinglog_group_oldest_message_age_seconds{group="http"}', values: 400x5}
      - {series: 'lanyinglog_group_members{group="http"}', values: 0x5}
      - {series: 'lanyinglog_group_in_flight_messages{group="http"}', values: 0x5}
      - {series: 'lanyinglog_group_acked_messages_total{group="http"}', values: 0+9x5}
      - {series: 'lanyinglog_group_oldest_message_age_seconds{group="left"}', values: 400x5}
      - {series: 'lanyinglog_group_members{group="left"}', values: 0x5}
      - {series: 'lanyinglog_group_in_flight_messages{group="left"}', values: 0x5}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{value: 1, labels: '{alertname="LanyinglogGroupWithoutWorkers", group="left"}'}]

  - name: a loss fires one alert, until it is cleared
    interval: 1m
    input_series:
      - {series: 'lanyinglog_group_missed_messages{group="webhook.shop"}', values: 7x5}
      - {series: 'lanyinglog_group_missed_messages{group="g"}', values: 3 3 0x3}
    promql_expr_test:
      - expr: &firing count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - &webhook {value: 1, labels: '{alertname="LanyinglogWebhookMissedMessages", group="webhook.shop"}'}
          - {value: 1, labels: '{alertname="LanyinglogGroupMissedMessages", group="g"}'}
      - {expr: *firing, eval_time: 4m, exp_samples: [*webhook]}

  - name: the groups of end users fire nothing, unlike the sum of the other groups
    interval: 1m
    input_series:
      - {series: 'lanyinglog_group_oldest_message_age_seconds{group="*users"}', values: 9999x5}
      - {series: 'lanyinglog_group_members{group="*users"}', values: 0x5}
      - {series: 'lanyinglog_group_in_flight_messages{group="*users"}', values: 0x5}
      - {series: 'lanyinglog_group_dead_letters{group="*users"}', values: 1x5}
      - {series: 'lanyinglog_group_missed_messages{group="*users"}', values: 7x5}
      - {series: 'lanyinglog_group_missed_messages{group="*"}', values: 7x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: [{value: 1, labels: '{alertname="LanyinglogGroupMissedMessages", group="*"}'}]}

  - name: an outbox with old rows, or without its database, fires, unlike one that keeps up
    interval: 1m
    input_series:
      - {series: 'lanyinglog_outbox_oldest_seconds{instance="old"}', values: 90x5}
      - {series: 'lanyinglog_outbox_problem{instance="old"}', values: 0x5}
      - {series: 'lanyinglog_outbox_problem{instance="cut"}', values: 1x5}
      - {series: 'lanyinglog_outbox_oldest_seconds{instance="well"}', values: 1x5}
      - {series: 'lanyinglog_outbox_set_aside{instance="well"}', values: 2x5}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {value: 1, labels: '{alertname="LanyinglogOutboxWaits", instance="old"}'}
          - {value: 1, labels: '{alertname="LanyinglogOutboxWaits", instance="cut"}'}
          - {value: 1, labels: '{alertname="LanyinglogOutboxRowsSetAside"}'}

  - name: an archive that lags fires, unless only a node that is behind says so
    interval: 1m
    input_series:
      - {series: 'lanyinglog_archive_lag_seconds{archive="dead"}', values: 100+60x5}
      - {series: 'lanyinglog_archive_lag_limit_seconds{archive="dead"}', values: 130x5}
      - {series: 'lanyinglog_archive_lag_seconds{archive="well", instance="n1"}', values: 60x5}
      - {series: 'lanyinglog_archive_lag_seconds{archive="well", instance="n2"}', values: 900x5}
      - {series: 'lanyinglog_archive_lag_limit_seconds{archive="well"}', values: 130x5}
    promql_expr_test:
      - expr: count by (alertname, archive) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {value: 1, labels: '{alertname="LanyinglogArchiveLags", archive="dead"}'}

  - name: stuck work fires, except in the groups of end users
    interval: 1m
    input_series:
      - {series: 'lanyinglog_stuck_seconds{task="requests"}', values: 0 20}
      - {series: 'lanyinglog_stuck_seconds{task="erasure"}', values: 0 0}
      - {series: 'lanyinglog_group_stuck{group="billing"}', values: 0 1}
      - {series: 'lanyinglog_group_stuck{group="*users"}', values: 0 1}
      - {series: 'lanyinglog_archive_stuck_seconds{archive="shop"}', values: 0 4000}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 30s, exp_samples: []}
      - expr: count by (alertname, task, group, archive) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {value: 1, labels: '{alertname="LanyinglogTaskStuck", task="requests"}'}
          - {value: 1, labels: '{alertname="LanyinglogGroupStuck", group="billing"}'}
          - {value: 1, labels: '{alertname="LanyinglogArchiveStuck", archive="shop"}'}

  - name: limits and certificates are announced, and the pusher's ticks may be missed
    interval: 1m
    input_series:
      - {series: 'lanyinglog_limit_used_ratio{limit="store_bytes_max"}', values: 0.85x15}
      - {series: 'lanyinglog_limit_used_ratio{limit="logins"}', values: 0.75x15}
      - {series: lanyinglog_ca_end_time_seconds, values: 7000000x15}
      - {series: lanyinglog_expiring_client_certificates, values: 1x15}
      - {series: 'lanyinglog_group_missed_messages{group="push.wakeups"}', values: 500x15}
    promql_expr_test:
      - expr: count by (alertname, limit) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {value: 1, labels: '{alertname="LanyinglogLimitNear", limit="store_bytes_max"}'}
          - {value: 1, labels: '{alertname="LanyinglogCaExpires"}'}
          - {value: 1, labels: '{alertname="LanyinglogClientCertificateExpires"}'}

  - name: one notification that fails because of the set-up fires, and is no failure of a provider
    interval: 1m
    input_series:
      - {series: 'lanyinglog_push_setup_failures_total{cause="category"}', values: 0 0 1x30}
      - {series: 'lanyinglog_push_setup_failures_total{cause="template"}', values: 0x32}
      - {series: 'lanyinglog_push_outcomes_total{kind="component", name="planner", outcome="failed"}', values: 0+1x32}
    promql_expr_test:
      - {expr: &setup 'count by (alertname, cause) (ALERTS{alertstate="firing"})', eval_time: 3m, exp_samples: [{value: 1, labels: '{alertname="LanyinglogPushSetupFailures", cause="category"}'}]}
      - {expr: *setup, eval_time: 30m, exp_samples: []}

  - name: targets that discovery has lost fire an alert, and jobs that never had any do not
    interval: 1m
    input_series:
      - {series: 'up{job="lanyinglog-nodes", cluster="a"}', values: 1 stale}
      - {series: 'up{job="lanyinglog-pushers", cluster="b"}', values: 1 stale}
      - {series: 'up{job="lanyinglog-edges", cluster="c"}', values: 1 stale}
      - {series: 'up{job="lanyinglog-pushers", cluster="replaced", instance="old"}', values: 1 stale}
      - {series: 'up{job="lanyinglog-pushers", cluster="replaced", instance="new"}', values: _ 1x20}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="LanyinglogNoLeader", cluster="a"}'}
          - {value: 1, labels: '{alertname="LanyinglogNoPusher", cluster="b"}'}
          - {value: 1, labels: '{alertname="LanyinglogEdgesGone", cluster="c"}'}

  - name: a node that stays unready fires, and an election, a restart and a catch-up do not
    interval: 1m
    input_series:
      - {series: 'lanyinglog_ready{instance="cut-off"}', values: 0x8}
      - {series: 'lanyinglog_has_leader{instance="cut-off"}', values: 0x8}
      - {series: 'lanyinglog_catching_up{instance="cut-off"}', values: 1x8}
      - {series: 'lanyinglog_ready{instance="restarted"}', values: 0 1 0 stale _ 0 0 1 1}
      - {series: 'lanyinglog_ready{instance="behind"}', values: 0x8}
      - {series: 'lanyinglog_has_leader{instance="behind"}', values: 1x8}
      - {series: 'lanyinglog_catching_up{instance="behind"}', values: 1x8}
    promql_expr_test:
      - {expr: &unready 'count by (instance) (ALERTS{alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - {expr: *unready, eval_time: 6m, exp_samples: [{value: 1, labels: '{instance="cut-off"}'}]}

  - name: further dead letters fire while earlier ones wait, and an election adds none
    interval: 1m
    input_series:
      - {series: 'lanyinglog_group_dead_lettered_messages_total{instance="a", group="g"}', values: 2 2 stale}
      - {series: 'lanyinglog_group_dead_lettered_messages_total{instance="b", group="g"}', values: _ _ _ 2 2 2 3x15}
    promql_expr_test:
      - {expr: &further 'count by (alertname) (ALERTS)', eval_time: 5m, exp_samples: []}
      - {expr: *further, eval_time: 7m, exp_samples: [{value: 1, labels: '{alertname="LanyinglogNewDeadLetters"}'}]}
      - {expr: *further, eval_time: 18m, exp_samples: []}

  - name: a group that holds back only a rule is named
    interval: 1m
    input_series:
      - {series: 'lanyinglog_retention_held_rules{group="g"}', values: 1 1}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 1m, exp_samples: [{value: 1, labels: 'ALERTS{alertname="LanyinglogRetentionHeldBack", alertstate="firing", group="g", severity="warning"}'}]}
