# promtool test rules esb.rules.test.yml
rule_files: [esb.rules.yml]
evaluation_interval: 5m
tests:
  - name: A bus that does not respond
    interval: 5m
    input_series:
      - {series: 'up{job="esb",instance="a"}', values: 1 1 0x5}
    alert_rule_test:
      - {alertname: EsbDown, eval_time: 5m, exp_alerts: []}
      - alertname: EsbDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page, job: esb, instance: a}
            exp_annotations:
              summary: esb does not respond
              do: read the log of esb; esb doctor
  - name: A store that refuses, and any other problem that lasts
    interval: 5m
    input_series:
      - {series: 'esb_problem{worker="1",instance="a",component="store"}', values: _ _ 1x6}
      - {series: 'esb_problem{worker="2",instance="a",component="store"}', values: _ _ 1x6}
    alert_rule_test:
      - {alertname: EsbStoreRefuses, eval_time: 5m, exp_alerts: []}
      - alertname: EsbStoreRefuses
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: The store cannot save messages; senders get status 503
              do: esb status shows the reason and its error code; free disk space; esb doctor
      - {alertname: EsbSomethingIsWrong, eval_time: 20m, exp_alerts: []}
      - alertname: EsbSomethingIsWrong
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warn, component: store}
            exp_annotations:
              summary: store has a problem
              do: esb status
  - name: A disk that will be full within a day, beside one that is steady
    interval: 5m
    input_series:
      - {series: 'esb_disk_free_bytes{worker="1",instance="a"}', values: 50000000000-1000000000x8}
      - {series: 'esb_disk_free_bytes{worker="2",instance="a"}', values: 50000000000-1000000000x8}
      - {series: 'esb_disk_free_bytes{instance="b"}', values: 50000000000x8}
    alert_rule_test:
      - {alertname: EsbDiskFills, eval_time: 5m, exp_alerts: []}
      - alertname: EsbDiskFills
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: The disk of the store is almost full, or will be full within a day
              do: free disk space; esb status shows how many messages wait
  - name: A delivery that grows old in one worker
    interval: 5m
    input_series:
      - {series: 'esb_outbox_oldest_seconds{worker="1",target="erp"}', values: 0+300x8}
      - {series: 'esb_outbox_oldest_seconds{worker="2",target="erp"}', values: 0x8}
    alert_rule_test:
      - {alertname: EsbOldestWaitsTooLong, eval_time: 15m, exp_alerts: []}
      - alertname: EsbOldestWaitsTooLong
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: page, target: erp}
            exp_annotations:
              summary: A delivery to erp has waited for more than 15 minutes
              do: esb waiting
  - name: A target that is down is one alert
    interval: 5m
    input_series:
      - {series: 'esb_target_down{worker="1",target="erp"}', values: 0 1x8}
      - {series: 'esb_target_down{worker="2",target="erp"}', values: 0 1x8}
      - {series: 'esb_failed_total{target="erp"}', values: 0+10x8}
    alert_rule_test:
      - {alertname: EsbTargetDown, eval_time: 5m, exp_alerts: []}
      - alertname: EsbTargetDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: page, target: erp}
            exp_annotations:
              summary: Target erp fails, or esb has paused it
              do: esb status; esb probe TARGET; esb waiting
      - {alertname: EsbTargetFails, eval_time: 30m, exp_alerts: []}
      - {alertname: EsbTargetFailsAlways, eval_time: 30m, exp_alerts: []}
  - name: Targets that refuse most, all or few of their deliveries
    interval: 5m
    input_series:
      - {series: 'esb_failed_total{target="most"}', values: 0+10x8}
      - {series: 'esb_delivered_total{target="most"}', values: 0+5x8}
      - {series: 'esb_failed_total{target="all"}', values: 0+10x8}
      - {series: 'esb_delivered_total{target="all"}', values: 7x8}
      - {series: 'esb_failed_total{target="few"}', values: 0+1x8}
      - {series: 'esb_delivered_total{target="few"}', values: 0+50x8}
    alert_rule_test:
      - {alertname: EsbTargetFails, eval_time: 5m, exp_alerts: []}
      - alertname: EsbTargetFails
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warn, target: most}
            exp_annotations:
              summary: More deliveries to most fail than succeed
              do: esb probe TARGET; esb waiting
      - {alertname: EsbTargetFailsAlways, eval_time: 5m, exp_alerts: []}
      - alertname: EsbTargetFailsAlways
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: page, target: all}
            exp_annotations:
              summary: All deliveries to all have failed for 10 minutes
              do: esb probe TARGET; esb waiting
  - name: Two nodes report a third one
    interval: 5m
    input_series:
      - {series: 'esb_node_silent{instance="a",node="c"}', values: 0 0 1x4}
      - {series: 'esb_node_silent{instance="b",node="c"}', values: 0 0 1x4}
    alert_rule_test:
      - {alertname: EsbNodeDied, eval_time: 5m, exp_alerts: []}
      - alertname: EsbNodeDied
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page, node: c}
            exp_annotations:
              summary: Node c does not respond, and was not shut down
              do: check its machine; its messages wait in its store until it is back; esb nodes
  - name: New dead letters, parked deliveries and deleted queues count, old ones do not
    interval: 5m
    input_series:
      - {series: 'esb_dead_letters{worker="1",target="erp"}', values: 3 3 4x9}
      - {series: 'esb_dead_letters{worker="2",target="erp"}', values: 3 3 4x9}
      - {series: 'esb_parked{target="erp"}', values: 0 0 1x9}
      - {series: 'esb_queues_gone{instance="a"}', values: 0 0 1x9}
    alert_rule_test:
      - alertname: EsbDeadLettersGrow
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn, target: erp}
            exp_annotations:
              summary: erp has new held deliveries (dead)
              do: esb held list
      - {alertname: EsbDeadLettersGrow, eval_time: 40m, exp_alerts: []}
      - alertname: EsbParkedGrow
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn, target: erp}
            exp_annotations:
              summary: erp has new held deliveries (parked)
              do: esb held list
      - {alertname: EsbParkedGrow, eval_time: 40m, exp_alerts: []}
      - alertname: EsbQueueGone
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn}
            exp_annotations:
              summary: A queue of esb was deleted on the broker; esb has created it again and sends its deliveries again
              do: the log names the queue; find out who deleted it; esb waiting
      - {alertname: EsbQueueGone, eval_time: 40m, exp_alerts: []}
  - name: Messages that wait for a person, until they are released
    interval: 5m
    input_series:
      - {series: 'esb_quarantined_messages{route="orders"}', values: 0 1 0}
      - {series: 'esb_parked_messages{route="orders"}', values: 0 1 0}
      - {series: 'esb_dead_messages{route="orders"}', values: 0 1 0}
    alert_rule_test:
      - alertname: EsbMessagesQuarantined
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warn, route: orders}
            exp_annotations:
              summary: Route orders has held messages (quarantined)
              do: esb held list
      - {alertname: EsbMessagesQuarantined, eval_time: 10m, exp_alerts: []}
      - alertname: EsbMessagesParked
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warn, route: orders}
            exp_annotations:
              summary: Route orders has held messages (parked)
              do: esb held list
      - {alertname: EsbMessagesParked, eval_time: 10m, exp_alerts: []}
      - alertname: EsbMessagesDead
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warn, route: orders}
            exp_annotations:
              summary: Route orders has held messages (dead)
              do: esb held list
      - {alertname: EsbMessagesDead, eval_time: 10m, exp_alerts: []}
  - name: Outdated items need nobody, but the next one does
    interval: 5m
    input_series:
      - {series: 'esb_quarantined_messages{route="orders"}', values: 0 1 2}
      - {series: 'esb_outdated{route="orders",kind="quarantine"}', values: 0 1 1}
      - {series: 'esb_parked_messages{route="orders"}', values: 0 1 2}
      - {series: 'esb_outdated{route="orders",kind="parked"}', values: 0 1 1}
      - {series: 'esb_dead_messages{route="orders"}', values: 0 1 2}
      - {series: 'esb_outdated{route="orders",kind="dead"}', values: 0 1 1}
      - {series: 'esb_dead_letters{target="erp"}', values: 0 1 1}
      - {series: 'esb_held_deliveries{route="orders",target="erp",state="dead"}', values: 0 1 1}
      - {series: 'esb_outdated{route="orders",target="erp",kind="dead"}', values: 0 1 1}
      - {series: 'esb_parked{target="erp"}', values: 0 1 1}
      - {series: 'esb_held_deliveries{route="orders",target="erp",state="parked"}', values: 0 1 1}
      - {series: 'esb_outdated{route="orders",target="erp",kind="parked"}', values: 0 1 1}
    alert_rule_test:
      - {alertname: EsbDeadLettersGrow, eval_time: 5m, exp_alerts: []}
      - {alertname: EsbParkedGrow, eval_time: 5m, exp_alerts: []}
      - {alertname: EsbMessagesQuarantined, eval_time: 5m, exp_alerts: []}
      - {alertname: EsbMessagesParked, eval_time: 5m, exp_alerts: []}
      - {alertname: EsbMessagesDead, eval_time: 5m, exp_alerts: []}
      - alertname: EsbMessagesDead
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn, route: orders}
            exp_annotations:
              summary: Route orders has held messages (dead)
              do: esb held list
  - name: Lost log lines, refused logins and an overdue review
    interval: 5m
    input_series:
      - {series: 'esb_log_lines_lost{instance="a"}', values: 0 0 5}
      - {series: 'esb_failed_logins_total{instance="a"}', values: 0 2 90}
      - {series: 'esb_review_overdue{worker="1",route="orders"}', values: 0 0 1}
      - {series: 'esb_review_overdue{worker="2",route="orders"}', values: 0 0 1}
    alert_rule_test:
      - {alertname: EsbLogLinesLost, eval_time: 5m, exp_alerts: []}
      - alertname: EsbLogLinesLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn, instance: a}
            exp_annotations:
              summary: esb could not write all log lines
              do: check the program that reads the log, and its disk
      - {alertname: EsbLoginsFail, eval_time: 5m, exp_alerts: []}
      - alertname: EsbLoginsFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn}
            exp_annotations:
              summary: Many logins at the admin address were refused
              do: the log names the addresses that they came from
      - {alertname: EsbReviewOverdue, eval_time: 5m, exp_alerts: []}
      - alertname: EsbReviewOverdue
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn, route: orders}
            exp_annotations:
              summary: The review of route orders is overdue
              do: review the route, then set a new review_by; esb check
  - name: A certificate that ends in 14 days and 7 minutes
    interval: 5m
    input_series:
      - {series: 'esb_certificate_end_timestamp_seconds{worker="1",file="tls/esb.pem"}', values: 1210020x4}
      - {series: 'esb_certificate_end_timestamp_seconds{worker="2",file="tls/esb.pem"}', values: 1210020x4}
    alert_rule_test:
      - {alertname: EsbCertificateEnds, eval_time: 5m, exp_alerts: []}
      - alertname: EsbCertificateEnds
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warn, file: tls/esb.pem}
            exp_annotations:
              summary: The certificate tls/esb.pem ends within 14 days
              do: replace the file; it is read again without a restart
