{{- if .Values.gateway.addresses }}
{{- $gateway := list . "gateway" }}
{{- $servers := until (int .Values.server.replicas) }}
{{- range $servers }}
# A gateway only resolves names every 30 seconds. This address stays when the pod gets a new one.
apiVersion: v1
kind: Service
metadata: {{- include "causeway.metadata" (list $ (printf "server-%d" .)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-server-{{ . }} }
  ports: [{ name: wan, port: 8302, protocol: UDP }]
---
{{- end }}
apiVersion: v1
kind: Service
metadata: {{- include "causeway.metadata" $gateway | nindent 2 }}
  annotations: {{ toJson .Values.gateway.annotations }}
spec:
  type: {{ .Values.gateway.type }}
  selector: {{ include "causeway.labels" $gateway }}
  ports: [{ name: wan, port: 8302, nodePort: {{ .Values.gateway.nodePort }}, protocol: UDP }]
---
{{ include "causeway.disruptionBudget" $gateway }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "causeway.metadata" $gateway | nindent 2 }}
spec:
  replicas: {{ .Values.gateway.replicas }}
  minReadySeconds: 5
  selector: { matchLabels: {{ include "causeway.labels" $gateway }} }
  template:
    metadata: {{- include "causeway.podMetadata" (list . (include "causeway.labels" $gateway | fromJson) dict) | nindent 6 }}
    spec: {{- include "causeway.pod" $gateway | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: gateway
          {{- include "causeway.container" (list . "causeway") | nindent 10 }}
          args:
            - gateway
            - -datacenter={{ .Values.datacenter }}
            {{- range $servers }}
            {{- $name := printf "%s-server-%d" $.Release.Name . }}
            - -server={{ $name }}={{ $name }}.{{ include "causeway.domain" $ }}
            {{- end }}
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          resources: {{ toJson .Values.gateway.resources }}
{{- end }}
