{{- $server := list . "server" }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "causeway.metadata" $server | nindent 2 }}
data:
  server.json: | {{- include "causeway.serverConfig" . | nindent 4 }}
---
# The API, the web UI and DNS.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "causeway.labels" $server }}
spec:
  selector: {{ include "causeway.labels" $server }}
  ports:
    - { name: {{ include "causeway.scheme" . }}, port: {{ include "causeway.port" . }} }
    - { name: dns, port: 53, targetPort: 8600, protocol: UDP }
    - { name: dns-tcp, port: 53, targetPort: 8600, protocol: TCP }
---
# The servers have to find each other before they can become ready.
apiVersion: v1
kind: Service
metadata: {{- include "causeway.metadata" $server | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "causeway.labels" $server }}
  ports: [{ name: server, port: 8300 }]
---
{{ include "causeway.disruptionBudget" $server }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "causeway.metadata" $server | nindent 2 }}
spec:
  replicas: {{ .Values.server.replicas }}
  serviceName: {{ .Release.Name }}-server
  podManagementPolicy: Parallel
  # A server with a new address forwards requests at once, but only votes when the others have given up its old
  # address. That has to happen before the next server stops.
  minReadySeconds: 15
  selector: { matchLabels: {{ include "causeway.labels" $server }} }
  template:
    {{- $annotations := dict "checksum/config" (include "causeway.serverConfig" . | sha256sum) "kubectl.kubernetes.io/default-container" "server" }}
    metadata: {{- include "causeway.podMetadata" (list . (include "causeway.labels" $server | fromJson) $annotations) | nindent 6 }}
    spec: {{- include "causeway.pod" $server | nindent 6 }}
      automountServiceAccountToken: {{ .Values.server.sites }}
      {{- if .Values.server.sites }}
      serviceAccountName: {{ .Release.Name }}-server
      # Servers with sites only form a cluster if it survives the loss of any site.
      topologySpreadConstraints:
        - topologyKey: {{ .Values.server.zoneLabel }}
          minDomains: 3
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: { matchLabels: {{ include "causeway.labels" $server }} }
      {{- end }}
      initContainers:
        - name: secrets
          {{- include "causeway.container" (list . "causeway-controller") | nindent 10 }}
          args: [write-secrets, /secrets, /settings/secrets.json]
          resources: {{ toJson .Values.server.resources }}
          volumeMounts: [{ name: secrets, mountPath: /secrets }, { name: settings, mountPath: /settings }]
      {{- if .Values.server.sites }}
        - name: site
          {{- include "causeway.container" (list . "causeway-controller") | nindent 10 }}
          args: [write-site, $(NODE), {{ quote .Values.server.zoneLabel }}, /settings/site.json]
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          resources: {{ toJson .Values.server.resources }}
          volumeMounts: [{ name: settings, mountPath: /settings }]
      {{- end }}
      containers:
        - name: server
          {{- include "causeway.container" (list . "causeway") | nindent 10 }}
          args: [agent, -bind=$(POD_IP), -config-dir=/settings]
          env: [{ name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }]
          ports: [{ name: api, containerPort: {{ include "causeway.port" . }} }]
          # Only the start waits for a leader. Later, a server without one still answers DNS and stale lookups.
          startupProbe:
            httpGet: { path: /v1/catalog/service/consul, port: api, scheme: {{ include "causeway.scheme" . | upper }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          readinessProbe:
            httpGet: { path: "/v1/status/leader?stale", port: api, scheme: {{ include "causeway.scheme" . | upper }} }
            periodSeconds: 5
            timeoutSeconds: 5
          # New connections arrive until all nodes have removed the endpoint.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          resources: {{ toJson .Values.server.resources }}
          volumeMounts:
            - { name: data, mountPath: /consul/data }
            - { name: config, mountPath: /consul/config }
            - { name: settings, mountPath: /settings, readOnly: true }
            - { name: tls, mountPath: /tls }
      volumes:
        - { name: config, configMap: { name: {{ .Release.Name }}-server } }
        - { name: settings, emptyDir: { medium: Memory } }
        # Each file has the name of its setting.
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ include "causeway.credentials" . }}
                  items:
                    - { key: gossip, path: encrypt }
                    {{- if .Values.acl.managementSecret }}
                    - { key: server, path: acl.tokens.agent }
                    - { key: dns, path: acl.tokens.dns }
                    {{- end }}
              {{- if and .Values.acl.managementSecret (eq .Values.datacenter .Values.primaryDatacenter) }}
              - secret: { name: {{ quote .Values.acl.managementSecret }}, items: [{ key: token, path: acl.tokens.initial_management }] }
              {{- end }}
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              {{- range list .Values.tls.sharedSecret .Values.tls.certificateSecret | compact }}
              - secret: { name: {{ quote . }} }
              {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.server.storage }} } }
        {{- with .Values.server.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
