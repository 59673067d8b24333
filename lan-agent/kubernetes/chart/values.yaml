# The name of this cluster in the federation. Required.
datacenter: ""
# The datacenter that stores policies and ACLs; the same in all clusters. Required.
primaryDatacenter: ""
# Gateways or servers of other datacenters, as HOST:PORT.
join: []
clusterDomain: cluster.local

image:
  # Where you have pushed the images causeway and causeway-controller. Required.
  registry: ""
  # Default: the version of the chart.
  tag: ""
  pullSecrets: []

# Names of Secrets. Set one of them; both only while you move from the first to the second.
tls:
  # With the key `secret`, from `causeway keygen`.
  sharedSecret: ""
  # With ca.crt, tls.crt and tls.key, for the name server.DATACENTER.consul. The API then uses HTTPS.
  certificateSecret: ""

acl:
  # A Secret whose key `token` is a management token of the federation. Turns ACLs on.
  managementSecret: ""
  # The controller may only export services whose names begin with one of these.
  servicePrefixes: [""]

# Your own Secret instead of RELEASE-credentials, for tools that run `helm template`, such as Argo CD. It needs the key
# `gossip` from `causeway keygen`, and UUIDs in `server`, `controller`, `dns` and `metrics`.
credentialsSecret: ""

# Lets the servers test the connections to the instances in other datacenters (docs/failover/callers.md). Failover avoids a
# path that fails, so network policies must admit the servers.
pathChecks: true

# For all pods of the chart.
pods:
  priorityClassName: ""
  labels: {}
  annotations: {}
  # Leaves the IDs of the user and the groups to the platform, as OpenShift requires. Default: 100 and 1000.
  platformUser: false

server:
  # 3 or 5.
  replicas: 3
  # The servers are spread by this label of the nodes, as far as possible.
  zoneLabel: topology.kubernetes.io/zone
  # Insists on at least three zones, and gives each server its zone as `site`. With fewer zones, servers stay Pending.
  sites: false
  storage: 10Gi
  storageClass: ""
  # Further settings of docs/reference/configuration.md. They take precedence over those of the chart.
  config:
    # The default policy: fail over to the nearest datacenter that has a healthy instance.
    failover: { min_healthy: 1 }
    ui_config: { enabled: true }
  resources:
    requests: { cpu: 250m, memory: 256Mi }
  nodeSelector: {}
  tolerations: []

gateway:
  # Where other datacenters reach the Service RELEASE-gateway over UDP, as HOST:PORT. Empty: no gateways run, and other
  # datacenters connect to the pods of the servers.
  addresses: []
  replicas: 2
  # NodePort or LoadBalancer. A load balancer listens on port 8302.
  type: NodePort
  nodePort: 30302
  annotations: {}
  resources:
    requests: { cpu: 50m, memory: 32Mi }
  nodeSelector: {}
  tolerations: []

controller:
  # The networks to which a Service may send traffic, such as 10.2.0.0/16. Required.
  allowedNetworks: []
  # The namespaces whose Services may take part. Empty: all.
  namespaces: []
  # Gives all Services back to their pods. Set this before you remove Causeway with a tool that runs no hooks.
  releaseServices: false
  replicas: 2
  resources:
    requests: { cpu: 100m, memory: 64Mi }
  nodeSelector: {}
  tolerations: []

monitoring:
  # Creates PodMonitors and a PrometheusRule, which need the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
