# Alerts for the controller. The chart replaces DATACENTER; docs/reference/kubernetes.md says what to do.
groups:
  - name: causeway-controller
    rules:
      - alert: CausewayControllerDown
        expr: absent(causeway_controller_leader{datacenter="DATACENTER"} == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No controller leads in DATACENTER: its Services neither fail over nor move back"

      - alert: CausewayControllerDisconnected
        expr: causeway_controller_connected{datacenter="DATACENTER"} == 0 and causeway_controller_leader == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The controller in DATACENTER cannot read the catalog"

      - alert: CausewayControllerUnconfirmed
        expr: causeway_controller_confirmed{datacenter="DATACENTER"} == 0 and causeway_controller_leader == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The controller in DATACENTER cannot renew its lease: other clusters avoid its pods, and its Services do not drain"

      - alert: CausewayControllerWarnings
        expr: causeway_controller_warnings{datacenter="DATACENTER"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Services in DATACENTER have {{ $value }} problems: read their Events or the controller's log"
