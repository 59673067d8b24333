#!/usr/bin/env bash
# Follows docs/start/three-datacenters.md as it is written: saves its files and runs its commands. Then it replaces a server, loses and
# rebuilds a datacenter, and replaces the CA with the commands of docs/operate/certificates.md. The machines are network namespaces that are
# connected to nothing else; ssh, scp and systemctl are replaced. Runs as root, needs Debian's prometheus, and takes about four minutes.
#
#   tests/clients/setup.sh [BINARY]       default: target/debug/causeway
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ "${1:-}" != isolated ]; then
  exec unshare --net --mount --pid --fork --kill-child --mount-proc tests/clients/setup.sh isolated "$@"
fi

binary=$(realpath "${2:-target/debug/causeway}")
repository=$PWD
programs="curl dig ip jq nsenter prometheus runuser setpriv setsid"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh

# What the package creates. The directories of this machine are not changed.
mkdir "$work"/{bin,etc,lib}
chmod 755 "$work"
cp -a /etc/. "$work/etc"
mkdir -p "$work"/{etc/causeway.d,etc/prometheus,lib/causeway}
if ! grep -q '^causeway:' /etc/passwd; then
  echo 'causeway:x:64000:64000::/var/lib/causeway:/usr/sbin/nologin' >>"$work/etc/passwd"
  echo 'causeway:x:64000:' >>"$work/etc/group"
fi
mount --bind "$work/etc" /etc
mount --bind "$work/lib" /var/lib
ln -s "$binary" "$work/bin/causeway"
export PATH=$work/bin:$PATH MACHINES=$work

program() { # NAME, with the script as standard input
  (echo '#!/usr/bin/env bash'; cat) >"$work/bin/$1"
  chmod 755 "$work/bin/$1"
}
# Like ssh, it consumes the standard input unless there is the option -n.
program ssh <<'SCRIPT'
if [ "$1" = -n ]; then shift; else cat >/dev/null; fi
machine=$MACHINES/${1#root@}
shift
exec nsenter --target "$(<"$machine/pid")" --net --mount --uts env -i PATH="$PATH" machine="$machine" sh -c "$*"
SCRIPT
program scp <<'SCRIPT'
target=${!#}
[ "${target#*:}" = /etc/causeway.d/ ] && cp "${@:1:$#-1}" "$MACHINES/$(sed 's/.*@//; s/:.*//' <<<"$target")/etc/"
SCRIPT
# Starts, stops and reloads the agent like causeway.service.
program systemctl <<'SCRIPT'
case $* in
  "enable --now causeway" | "start causeway")
    setsid setpriv --reuid=causeway --regid=causeway --clear-groups \
      causeway agent -config-dir=/etc/causeway.d >>"$machine.log" 2>&1 </dev/null &
    echo $! >"$machine/agent"
    ;;
  "stop causeway") kill "$(<"$machine/agent")" && timeout 30 tail --pid="$(<"$machine/agent")" --sleep-interval=0.1 -f /dev/null ;;
  "reload causeway") kill -HUP "$(<"$machine/agent")" && causeway validate -quiet /etc/causeway.d ;;
  *) exit 1 ;;
esac
SCRIPT

ip link set lo up
ip link add name switch type bridge
ip address add 10.0.0.1/8 dev switch
ip link set switch up

create_machine() { # NAME ADDRESS
  local machine=$MACHINES/$2 pid
  install -d -m 755 "$machine"
  install -d -g causeway -m 750 "$machine/etc"
  install -d -o causeway -g causeway -m 700 "$machine/lib"
  # shellcheck disable=SC2016 # The inner shell expands the variables.
  unshare --net --mount --uts bash -c 'hostname "$1" && mount --bind "$2/etc" /etc/causeway.d &&
    mount --bind "$2/lib" /var/lib/causeway && echo $$ >"$2/pid" && exec sleep infinity' - "$1" "$machine" &
  pids+=($!)
  await "$1 has namespaces" test -s "$machine/pid"
  pid=$(<"$machine/pid")
  ip link add name "$1" type veth peer name eth0 netns "$pid"
  ip link set "$1" master switch up
  ssh -n "$2" "ip link set lo up && ip address add $2/8 dev eth0 && ip link set eth0 up"
}
lose_machine() { # ADDRESS
  kill -9 "$(<"$MACHINES/$1/agent")"
  find "$MACHINES/$1/lib" "$MACHINES/$1/etc" -mindepth 1 -delete
  rm "$MACHINES/$1/agent"
}
shows() { # TEXT COMMAND...
  local text=$1
  shift
  "$@" 2>/dev/null | grep -qE -- "$text"
}
have_leaders() { # ADDRESS...
  local address
  for address; do curl -fsSk "https://$address:8501/v1/status/leader" | grep -q : || return 1; done
}
resolves_to() { # ADDRESS
  [ "$(ssh -n root@10.3.0.1 dig @127.0.0.1 -p 8600 +short web.service.consul)" = "$1" ]
}
# During a return, DNS answers vary, while HTTP answers have an instance of each datacenter.
only_dc1_answers() {
  local agent
  for agent in 10.1.0.1 10.3.0.1; do
    [ "$(curl -fsSk "https://$agent:8501/v1/health/service/web?passing" | jq -r '.[].Node.Address')" = 10.1.1.1 ] || return 1
  done
  resolves_to 10.1.1.1
}
has_nodes() { # COUNT DATACENTER
  [ "$(causeway catalog nodes -datacenter="$2" 2>/dev/null | grep -c "^$2-")" = "$1" ]
}

# Each file and each block of commands becomes a script.
extract() { # PAGE PREFIX
  awk -v prefix="$work/$2" '
    /^```$/ { if (out) { if (file) print "END_OF_FILE" >out; close(out) } out = file = ""; next }
    /^```(sh|hcl)$/ { out = sprintf("%s-%02d", prefix, ++count); file = $0 == "```hcl"; first = 1; next }
    out && file && first { print "cat >" $2 " <<\"END_OF_FILE\"" >out }
    out { print >out; first = 0 }
  ' "$1"
}
extract docs/start/three-datacenters.md block
extract docs/operate/certificates.md certificates

run_block() { # FILE
  # shellcheck disable=SC1090 # The commands of the page.
  source "$1" >>"$work/commands.log" 2>&1
}
repeat_for_selected() { # FILE
  sed 's/<machines/<selected/' "$1" >"$work/loop"
  run_block "$work/loop"
}
create_machines() { # LIST
  local node address
  while read -r _ _ node address; do create_machine "$node" "$address"; done <"$1"
}

mkdir "$work/home"
cd "$work/home"
for block in "$work"/block-*; do
  run_block "$block"

  # Waits where a reader would, and checks what the page promises.
  case $(<"$block") in
    *"cat >machines"*) create_machines machines ;;
    *"enable --now"*) await "each datacenter has a leader" have_leaders 10.1.0.1 10.2.0.1 10.3.0.1 ;;
    *"config write"*)
      await "web survives the loss of dc1" causeway failover explain -lose=dc1 -service=web
      await_max=120 await "dc1 answers the callers in dc3" only_dc1_answers
      ;;
    *"tee -a machines"*)
      create_machines selected
      mapfile -t loops < <(grep -l 'done <machines' "$work"/block-*)
      for loop in "${loops[@]}"; do repeat_for_selected "$loop"; done
      await_max=60 await "the new machine has registered itself" has_nodes 4 dc3
      ;;
    *"systemctl stop"*)
      await "the shell works without dc1" shows "^dc1 +lost" causeway federation status
      await "dc2 answers the callers in dc3" resolves_to 10.2.1.1
      ;;
    *"systemctl start"*) await_max=120 await "the lookups move back to dc1" only_dc1_answers ;;
  esac
