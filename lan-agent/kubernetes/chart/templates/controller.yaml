{{- $controller := list . "controller" }}
{{- $config := include "causeway.controllerConfig" . | fromYaml | toPrettyJson }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "causeway.metadata" $controller | nindent 2 }}
data:
  controller.json: | {{- $config | nindent 4 }}
---
{{ include "causeway.disruptionBudget" $controller }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "causeway.metadata" $controller | nindent 2 }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector: { matchLabels: {{ include "causeway.labels" $controller }} }
  template:
    {{- $annotations := dict "checksum/config" (sha256sum $config) }}
    metadata: {{- include "causeway.podMetadata" (list . (include "causeway.labels" $controller | fromJson) $annotations) | nindent 6 }}
    spec: {{- include "causeway.pod" $controller | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-controller
      containers:
        - name: controller
          {{- include "causeway.controllerContainer" . | nindent 10 }}
          args: [run, /config/controller.json, $(POD), $(POD_IP)]
          ports: [{ name: metrics, containerPort: 9500 }]
          readinessProbe: { httpGet: { path: /ready, port: metrics }, periodSeconds: 5, timeoutSeconds: 5 }
          livenessProbe: { httpGet: { path: /metrics, port: metrics }, timeoutSeconds: 10 }
      {{- include "causeway.controllerVolumes" $controller | nindent 6 }}
