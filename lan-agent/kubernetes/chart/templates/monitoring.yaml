{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: { name: {{ .Release.Name }}-server, namespace: {{ .Release.Namespace }}, labels: {{ toJson .Values.monitoring.labels }} }
spec:
  selector: { matchLabels: {{ include "causeway.labels" (list . "server") }} }
  podMetricsEndpoints:
    - port: api
      interval: 10s
      path: /v1/agent/metrics
      params: { format: [prometheus] }
      {{- with .Values.tls.certificateSecret }}
      scheme: https
      tlsConfig:
        serverName: server.{{ $.Values.datacenter }}.consul
        ca: { secret: { name: {{ quote . }}, key: ca.crt } }
      {{- end }}
      {{- if .Values.acl.managementSecret }}
      authorization: { credentials: { name: {{ include "causeway.credentials" . }}, key: metrics } }
      {{- end }}
      # The alerts need these labels.
      relabelings:
        - { targetLabel: job, replacement: causeway }
        - { targetLabel: role, replacement: server }
        - { targetLabel: datacenter, replacement: {{ quote .Values.datacenter }} }
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: { name: {{ .Release.Name }}-controller, namespace: {{ .Release.Namespace }}, labels: {{ toJson .Values.monitoring.labels }} }
spec:
  selector: { matchLabels: {{ include "causeway.labels" (list . "controller") }} }
  podMetricsEndpoints:
    - port: metrics
      interval: 10s
      relabelings: [{ targetLabel: datacenter, replacement: {{ quote .Values.datacenter }} }]
---
{{- $federation := .Files.Get "alerts/federation.yml" | fromYaml }}
{{- $controller := .Files.Get "alerts/controller.yml" | replace "DATACENTER" .Values.datacenter | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: { name: {{ .Release.Name }}, namespace: {{ .Release.Namespace }}, labels: {{ toJson .Values.monitoring.labels }} }
spec:
  groups: {{- concat $federation.groups $controller.groups | toYaml | nindent 4 }}
{{- end }}