done
run_block ./connect.sh
echo "followed the page"

instances() { # DATACENTER
  curl -fsS --cacert consul-agent-ca.pem "$CONSUL_HTTP_ADDR/v1/health/service/web?passing&dc=$1" | jq length
}
await "all datacenters are healthy" shows "dc3 +healthy .* 3/3" causeway federation status
await "web is healthy in dc1" shows 1 instances dc1
await "web is healthy in dc2" shows 1 instances dc2
await "the web UI is enabled" ssh -n 10.1.0.1 "curl -fsS http://127.0.0.1:8500/ui/sign-in"

cp "$repository"/docs/examples/*.yml prometheus/
chmod -R go+rX prometheus "$work/home"
prometheus --config.file=prometheus/prometheus.yml --storage.tsdb.path="$work/metrics" >"$work/prometheus.log" 2>&1 &
pids+=($!)
up() { curl -fsSG http://127.0.0.1:9090/api/v1/query --data-urlencode "query=sum(up)" | jq -r '.data.result[0].value[1]'; }
await "Prometheus reads the metrics of all agents" shows "^12$" up
echo "all agents are monitored"

# Other pages refer to the commands that install machines.
lose() { # ADDRESS...
  local address
  for address; do
    kill -9 "$(<"$work/$address/agent")"
    find "$work/$address"/{etc,lib} -mindepth 1 -delete
    rm "$work/$address/agent"
  done
}
install_again() { # PATTERN, of lines in machines
  grep "$1" machines >selected
  repeat_for_selected "$(grep -l 'enable --now' "$work"/block-*)"
}
peers() { causeway operator raft list-peers 2>/dev/null; }
is_replaced() { # ID
  ! peers | grep "$1" && [ "$(peers | awk '$5 == "true"' | wc -l)" = 3 ]
}

id=$(peers | awk '$1 == "dc1-s2" { print $2 }')
lose 10.1.0.2
install_again dc1-s2
await "the new server is a voter" is_replaced "$id"
await "the new server has registered itself" has_nodes 4 dc1
echo "replaced a server"

for name in dc2 dc1; do
  causeway kv put -datacenter=$name color $name >/dev/null
  causeway snapshot save -datacenter=$name $name.snap >/dev/null
  CONSUL_HTTP_ADDR=https://10.3.0.1:8501
  mapfile -t servers < <(awk -v dc=$name '$1 == dc && $2 == "server" { print $4 }' machines)
  lose "${servers[@]}"
  await "$name is lost" shows "^$name +lost" causeway federation status
  install_again "^$name server"
  await "$name is healthy" shows "^$name +healthy .* 3/3" causeway federation status
  await "the tokens are valid in $name" has_nodes 4 $name
  causeway snapshot restore -datacenter=$name $name.snap >/dev/null
  await "the keys of $name are restored" shows "^$name$" causeway kv get -datacenter=$name color
  await "the nodes of $name are registered" has_nodes 4 $name
  await "web is healthy in $name" shows 1 instances $name
  await "$name has the failover policy" causeway config read -datacenter=$name -kind=service-resolver -name=web
  echo "rebuilt $name"
done

certificate_block() { run_block "$(grep -l "$1" "$work"/certificates-*)"; }
certificate_block 'trust both-cas.pem'
certificate_block 'tls cert create'
certificate_block 'trust consul-agent-ca.pem'
if grep FAILED "$work/commands.log"; then exit 1; fi
await "all paths work with the new CA" causeway federation diagnose
for name in dc1 dc2; do await "web is healthy in $name" shows 1 instances $name; done
echo "replaced the CA"
