{{- if not .Values.credentialsSecret }}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace (include "causeway.credentials" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata: {{- include "causeway.metadata" (list . "credentials") | nindent 2 }}
  # The volumes of the servers also outlast the release.
  annotations: { helm.sh/resource-policy: keep }
data:
  gossip: {{ $existing.gossip | default (randBytes 32 | b64enc) }}
  {{- range list "server" "controller" "dns" "metrics" }}
  {{ . }}: {{ get $existing . | default (uuidv4 | b64enc) }}
  {{- end }}
{{- end }}
