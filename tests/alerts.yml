# Unit tests (`promtool test rules`) of docs/examples/alerts.yml, for cases that alerts.py does not cover.

rule_files:
  - ../docs/examples/alerts.yml

evaluation_interval: 10s

tests:
  - name: the quorum is at risk with one of three servers down, but not with one of five or with a single server
    interval: 10s
    input_series:
      - { series: 'causeway_raft_voters{datacenter="five", instance="a"}', values: "5x20" }
      - { series: 'causeway_raft_voters_unresponsive{datacenter="five", instance="a"}', values: "1x20" }
      - { series: 'causeway_raft_voters{datacenter="three", instance="b"}', values: "3x20" }
      - { series: 'causeway_raft_voters_unresponsive{datacenter="three", instance="b"}', values: "1x20" }
      - { series: 'causeway_raft_voters{datacenter="three", instance="c"}', values: "3x20" }
      - { series: 'causeway_raft_voters_unresponsive{datacenter="three", instance="c"}', values: "0x20" }
      - { series: 'causeway_raft_voters{datacenter="one", instance="d"}', values: "1x20" }
      - { series: 'causeway_raft_voters_unresponsive{datacenter="one", instance="d"}', values: "0x20" }
    alert_rule_test:
      - eval_time: 2m
        alertname: CausewayQuorumAtRisk
        exp_alerts:
          - exp_labels: { datacenter: three, severity: critical }
            exp_annotations: { summary: three loses its quorum if one more server fails }

  - name: a lost datacenter triggers one alert, and none for its stale mirrors
    interval: 10s
    input_series:
      - { series: 'causeway_wan_health{datacenter="dc1", instance="a", dc="dc3", health="lost"}', values: "1x20" }
      - { series: 'causeway_wan_health{datacenter="dc2", instance="b", dc="dc3", health="lost"}', values: "1x20" }
      - { series: 'causeway_mirror_age_seconds{datacenter="dc1", instance="a", dc="dc3"}', values: "100+10x20" }
      - { series: 'causeway_mirror_age_seconds{datacenter="dc1", instance="a", dc="dc2"}', values: "100+10x20" }
    alert_rule_test:
      - eval_time: 10s
        alertname: CausewayDatacenterLost
        exp_alerts: []
      - eval_time: 20s
        alertname: CausewayDatacenterLost
        exp_alerts:
          - exp_labels: { dc: dc3, severity: critical }
            exp_annotations: { summary: "dc3 is lost: 2 servers of other datacenters cannot reach it" }
      - eval_time: 2m
        alertname: CausewayMirrorStale
        exp_alerts:
          - exp_labels: { datacenter: dc1, dc: dc2, severity: warning }
            exp_annotations: { summary: The mirror of dc2 in dc1 is 3m 40s old }

  - name: the replication of ACLs triggers the alert even if that of configuration entries works
    interval: 10s
    input_series:
      - { series: 'causeway_config_entries_failing{datacenter="dc2", instance="a"}', values: "0x20" }
      - { series: 'causeway_acl_failing{datacenter="dc2", instance="a"}', values: "1x20" }
      - { series: 'causeway_config_entries_failing{datacenter="dc3", instance="b"}', values: "0x20" }
      - { series: 'causeway_acl_failing{datacenter="dc3", instance="b"}', values: "0x20" }
    alert_rule_test:
      - eval_time: 2m
        alertname: CausewayConfigReplicationFailing
        exp_alerts:
          - exp_labels: { datacenter: dc2, severity: warning }
            exp_annotations:
              summary: dc2 cannot replicate configuration entries or ACLs from the primary datacenter
