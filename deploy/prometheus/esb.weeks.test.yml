# promtool test rules esb.weeks.test.yml. Rules that look back for weeks are tested in long steps.
rule_files: [esb.rules.yml]
evaluation_interval: 12h
tests:
  - name: A feed is silent only at a time at which other weeks had messages
    interval: 1h
    input_series:
      - {series: 'esb_accepted_total{route="orders"}', values: 0+60x200}
      - {series: 'esb_accepted_total{route="office"}', values: 9x200}
      - {series: 'esb_last_message_timestamp_seconds{route="orders"}', values: _x336 1209600x24}
      - {series: 'esb_last_message_timestamp_seconds{route="office"}', values: _x336 1209600x24}
    alert_rule_test:
      - {alertname: EsbFeedSilent, eval_time: 14d, exp_alerts: []}
      - alertname: EsbFeedSilent
        eval_time: 15d
        exp_alerts:
          - exp_labels: {severity: warn, route: orders}
            exp_annotations:
              summary: Route orders has had no message for 2 hours; in other weeks it had some at this time
              do: ask the sender; esb status; esb sources
