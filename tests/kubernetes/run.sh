#!/usr/bin/env bash
# Starts two real Kubernetes clusters with the images loaded, and runs scenarios.py in them. Needs root and cgroup v1.
#
#   tests/kubernetes/run.sh BINARY CONTROLLER [SCENARIO...]
#   tests/kubernetes/run.sh BINARY CONTROLLER --empty        installs nothing, and waits for Ctrl-C or SIGTERM
#
# Everything runs in namespaces of its own, whose end removes all processes, mounts and firewall rules.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
repository=$(realpath "$here/../..")
export KUBERNETES_TOOLS=$repository/target/tools/kubernetes
binary=$(realpath "$1")
controller=$(realpath "$2")
shift 2
[ "${1:-}" = --empty ] || "$here/scenarios.py" --check-names "$@"
if [ "$(id -u)" != 0 ] || [ ! -d /sys/fs/cgroup/cpuset ]; then
  echo "$0: the clusters need root and cgroup v1 (boot with systemd.unified_cgroup_hierarchy=0)" >&2
  exit 1
fi

# The path is short, because it holds Unix sockets.
work=$(mktemp -d /var/tmp/clusters.XXXX)
clean_up() {
  for job in $(jobs -pr); do kill -KILL "$job" || true; done
  while read -r group; do
    # A cgroup is busy until its processes have ended.
    for _ in {1..60}; do
      find "$group" -depth -type d -exec rmdir {} + 2>/dev/null && continue 2
      sleep 0.5
    done
    echo "$0: cannot remove $group" >&2
  done <"$work/cgroups"
  mkdir -p "$repository/reports"
  tar --create --file "$repository/reports/kubernetes-logs.tar" --directory "$work" logs
  rm -rf --one-file-system "$work"
}
mkdir "$work"/{bin,images,logs,home}
touch "$work/cgroups"
trap clean_up EXIT

"$repository/lan-agent/kubernetes/package.sh" "$controller" "$work/home"
cd "$work"
ln -s "$binary" bin/causeway
version=$(sed -n 's/^version: //p' "$repository/lan-agent/kubernetes/chart/Chart.yaml")
"$repository/dc-server/packaging/image.sh" "$binary" "causeway:$version" >images/causeway.tar
gunzip --stdout home/causeway-controller-*-image.tar.gz >images/controller.tar
install -D "$KUBERNETES_TOOLS/busybox" web/bin/busybox
for name in $(web/bin/busybox --list); do [ "$name" = busybox ] || ln -s busybox "web/bin/$name"; done
"$repository/lan-agent/kubernetes/image.sh" web /bin/sh busybox:1 >images/busybox.tar
mkdir pause
echo 'int pause(void); int main(void) { for (;;) pause(); }' | gcc -static -Os -x c - -o pause/pause
"$repository/lan-agent/kubernetes/image.sh" pause /pause pause:1 >images/pause.tar

# Without the caller's environment, no proxy, token or other cluster can be used by mistake.
environment=(env -i "PATH=$work/bin:$KUBERNETES_TOOLS/bin:$PATH:/usr/sbin" "HOME=$work/home" PYTHONDONTWRITEBYTECODE=1 "SEED=${SEED:-}"
  "KUBERNETES_TOOLS=$KUBERNETES_TOOLS" "KUBECONFIG=$work/dc1/kubeconfig:$work/dc2/kubeconfig")
"${environment[@]}" unshare --net --mount --pid --fork --kill-child --mount-proc "$here/network.sh" "$@" &
namespaces=$!
cat >enter <<SCRIPT
#!/usr/bin/env bash
exec nsenter --target $namespaces --net --mount --pid=/proc/$namespaces/ns/pid_for_children \\
  env --chdir=$work/home ${environment[*]@Q} "\${@:-bash}"
SCRIPT
chmod +x enter
echo $$ >pid
wait "$namespaces"
