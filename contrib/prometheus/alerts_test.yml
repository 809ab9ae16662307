# Run with `promtool test rules alerts_test.yml`. In each case group "bad" alerts and the others do not.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'marshal_oldest_condition_seconds{group="bad",client="a",kind="blocked"}', values: 0+60x30}
      - {series: 'marshal_oldest_condition_seconds{group="good",client="a",kind="blocked"}', values: 20x30}
    alert_rule_test:
      - alertname: MarshalPartitionStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, client: a, kind: blocked}
            exp_annotations: {summary: "a has a blocked partition. Run marshal state -group bad, then marshal why."}

  - interval: 1m
    input_series:
      - {series: 'marshal_group_unowned_partitions{group="bad",client="a"}', values: 1x30}
      - {series: 'marshal_group_unowned_partitions{group="good",client="a"}', values: 0x8 4 4 0x20}
    alert_rule_test:
      - alertname: MarshalPartitionUnowned
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad}
            exp_annotations: {summary: "Partitions have no owner. Run marshal state -group bad."}

  - interval: 1m
    input_series:
      - {series: 'marshal_problem{group="bad",client="a",kind="suspended"}', values: 1x30}
      - {series: 'marshal_problem{group="good",client="a",kind="suspended"}', values: 0x9 1 0x20}
    alert_rule_test:
      - alertname: MarshalSuspended
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, client: a, kind: suspended}
            exp_annotations: {summary: "a has no lease. Check its access to the coordination topic."}

  - interval: 1m
    input_series:
      - {series: 'marshal_healthy{group="bad",client="a"}', values: 0x30}
      - {series: 'marshal_healthy{group="good",client="a"}', values: 1x7 0x3 1x20}
    alert_rule_test:
      - alertname: MarshalUnhealthy
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, client: a}
            exp_annotations: {summary: "a reports a lasting problem. See its log."}

  - interval: 1m
    input_series:
      - {series: 'marshal_lag_messages{group="bad",client="a"}', values: 0+5000x30}
      - {series: 'marshal_lag_messages{group="good",client="a"}', values: 900000-5000x30}
    alert_rule_test:
      - alertname: MarshalLagGrowing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations: {summary: "bad is falling behind."}

  - interval: 1m
    input_series:
      - {series: 'marshal_claims_lost_total{group="bad",client="a"}', values: 0+1x30}
      - {series: 'marshal_claims_lost_total{group="good",client="a"}', values: 0 50x30}
    alert_rule_test:
      - alertname: MarshalClaimsLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, client: a}
            exp_annotations: {summary: "a keeps losing its lease. Check CPU limits, swap and the network."}

  - interval: 1m
    input_series:
      - {series: 'marshal_dead_letters_total{group="bad",client="a"}', values: 0x5 1x25}
      - {series: 'marshal_dead_letters_total{group="good",client="a"}', values: 7x30}
    alert_rule_test:
      - alertname: MarshalDeadLetters
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations: {summary: "bad has written dead letters."}

  - interval: 1m
    input_series:
      - {series: 'marshal_expired_partitions{group="bad",client="a"}', values: 0x5 1x25}
      - {series: 'marshal_expired_partitions{group="good",client="a"}', values: 0x9 1 0x20}
    alert_rule_test:
      - alertname: MarshalMessagesExpired
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, client: a}
            exp_annotations: {summary: "Retention has passed unfinished messages of a, so a crash loses them. Run marshal why -group bad."}

  - interval: 1m
    input_series:
      - {series: 'marshal_events_total{group="bad",client="a",kind="DrainCut"}', values: 0x5 1x25}
      - {series: 'marshal_events_total{group="good",client="a",kind="DrainCut"}', values: 7x30}
    alert_rule_test:
      - alertname: MarshalDrainTimedOut
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, client: a, kind: DrainCut}
            exp_annotations: {summary: "a gave up unfinished messages, which are redelivered. Check DrainTimeout."}

  - interval: 1m
    input_series:
      - {series: 'marshal_events_total{group="bad",client="a",kind="ForeignRecord"}', values: 0x5 1x25}
      - {series: 'marshal_events_total{group="good",client="a",kind="ForeignRecord"}', values: 0x30}
    alert_rule_test:
      - alertname: MarshalCoordinationTopicDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, client: a, kind: ForeignRecord}
            exp_annotations: {summary: "a reported ForeignRecord. Run marshal verify -group bad."}

  - interval: 1m
    input_series:
      - {series: 'marshal_group_paused_partitions{group="bad",client="a"}', values: 1x300}
      - {series: 'marshal_group_paused_partitions{group="good",client="a"}', values: 0x200 1x100}
    alert_rule_test:
      - alertname: MarshalLongPause
        eval_time: 250m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations: {summary: "bad is still paused. marshal state shows who paused it."}

  - interval: 1m
    input_series:
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="200"}', values: 0+600x5 3000x25}
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="no_connection"}', values: 0x5 120+120x24}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="200"}', values: 0+600x30}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="503"}', values: 0+300x30}
      - {series: 'marshal_forward_requests_total{group="restarted",client="a",status="200"}', values: 9x30}
      - {series: 'marshal_forward_requests_total{group="restarted",client="a",status="no_connection"}', values: 0x7 20x22}
    alert_rule_test:
      - alertname: MarshalForwardServiceDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, client: a}
            exp_annotations: {summary: "The service of a fails nearly every request. Run marshal why -group bad."}

  - interval: 1m
    input_series:
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="200"}', values: 0+600x5 3000x25}
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="401"}', values: 0x5 120+120x24}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="200"}', values: 0+600x30}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="422"}', values: 0+60x30}
      - {series: 'marshal_forward_requests_total{group="throttled",client="a",status="429"}', values: 0+60x30}
    alert_rule_test:
      - alertname: MarshalForwardRejected
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, client: a}
            exp_annotations: {summary: "The service of a rejects nearly every request. Check -url, -header-file, -content-type and its last release."}

  - interval: 1m
    input_series:
      - {series: 'marshal_unfinished_messages{group="bad",client="a"}', values: 500x30}
      - {series: 'marshal_handled_messages_total{group="bad",client="a"}', values: 9x30}
      - {series: 'marshal_forward_concurrency_limit{group="bad",client="a"}', values: 8x30}
      - {series: 'marshal_group_paused_partitions{group="bad",client="a"}', values: 0x30}
      - {series: 'marshal_unfinished_messages{group="good",client="a"}', values: 500x30}
      - {series: 'marshal_handled_messages_total{group="good",client="a"}', values: 0+1x30}
      - {series: 'marshal_forward_concurrency_limit{group="good",client="a"}', values: 8x30}
      - {series: 'marshal_unfinished_messages{group="idle",client="a"}', values: 0x30}
      - {series: 'marshal_handled_messages_total{group="idle",client="a"}', values: 9x30}
      - {series: 'marshal_forward_concurrency_limit{group="idle",client="a"}', values: 8x30}
      - {series: 'marshal_unfinished_messages{group="paused",client="a"}', values: 500x30}
      - {series: 'marshal_handled_messages_total{group="paused",client="a"}', values: 9x30}
      - {series: 'marshal_forward_concurrency_limit{group="paused",client="a"}', values: 8x30}
      - {series: 'marshal_group_paused_partitions{group="paused",client="a"}', values: 1x30}
      - {series: 'marshal_unfinished_messages{group="go-worker",client="a"}', values: 500x30}
      - {series: 'marshal_handled_messages_total{group="go-worker",client="a"}', values: 9x30}
      - {series: 'marshal_unfinished_messages{group="known-down",client="a"}', values: 500x30}
      - {series: 'marshal_handled_messages_total{group="known-down",client="a"}', values: 9x30}
      - {series: 'marshal_forward_concurrency_limit{group="known-down",client="a"}', values: 8x30}
      - {series: 'marshal_forward_requests_total{group="known-down",client="a",status="503"}', values: 0+60x30}
    alert_rule_test:
      - alertname: MarshalForwardNoProgress
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, client: a}
            exp_annotations: {summary: "Messages wait on a, and none succeeds. Run marshal why -group bad."}

  - interval: 1m
    input_series:
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="200"}', values: 0+600x30}
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="timeout"}', values: 0+100x30}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="200"}', values: 0+600x30}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="500"}', values: 0+6x30}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="503"}', values: 0+300x30}
    alert_rule_test:
      - alertname: MarshalForwardRequestsFailing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, client: a}
            exp_annotations: {summary: "More than 10% of the requests of a fail or are rejected. See its log."}

  - interval: 1m
    input_series:
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="200"}', values: 0+600x40}
      - {series: 'marshal_forward_requests_total{group="bad",client="a",status="429"}', values: 0+300x40}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="200"}', values: 0+600x40}
      - {series: 'marshal_forward_requests_total{group="good",client="a",status="429"}', values: 0x20 300+300x19}
    alert_rule_test:
      - alertname: MarshalForwardThrottled
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, client: a}
            exp_annotations: {summary: "The service of a keeps answering 429 or 503. Raise its limit or its capacity."}

  - interval: 1m
    input_series:
      - {series: 'marshal_unfinished_messages{group="busy",client="a"}', values: 500x10}
      - {series: 'marshal_forward_concurrency_limit{group="busy",client="a"}', values: 8x10}
      - {series: 'marshal_forward_requests_total{group="busy",client="a",status="200"}', values: 0+600x10}
      - {series: 'marshal_forward_requests_total{group="busy",client="a",status="422"}', values: 0+6x10}
      - {series: 'marshal_unfinished_messages{group="idle",client="a"}', values: 0x10}
      - {series: 'marshal_forward_concurrency_limit{group="idle",client="a"}', values: 8x10}
      - {series: 'marshal_forward_requests_total{group="idle",client="a",status="200"}', values: 9x10}
      - {series: 'marshal_unfinished_messages{group="down",client="a"}', values: 500x10}
      - {series: 'marshal_forward_concurrency_limit{group="down",client="a"}', values: 8x10}
      - {series: 'marshal_forward_requests_total{group="down",client="a",status="200"}', values: 9x10}
      - {series: 'marshal_forward_requests_total{group="down",client="a",status="no_connection"}', values: 0+120x10}
      - {series: 'marshal_unfinished_messages{group="hanging",client="a"}', values: 500x10}
      - {series: 'marshal_forward_concurrency_limit{group="hanging",client="a"}', values: 8x10}
      - {series: 'marshal_forward_requests_total{group="hanging",client="a",status="200"}', values: 9x10}
      - {series: 'marshal_unfinished_messages{group="limited",client="a"}', values: 500x10}
      - {series: 'marshal_forward_concurrency_limit{group="limited",client="a"}', values: 8x10}
      - {series: 'marshal_forward_requests_total{group="limited",client="a",status="200"}', values: 0+600x10}
      - {series: 'marshal_forward_requests_total{group="limited",client="a",status="429"}', values: 0+300x10}
      - {series: 'marshal_unfinished_messages{group="go-worker",client="a"}', values: 0x10}
    promql_expr_test:
      - expr: group:marshal_unfinished_messages:scalable
        eval_time: 10m
        exp_samples:
          - {labels: 'group:marshal_unfinished_messages:scalable{group="busy"}', value: 500}
          - {labels: 'group:marshal_unfinished_messages:scalable{group="idle"}', value: 0}
