{{/* The configuration files of the servers and of the controller. */}}

{{- define "causeway.serverDefaults" -}}
server: true
datacenter: {{ required "set datacenter to the name of this cluster, such as dc1" .Values.datacenter | quote }}
primary_datacenter: {{ required "set primaryDatacenter to the same datacenter in all clusters" .Values.primaryDatacenter | quote }}
bootstrap_expect: {{ .Values.server.replicas }}
# A pod that is rescheduled comes back with its volume, so it stays a voter.
autopilot: { min_quorum: {{ .Values.server.replicas }} }
client_addr: 0.0.0.0
retry_join: [{{ .Release.Name }}-server.{{ include "causeway.domain" . }}]
retry_interval: 2s
retry_join_wan: {{ toJson .Values.join }}
retry_interval_wan: 5s
translate_wan_addrs: true
# The controller holds one connection for each port of each Service.
limits: { http_max_conns_per_client: 20000 }
{{- if .Values.pathChecks }}
path_checks: { enabled: true, networks: {{ toJson .Values.controller.allowedNetworks }} }
{{- end }}
{{- with .Values.gateway.addresses }}
federation: { gateways: {{ toJson . }} }
{{- end }}
{{- if .Values.acl.managementSecret }}
acl: { enabled: true, default_policy: deny }
{{- end }}
tls:
{{- if .Values.tls.sharedSecret }}
  shared_secret_file: /tls/secret
{{- end }}
{{- if .Values.tls.certificateSecret }}
  defaults: { ca_file: /tls/ca.crt, cert_file: /tls/tls.crt, key_file: /tls/tls.key }
ports: { https: 8501 }
# For kubectl exec and kubectl port-forward.
addresses: { http: 127.0.0.1 }
{{- else if not .Values.tls.sharedSecret }}
{{- fail "set tls.sharedSecret or tls.certificateSecret to the name of a Secret" }}
{{- end }}
{{- end }}

{{- define "causeway.serverConfig" -}}
{{ mergeOverwrite (include "causeway.serverDefaults" . | fromYaml) .Values.server.config | toPrettyJson }}
{{- end }}

{{- define "causeway.controllerConfig" -}}
{{- if not .Values.controller.allowedNetworks }}
{{- fail "set controller.allowedNetworks to the networks of your instances in other datacenters" }}
{{- end -}}
datacenter: {{ quote .Values.datacenter }}
# With the last dot, a new connection does not try all search domains first.
address: {{ include "causeway.scheme" . }}://{{ .Release.Name }}.{{ include "causeway.domain" . }}.:{{ include "causeway.port" . }}
lease: {{ .Release.Name }}-controller
allowedNetworks: {{ toJson .Values.controller.allowedNetworks }}
namespaces: {{ toJson .Values.controller.namespaces }}
{{- if .Values.controller.releaseServices }}
releaseServices: true
{{- end }}
{{- if .Values.tls.certificateSecret }}
caFile: /config/ca.crt
{{- end }}
{{- if .Values.acl.managementSecret }}
tokenFile: /config/token
{{- end }}
tokens:
  server: |
    node_prefix "{{ .Release.Name }}-server-" { policy = "write" }
    service_prefix "" { policy = "read" }
  controller: |
    node "kubernetes-{{ .Values.datacenter }}" { policy = "write" }
    node_prefix "" { policy = "read" }
    {{- if not (has "" .Values.acl.servicePrefixes) }}
    service_prefix "" { policy = "read" }
    service_prefix "kubernetes-{{ .Values.datacenter }}-" { policy = "write" }
    {{- end }}
    {{- range .Values.acl.servicePrefixes }}
    service_prefix {{ quote . }} { policy = "write" }
    {{- end }}
  dns: |
    node_prefix "" { policy = "read" }
    service_prefix "" { policy = "read" }
    query_prefix "" { policy = "read" }
  metrics: |
    agent_prefix "{{ .Release.Name }}-server-" { policy = "read" }
{{- end }}
