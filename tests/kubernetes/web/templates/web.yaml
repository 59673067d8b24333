# Each pod answers with its datacenter, and is ready while the test leaves the file `ready` in its directory.
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: {{ .Values.replicas | default 2 }}
  selector: { matchLabels: { app: web } }
  template:
    metadata:
      labels: { app: web, version: {{ .Values.version | default 1 | quote }} }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 6
      containers:
        - name: web
          image: registry.example.com/busybox:1
          args: [-c, "echo {{ .Values.datacenter }} >/www/index.html; touch /www/ready; httpd -p 9090 -h /www; exec httpd -f -p 8080 -h /www"]
          env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          readinessProbe: { httpGet: { path: /ready, port: 8080 }, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 1 }
          # Without a request, the pods starve on a busy machine.
          resources: { requests: { cpu: {{ .Values.cpu | default "150m" }} } }
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          volumeMounts: [{ name: www, mountPath: /www, subPathExpr: $(POD) }]
      volumes: [{ name: www, hostPath: { path: {{ .Values.directory }} } }]
{{- if .Values.service }}
---
# The guide applies the Service `web` with kubectl. This one belongs to Helm, and has two ports.
apiVersion: v1
kind: Service
metadata:
  name: shop
  labels: { version: {{ .Values.version | default 1 | quote }} }
  annotations:
    causeway/selector: app=web
    causeway/policy: '{"Datacenters": ["dc1", "dc2"], "HoldDown": "2s"}'
spec:
  ports: [{ name: http, port: 80, targetPort: 8080 }, { name: admin, port: 90, targetPort: 9090 }]
{{- end }}
