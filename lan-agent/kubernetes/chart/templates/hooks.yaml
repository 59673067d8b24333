# Gives all Services back to their pods.
apiVersion: batch/v1
kind: Job
metadata: {{- include "causeway.metadata" (list . "uninstall") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec: {{- include "causeway.pod" (list . "controller") | nindent 6 }}
      restartPolicy: Never
      serviceAccountName: {{ .Release.Name }}-controller
      containers:
        - name: uninstall
          {{- include "causeway.controllerContainer" . | nindent 10 }}
          args: [uninstall, /config/controller.json, $(POD)]
      {{- include "causeway.controllerVolumes" (list . "controller") | nindent 6 }}
{{- if .Values.acl.managementSecret }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "causeway.metadata" (list . "acls") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec: {{- include "causeway.pod" (list . "controller") | nindent 6 }}
      restartPolicy: Never
      automountServiceAccountToken: false
      containers:
        - name: acls
          {{- include "causeway.controllerContainer" . | nindent 10 }}
          args: [set-up-acls, /config/controller.json, /config]
      {{- include "causeway.controllerVolumes" (list . "management") | nindent 6 }}
{{- end }}
