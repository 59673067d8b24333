{{/* What all pods share. Templates with a list take the root context and the name of the component. */}}

{{- define "causeway.labels" -}}
{{ dict "app.kubernetes.io/name" "causeway" "app.kubernetes.io/instance" (first .).Release.Name "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{- define "causeway.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
namespace: {{ (first .).Release.Namespace }}
labels: {{ include "causeway.labels" . }}
{{- end }}

{{- define "causeway.credentials" -}}
{{ .Values.credentialsSecret | default (printf "%s-credentials" .Release.Name) }}
{{- end }}

{{- define "causeway.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "causeway.scheme" }}{{ if .Values.tls.certificateSecret }}https{{ else }}http{{ end }}{{ end }}
{{- define "causeway.port" }}{{ if .Values.tls.certificateSecret }}8501{{ else }}8500{{ end }}{{ end }}

{{/* Takes the root context, and the chart's own labels and annotations of the pod, which take precedence. */}}
{{- define "causeway.podMetadata" -}}
{{- $pods := (first .).Values.pods | default dict -}}
labels: {{ merge (index . 1) ($pods.labels | default dict) | toJson }}
annotations: {{ merge (index . 2) ($pods.annotations | default dict) | toJson }}
{{- end }}

{{- define "causeway.pod" -}}
{{- $values := (first .).Values -}}
{{- $component := get $values (last .) -}}
{{- $pods := $values.pods | default dict -}}
enableServiceLinks: false
{{- with $pods.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- if not $pods.platformUser }}
  runAsUser: 100
  runAsGroup: 1000
  fsGroup: 1000
  {{- end }}
  # Otherwise each start would make the private files of a server readable for the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
nodeSelector: {{ toJson $component.nodeSelector }}
tolerations: {{ toJson $component.tolerations }}
{{- with $values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range list $values.server.zoneLabel "kubernetes.io/hostname" | uniq }}
      - weight: 100
        podAffinityTerm:
          topologyKey: {{ . }}
          labelSelector: { matchLabels: {{ include "causeway.labels" $ }} }
      {{- end }}
{{- end }}

{{/* Takes the name of the image instead of a component. */}}
{{- define "causeway.container" -}}
{{- $image := (first .).Values.image -}}
image: {{ required "set image.registry to the registry that has Causeway's images" $image.registry }}/{{ last . }}:{{ $image.tag | default (first .).Chart.AppVersion }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "causeway.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "causeway.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: { matchLabels: {{ include "causeway.labels" . }} }
{{- end }}

{{- define "causeway.controllerContainer" -}}
{{ include "causeway.container" (list . "causeway-controller") }}
env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }, { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }]
resources: {{ toJson .Values.controller.resources }}
volumeMounts: [{ name: config, mountPath: /config }]
{{- end }}

{{/* Takes the token that the pod gets: "controller" or "management". */}}
{{- define "causeway.controllerVolumes" -}}
{{- $root := first . -}}
volumes:
  - name: config
    projected:
      sources:
        - configMap: { name: {{ $root.Release.Name }}-controller }
        {{- with $root.Values.tls.certificateSecret }}
        - secret: { name: {{ quote . }}, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- if eq (last .) "management" }}
        - secret: { name: {{ quote $root.Values.acl.managementSecret }}, items: [{ key: token, path: token }] }
        - secret: { name: {{ include "causeway.credentials" $root }} }
        {{- else if $root.Values.acl.managementSecret }}
        - secret: { name: {{ include "causeway.credentials" $root }}, items: [{ key: controller, path: token }] }
        {{- end }}
{{- end }}
