#!/usr/bin/env bash
# One cluster with a single node. network.sh runs this as the first process of the cluster's own namespaces.
set -euo pipefail
if [ $$ != 1 ]; then
  echo "$0: this changes mounts and the host name: start it with run.sh" >&2
  exit 1
fi
name=dc$1
address=10.77.0.$1
pods=10.20$1.0.0/24
services=10.10$1.0
logs=$PWD/logs/$name
mkdir -p "$logs" "$name"/{lib,cni,shadow}
cd "$name"
export KUBECONFIG=$PWD/kubeconfig HOME=$PWD

start() { "$@" >"$logs/$1.log" 2>&1 & }

protect_machine() {
  local hierarchy setting file
  hostname "$name"
  # No socket or state of the machine's Docker or containerd is visible.
  mount -t tmpfs tmpfs /run
  mount --bind lib /var/lib
  mount --bind "$logs" /var/log
  mount -t sysfs sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  for hierarchy in cpu cpuacct cpuset memory devices freezer blkio pids; do
    mount --mkdir -t cgroup -o $hierarchy cgroup /sys/fs/cgroup/$hierarchy
  done
  mount --mkdir -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
  # The kubelet would set these for the whole machine. It gets private files instead, and with protectKernelDefaults,
  # it stops rather than change any other setting.
  for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    file=shadow/$(basename "${setting%=*}")
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /
  # Both belong to the network namespace.
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
}

start_api_server() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca-key.pem -out ca.pem -days 2 -subj /CN=ca
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -days 2 -subj "/CN=$name" \
    -CA ca.pem -CAkey ca-key.pem -addext basicConstraints=CA:FALSE \
    -addext "subjectAltName=IP:$address,IP:$services.1,DNS:kubernetes.default.svc"
  openssl genrsa -out accounts.pem 2048
  openssl rand -hex 16 >token
  echo "$(cat token),admin,admin,system:masters" >tokens.csv
  install -m 600 /dev/stdin kubeconfig <<YAML
apiVersion: v1
kind: Config
current-context: $name
contexts: [{name: $name, context: {cluster: $name, user: $name}}]
clusters: [{name: $name, cluster: {server: "https://$address:6443", certificate-authority: $PWD/ca.pem}}]
users: [{name: $name, user: {token: "$(cat token)"}}]
YAML
  # The tests count the requests of the controller.
  cat >audit.yaml <<YAML
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [ResponseStarted, ResponseComplete]
rules: [{level: Metadata, users: ["system:serviceaccount:causeway:causeway-controller"]}]
YAML
  start etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
  start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$address" \
    --service-cluster-ip-range="$services.0/16" --tls-cert-file=cert.pem --tls-private-key-file=key.pem \
    --token-auth-file=tokens.csv --authorization-mode=RBAC --service-account-key-file=accounts.pem \
    --service-account-signing-key-file=accounts.pem --service-account-issuer=https://kubernetes.default.svc \
    --kubelet-preferred-address-types=InternalIP --audit-policy-file=audit.yaml --audit-log-path="$logs/audit.log"
}

start_containerd() {
  local image ctr=(ctr --address "$PWD/containerd.sock" --namespace k8s.io images)
  cat >cni/10-bridge.conflist <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "$pods", "routes": [{"dst": "0.0.0.0/0"}]}}]}
JSON
  # Without an address of its own, the bridge would change it when pods come and go.
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  cat >containerd.toml <<TOML
version = 2
root = "$PWD/containerd/root"
state = "$PWD/containerd/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
address = "$PWD/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/pause:1"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$KUBERNETES_TOOLS/lib/cni"
conf_dir = "$PWD/cni"
TOML
  start containerd --config containerd.toml
  until [ -S containerd.sock ]; do sleep 0.2; done
  for image in ../images/*.tar; do "${ctr[@]}" import "$image"; done
  # The tag `next` is for upgrades.
  for image in $("${ctr[@]}" list --quiet | grep /); do
    "${ctr[@]}" tag "$image" "registry.example.com/${image##*/}" "registry.example.com/$(basename "${image%:*}"):next"
  done
}

start_node() {
  touch resolv.conf
  cat >kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$PWD/containerd.sock
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: $PWD/resolv.conf
volumePluginDir: $PWD/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
YAML
  cat >Corefile <<TEXT
. {
  bind $address
  reload 2s
  kubernetes cluster.local {
    kubeconfig $PWD/kubeconfig $name
  }
}
TEXT
  start kubelet --config=kubelet.yaml --kubeconfig=kubeconfig --node-ip="$address" --containerd="$PWD/containerd.sock" \
    --node-labels="topology.kubernetes.io/zone=zone-1"
  # The size of the conntrack table is a setting of the whole machine.
  start kube-proxy --kubeconfig=kubeconfig --proxy-mode=iptables --cluster-cidr="$pods" --conntrack-max-per-core=0 --oom-score-adj=0
  start coredns -conf Corefile
}

# There is no provisioner. The volumes are in memory, because all servers would otherwise wait for the same disk.
print_volumes() {
  for number in {1..15}; do
    mkdir -p "/run/volumes/$number"
    cat <<YAML
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /run/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
YAML
  done
}

protect_machine
# Fewer garbage collections leave more processor time for the programs under test.
export GOGC=300
start_api_server
start_containerd
until kubectl get --raw /readyz; do sleep 1; done
start kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --root-ca-file=ca.pem \
  --service-account-private-key-file=accounts.pem --flex-volume-plugin-dir="$PWD/flex" --kube-api-qps=200
start kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
start_node
print_volumes | kubectl create --validate=false --filename -
until kubectl wait --for=condition=Ready "node/$name" && kubectl get serviceaccount default; do sleep 1; done
touch ready
wait
