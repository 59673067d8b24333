# For `promtool test rules`, with the rules that the chart renders for dc1.
rule_files: [rules.yml]
tests:
  - name: both replicas die, while another cluster has a leader
    interval: 1m
    input_series:
      - { series: 'causeway_controller_leader{datacenter="dc1"}', values: 1x3 stale }
      - { series: 'causeway_controller_leader{datacenter="dc2"}', values: 1x9 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 3m, exp_samples: [] }
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="CausewayControllerDown"}', value: 1 }]
  - name: the leader has problems, and the other replica waits
    interval: 1m
    input_series:
      - { series: 'causeway_controller_leader{datacenter="dc1",pod="a"}', values: 1x9 }
      - { series: 'causeway_controller_leader{datacenter="dc1",pod="b"}', values: 0x9 }
      - { series: 'causeway_controller_connected{datacenter="dc1",pod="a"}', values: 0x9 }
      - { series: 'causeway_controller_connected{datacenter="dc1",pod="b"}', values: 0x9 }
      - { series: 'causeway_controller_confirmed{datacenter="dc1",pod="a"}', values: 0x9 }
      - { series: 'causeway_controller_confirmed{datacenter="dc1",pod="b"}', values: 0x9 }
      - { series: 'causeway_controller_warnings{datacenter="dc1",pod="a"}', values: 2x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="CausewayControllerDisconnected"}', value: 1 }
          - { labels: '{alertname="CausewayControllerUnconfirmed"}', value: 1 }
          - { labels: '{alertname="CausewayControllerWarnings"}', value: 1 }
