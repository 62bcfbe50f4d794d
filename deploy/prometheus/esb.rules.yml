# Alerts for esb: `page` needs action at once, `warn` during working hours. There is no metric for the reconciliation of
# messages: run `esb account` every night. Each worker and node has its own series; `sum by` and `max by` make one alert
# of them. Tests: promtool test rules *.test.yml
groups:
  - name: esb
    rules:
      - alert: EsbDown
        expr: up{job="esb"} == 0 or absent(up{job="esb"})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: esb does not respond
          do: read the log of esb; esb doctor
      - alert: EsbStoreRefuses
        expr: max by (instance) (esb_problem{component="store"}) == 1
        labels: {severity: page}
        annotations:
          summary: The store cannot save messages; senders get status 503
          do: esb status shows the reason and its error code; free disk space; esb doctor
      - alert: EsbDiskFills
        expr: min by (instance) (esb_disk_free_bytes < 2e9 or predict_linear(esb_disk_free_bytes[6h], 86400) < 0)
        for: 10m
        labels: {severity: page}
        annotations:
          summary: The disk of the store is almost full, or will be full within a day
          do: free disk space; esb status shows how many messages wait
      - alert: EsbOldestWaitsTooLong
        expr: max by (target) (esb_outbox_oldest_seconds) > 900
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A delivery to {{ $labels.target }} has waited for more than 15 minutes"
          do: esb waiting
      - alert: EsbTargetDown
        expr: max by (target) (esb_target_down) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Target {{ $labels.target }} fails, or esb has paused it"
          do: esb status; esb probe TARGET; esb waiting
      - alert: EsbTargetFails
        expr: >-
          sum by (target) (rate(esb_failed_total[10m])) > (sum by (target) (rate(esb_delivered_total[10m])) > 0)
          unless max by (target) (esb_target_down) == 1
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "More deliveries to {{ $labels.target }} fail than succeed"
          do: esb probe TARGET; esb waiting
      - alert: EsbTargetFailsAlways
        expr: >-
          sum by (target) (rate(esb_failed_total[10m])) > 0 unless sum by (target) (rate(esb_delivered_total[10m])) > 0
          unless max by (target) (esb_target_down) == 1
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "All deliveries to {{ $labels.target }} have failed for 10 minutes"
          do: esb probe TARGET; esb waiting
      - alert: EsbSomethingIsWrong
        expr: max by (component) (esb_problem) == 1
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.component }} has a problem"
          do: esb status
      - alert: EsbNodeDied
        # Every other node reports the silent node; `max by` makes one alert of these.
        expr: max by (node) (esb_node_silent) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Node {{ $labels.node }} does not respond, and was not shut down"
          do: check its machine; its messages wait in its store until it is back; esb nodes
      - alert: EsbQueueGone
        expr: max(delta(esb_queues_gone[15m])) > 0
        labels: {severity: warn}
        annotations:
          summary: A queue of esb was deleted on the broker; esb has created it again and sends its deliveries again
          do: the log names the queue; find out who deleted it; esb waiting
      - alert: EsbDeadLettersGrow
        expr: >-
          max by (target) (delta(esb_dead_letters[15m])) > 0 unless
          sum by (target) (esb_held_deliveries{state="dead"}) <= sum by (target) (esb_outdated{kind="dead"})
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.target }} has new held deliveries (dead)"
          do: esb held list
      - alert: EsbParkedGrow
        expr: >-
          max by (target) (delta(esb_parked[15m])) > 0 unless
          sum by (target) (esb_held_deliveries{state="parked"}) <= sum by (target) (esb_outdated{kind="parked"})
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.target }} has new held deliveries (parked)"
          do: esb held list
      - alert: EsbMessagesQuarantined
        expr: >-
          sum by (route) (esb_quarantined_messages) > 0 unless
          sum by (route) (esb_quarantined_messages) <= sum by (route) (esb_outdated{target="",kind="quarantine"})
        labels: {severity: warn}
        annotations:
          summary: "Route {{ $labels.route }} has held messages (quarantined)"
          do: esb held list
      - alert: EsbMessagesParked
        expr: >-
          sum by (route) (esb_parked_messages) > 0 unless
          sum by (route) (esb_parked_messages) <= sum by (route) (esb_outdated{target="",kind="parked"})
        labels: {severity: warn}
        annotations:
          summary: "Route {{ $labels.route }} has held messages (parked)"
          do: esb held list
      - alert: EsbMessagesDead
        expr: >-
          sum by (route) (esb_dead_messages) > 0 unless
          sum by (route) (esb_dead_messages) <= sum by (route) (esb_outdated{target="",kind="dead"})
        labels: {severity: warn}
        annotations:
          summary: "Route {{ $labels.route }} has held messages (dead)"
          do: esb held list
      - alert: EsbLogLinesLost
        expr: max by (instance) (esb_log_lines_lost) > 0
        labels: {severity: warn}
        annotations:
          summary: esb could not write all log lines
          do: check the program that reads the log, and its disk
      - alert: EsbFeedSilent
        # The same hours of the last two weeks say when messages are expected, so that nights and weekends are quiet.
        expr: >-
          time() - max by (route) (esb_last_message_timestamp_seconds) > 7200
          and sum by (route) (increase(esb_accepted_total[2h] offset 1w)) >= 10
          and sum by (route) (increase(esb_accepted_total[2h] offset 2w)) >= 10
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "Route {{ $labels.route }} has had no message for 2 hours; in other weeks it had some at this time"
          do: ask the sender; esb status; esb sources
      - alert: EsbCertificateEnds
        expr: min by (file) (esb_certificate_end_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warn}
        annotations:
          summary: "The certificate {{ $labels.file }} ends within 14 days"
          do: replace the file; it is read again without a restart
      - alert: EsbLoginsFail
        expr: sum(increase(esb_failed_logins_total[10m])) > 20
        labels: {severity: warn}
        annotations:
          summary: Many logins at the admin address were refused
          do: the log names the addresses that they came from
      - alert: EsbReviewOverdue
        expr: max by (route) (esb_review_overdue) == 1
        labels: {severity: warn}
        annotations:
          summary: "The review of route {{ $labels.route }} is overdue"
          do: review the route, then set a new review_by; esb check
