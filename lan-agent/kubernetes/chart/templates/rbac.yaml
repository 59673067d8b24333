{{- $name := .Release.Name }}
{{- $controller := dict "kind" "ServiceAccount" "name" (printf "%s-controller" $name) "namespace" .Release.Namespace | toJson }}
{{- range list "controller" (ternary "server" "" .Values.server.sites) | compact }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "causeway.metadata" (list $ .) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $name }}-{{ . }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-{{ . }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}-{{ . }}, namespace: {{ $.Release.Namespace }} }]
---
{{- end }}
{{- if .Values.server.sites }}
# A server reads the zone of its node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}-server }
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}-controller }
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [list, watch] }
  - { apiGroups: [""], resources: [services], verbs: [list, watch, create, patch, delete] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch, create, patch, delete] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [list, watch] }
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch] }
  - { apiGroups: [elbv2.k8s.aws, eks.amazonaws.com], resources: [targetgroupbindings], verbs: [list, watch] }
  - { apiGroups: [events.k8s.io], resources: [events], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "causeway.metadata" (list . "controller") | nindent 2 }}
rules:
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ $name }}-controller], verbs: [get, create, patch, update] }
  # The ConfigMap owns the Lease.
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-controller], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "causeway.metadata" (list . "controller") | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller }
subjects: [{{ $controller }}]
