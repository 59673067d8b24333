{{- if .Values.acl.managementSecret }}
{{- /* Not a hook, so that it also runs without Helm. A Job cannot be changed, so each new version gets a new name. */}}
{{- $version := toJson (list .Values .Chart.Version .Release.Revision) | sha256sum | trunc 8 }}
# Creates the tokens. It retries until the primary datacenter answers.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-acls-{{ $version }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "causeway.labels" (list . "acls") }}
spec:
  backoffLimit: 1000
  template:
    metadata: {{- include "causeway.podMetadata" (list . (include "causeway.labels" (list . "acls") | fromJson) dict) | nindent 6 }}
    spec: {{- include "causeway.pod" (list . "controller") | nindent 6 }}
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      containers:
        - name: acls
          {{- include "causeway.controllerContainer" . | nindent 10 }}
          args: [set-up-acls, /config/controller.json, /config]
      {{- include "causeway.controllerVolumes" (list . "management") | nindent 6 }}
{{- end }}
