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

  - name: a disconnected datacenter does not hide the stale mirrors of the others
    interval: 10s
    input_series:
      - { series: 'causeway_wan_health{datacenter="dc2", instance="b", dc="dc1", health="lost"}', values: "1x20" }
      - { series: 'causeway_mirror_age_seconds{datacenter="dc2", instance="b", dc="dc1"}', values: "100+10x20" }
      - { series: 'causeway_mirror_age_seconds{datacenter="dc3", instance="c", dc="dc1"}', values: "100+10x20" }
    alert_rule_test:
      - eval_time: 2m
        alertname: CausewayMirrorStale
        exp_alerts:
          - exp_labels: { datacenter: dc3, dc: dc1, severity: warning }
            exp_annotations: { summary: The mirror of dc1 in dc3 is 3m 40s old }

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

  - name: a short-lived certificate only triggers the alert when it expires soon, or if its agent does not say
    interval: 10s
    input_series:
      - { series: 'causeway_certs_expires_seconds{instance="fresh", file="a.pem"}', values: "86400x20" }
      - { series: 'causeway_certs_expires_soon{instance="fresh", file="a.pem"}', values: "0x20" }
      - { series: 'causeway_certs_expires_seconds{instance="ending", file="a.pem"}', values: "3600x20" }
      - { series: 'causeway_certs_expires_soon{instance="ending", file="a.pem"}', values: "1x20" }
      - { series: 'causeway_certs_expires_seconds{instance="earlier", file="a.pem"}', values: "3600x20" }
    alert_rule_test:
      - eval_time: 1m
        alertname: CausewayCertificateExpires
        exp_alerts:
          - exp_labels: { instance: ending, file: a.pem, severity: warning }
            exp_annotations: { summary: "a.pem on ending, or a CA of its chain, expires in 1h 0m 0s" }
          - exp_labels: { instance: earlier, file: a.pem, severity: warning }
            exp_annotations: { summary: "a.pem on earlier, or a CA of its chain, expires in 1h 0m 0s" }

  - name: an old backup triggers the alert even if its agent has restarted, but not if another agent has a newer one
    interval: 1m
    # The time of a test begins at 0, so the old backups have negative times.
    input_series:
      - { series: 'causeway_snapshot_served_timestamp_seconds{datacenter="dc1", instance="a"}', values: "-93000 -93000 stale" }
      - { series: 'causeway_snapshot_served_timestamp_seconds{datacenter="dc2", instance="b"}', values: "-93000x10" }
      - { series: 'causeway_snapshot_served_timestamp_seconds{datacenter="dc2", instance="c"}', values: "0+60x10" }
    alert_rule_test:
      - eval_time: 10m
        alertname: CausewayBackupOld
        exp_alerts:
          - exp_labels: { datacenter: dc1, severity: warning }
            exp_annotations: { summary: The last backup of dc1 is 1d 2h 0m 0s old }
