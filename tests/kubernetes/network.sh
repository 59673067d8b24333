#!/usr/bin/env bash
# The first process in the namespaces of run.sh: connects two clusters to a bridge. No route leads to the outside.
#
# Cluster N has the node 10.77.0.N, pods in 10.20N.0.0/24, and Services in 10.10N.0.0/16. The tests run at 10.77.0.254.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
mount -t tmpfs tmpfs /run
ip link set lo up
ip link add wan type bridge
ip address add 10.77.0.254/24 dev wan
ip link set wan address 02:00:00:00:00:fe up

start_cluster() { # NUMBER
  local name=dc$1 other=$((3 - $1)) hierarchy parent group
  ip netns add "$name"
  ip link add "$name" type veth peer name eth0 netns "$name"
  ip link set "$name" master wan up
  ip -n "$name" -batch - <<COMMANDS
link set lo up
address add 10.77.0.$1/24 dev eth0
link set eth0 up
route add default via 10.77.0.254
route add 10.20$other.0.0/24 via 10.77.0.$other
COMMANDS
  # Otherwise, the connections that failed during a cut would disturb later scenarios: see "Limits" in docs/reference/kubernetes.md.
  ip netns exec "$name" sysctl --quiet --write net.netfilter.nf_conntrack_tcp_timeout_syn_sent=10
  # A new Service has no rules for up to a second. The node would remember an attempt in that time as one that needs no rule, so
  # its retries, and later connections from its port, would time out. It does not remember a packet that it drops.
  ip netns exec "$name" iptables -A FORWARD -d "10.10$1.0.0/16" -j DROP
  ip route add "10.20$1.0.0/24" via "10.77.0.$1"
  ip route add "10.10$1.0.0/16" via "10.77.0.$1"
  # Children of the present cgroups, so that the limits of the caller still apply.
  for hierarchy in cpu cpuacct cpuset memory devices freezer blkio pids systemd; do
    parent=/sys/fs/cgroup/$hierarchy$(sed -n "s/^[0-9]*:\(name=\)\?$hierarchy://p" /proc/self/cgroup)
    group=$parent/${PWD##*/}-$name
    mkdir "$group"
    echo "$group" >>cgroups
    if [ $hierarchy = cpuset ]; then
      cat "$parent/cpuset.cpus" >"$group/cpuset.cpus"
      cat "$parent/cpuset.mems" >"$group/cpuset.mems"
    fi
    echo $BASHPID >"$group/cgroup.procs"
  done
  exec nsenter --net="/run/netns/$name" unshare --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc \
    "$here/node.sh" "$1"
}

for number in 1 2; do start_cluster $number >logs/dc$number.log 2>&1 & done
until [ -e dc1/ready ] && [ -e dc2/ready ]; do
  if [ $SECONDS -gt 180 ] || [ "$(jobs -r | wc -l)" != 2 ]; then
    tail logs/dc?.log >&2
    echo "$0: the clusters did not start: see reports/kubernetes-logs.tar" >&2
    exit 1
  fi
  sleep 0.5
done

if [ "${1:-}" = --empty ]; then
  cat <<TEXT
Two empty clusters are ready: the contexts dc1 and dc2, with the addresses of docs/start/kubernetes.md.
  $PWD/enter [COMMAND...]   a shell with kubectl, helm, causeway and the chart; it reaches pods and cluster IPs
  kill $(cat pid)   or Ctrl-C: removes everything
In that shell:
  registry.example.com/busybox:1   an image for your pods; its entry point is sh, and it does not run as root
  ip link set dc2 down   cuts a cluster off
  $PWD/dc1/Corefile   configures CoreDNS, which runs on the node; a block needs the line "bind 10.77.0.1"
TEXT
  wait
else
  cd home
  "$here/scenarios.py" "$@"
fi
