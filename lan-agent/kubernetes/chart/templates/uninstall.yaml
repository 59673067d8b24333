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
    metadata: {{- include "causeway.podMetadata" (list . dict dict) | nindent 6 }}
    spec: {{- include "causeway.pod" (list . "controller") | nindent 6 }}
      restartPolicy: Never
      serviceAccountName: {{ .Release.Name }}-controller
      containers:
        - name: uninstall
          {{- include "causeway.controllerContainer" . | nindent 10 }}
          args: [uninstall, /config/controller.json, $(POD)]
      {{- include "causeway.controllerVolumes" (list . "controller") | nindent 6 }}
