# Alerts for a federation. docs/reference/alerts.md explains each alert and what to do; `make alerts` tests them.
#
# The label `datacenter` is the datacenter that reports a metric, `dc` the datacenter that the metric describes.

groups:
  - name: causeway-federation
    rules:
      # A disconnected datacenter reports all others as lost. So a datacenter is not lost while it has contact with any other one.
      # If no two datacenters have contact, none that reports is lost, and CausewayLinkDown fires instead.
      - alert: CausewayDatacenterLost
        expr: >
          count by (dc) (causeway_wan_health{health="lost"} == 1)
          unless on (dc) causeway_wan_health{health!~"lost|one-way|unseen|left"} == 1
          unless on (dc) label_replace(
            group by (datacenter) (
              causeway_wan_health{health!~"lost|one-way|unseen|left"} == 1
              or (causeway_wan_health unless on () causeway_wan_health{health!~"lost|one-way|unseen|left"} == 1)
            ),
            "dc", "$1", "datacenter", "(.+)"
          )
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.dc }} is lost: {{ $value }} servers of other datacenters cannot reach it"

      - alert: CausewayLinkDown
        expr: >
          group by (datacenter, dc) (causeway_wan_health{health="lost"} == 1)
          unless on (datacenter, dc) causeway_wan_health{health!~"lost|one-way|unseen|left"} == 1
          unless on (dc) ALERTS{alertname="CausewayDatacenterLost"}
          unless on (datacenter) label_replace(group by (dc) (ALERTS{alertname="CausewayDatacenterLost"}), "datacenter", "$1", "dc", "(.+)")
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.datacenter }} cannot reach {{ $labels.dc }}, which still runs"

      # A datacenter with a bad line reports all others as degraded. If no server finds the reporting datacenter healthy, its
      # reports only count for datacenters that no server finds healthy either.
      - alert: CausewayDatacenterDegraded
        expr: >
          max by (dc, health) (
            causeway_wan_health{health!~"healthy|unseen|lost|left"} == 1
            unless (
              causeway_wan_health and on (dc) causeway_wan_health{health="healthy"} == 1
              and on (datacenter) label_replace(
                group by (dc) (causeway_wan_health{health!~"healthy|unseen|left"} == 1 unless on (dc) causeway_wan_health{health="healthy"} == 1),
                "datacenter", "$1", "dc", "(.+)"
              )
            )
          )
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.dc }} is degraded: {{ $labels.health }}"

      - alert: CausewayMirrorStale
        expr: >
          max by (datacenter, dc) (
            causeway_mirror_age_seconds > 60
            unless on (datacenter, instance, dc) causeway_wan_health{health="lost"} == 1
          )
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The mirror of {{ $labels.dc }} in {{ $labels.datacenter }} is {{ $value | humanizeDuration }} old"

      - alert: CausewayServicesFailedOver
        expr: max by (datacenter) (causeway_failover_services) > 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} services of {{ $labels.datacenter }} have failed over to another datacenter"
          description: >-
            {{ range printf "max by (reason) (causeway_failover_moved_percent{datacenter='%s'}) > 0" $labels.datacenter | query }}
            {{- .Labels.reason }}: up to {{ .Value }} % of the lookups of a service. {{ end }}

      - alert: CausewayDatacenterNotReady
        expr: max by (dc) (causeway_federation_ready) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.dc }} cannot be lost now: services elsewhere would fail"

      - alert: CausewayConfigReplicationFailing
        expr: max by (datacenter) ({__name__=~"causeway_(config_entries|acl)_failing"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} cannot replicate configuration entries or ACLs from the primary datacenter"

  - name: causeway-datacenter
    rules:
      - alert: CausewayNoLeader
        expr: max by (datacenter) (causeway_raft_is_leader) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.datacenter }} has no leader and cannot accept writes"

      - alert: CausewayQuorumAtRisk
        expr: >
          min by (datacenter) (
            causeway_raft_voters - causeway_raft_voters_unresponsive <= floor(causeway_raft_voters / 2) + 1
            and causeway_raft_voters > 1
          )
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.datacenter }} loses its quorum if one more server fails"

      - alert: CausewaySiteRuleViolated
        expr: max by (datacenter) (causeway_raft_site_rule_violated and causeway_raft_is_leader == 1) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.datacenter }} does not survive the loss of every site: see causeway federation status"

      - alert: CausewayAgentDown
        expr: up{job="causeway"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.role }} {{ $labels.instance }} in {{ $labels.datacenter }} does not respond"

      - alert: CausewayAgentDisconnected
        expr: causeway_agent_server_status{status="disconnected"} == 1
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} in {{ $labels.datacenter }} cannot reach any server"

      - alert: CausewaySnapshotsFailing
        expr: max by (datacenter) (causeway_agent_critical_checks{service="consul-snapshot"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The snapshot agent of {{ $labels.datacenter }} cannot save snapshots, or has crashed"

      # Lower the limit to about three intervals of your backups. The range keeps the time of an agent that has restarted or is gone.
      - alert: CausewayBackupOld
        expr: time() - max by (datacenter) (max_over_time(causeway_snapshot_served_timestamp_seconds[14d])) > 25 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.datacenter }} is {{ $value | humanizeDuration }} old"

  - name: causeway-node
    rules:
      - alert: CausewayCertificateExpires
        expr: causeway_certs_expires_seconds < 14 * 86400 unless causeway_certs_expires_soon == 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }}, or a CA of its chain, expires in {{ $value | humanizeDuration }}"

      - alert: CausewayCertificatesRefused
        expr: sum by (datacenter, instance, reason) (increase(causeway_certs_refused{reason!="busy"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} in {{ $labels.datacenter }}: connections rejected because of a certificate ({{ $labels.reason }})"

      - alert: CausewayRaftLogFailing
        expr: causeway_raft_log_failed == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} in {{ $labels.datacenter }} cannot write its Raft log and keeps retrying"

      - alert: CausewayDiskFull
        expr: causeway_disk_free_bytes < 0.1 * causeway_disk_size_bytes
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize1024 }}B free on the disk with the data directory of {{ $labels.instance }}"
