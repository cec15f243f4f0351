# Creates the machines of docs/guides/deploy.md, and runs a script on the admin machine. deploy.rs starts it in new namespaces.
#
#   hosts.sh REPOSITORY BINARY SCRIPT
#
# Each host has its own network, /etc, /var and /usr/local/bin, in memory. `ssh`, `scp` and `systemctl` are stand-ins; the last
# one runs the command of the installed unit as its user, but without its sandbox.
# shellcheck shell=bash
set -euo pipefail
exec 2>&1
# `timeout` is process 1 there. Anywhere else, the mounts below would hide directories of the real machine.
[ $PPID -eq 1 ] || { echo "this must run in its own namespaces"; exit 2; }

repository=$1 binary=$2 script=$3
declare -A addresses=([n1]=10.0.1.1 [n2]=10.0.1.2 [n3]=10.0.1.3 [n4]=10.0.1.4 [app]=10.0.2.1 [stranger]=10.0.9.1)

mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/{hosts,home/target/release}
# Both may be in a directory that a host hides.
cp "$binary" /run/home/target/release/drachma
cp -r "$repository/deploy" /run/home/
cd /run/home
export HOME=/run/home PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export no_proxy='*'

cp -a /etc /run/etc
mount --bind /run/etc /etc
rm -rf /etc/hosts /etc/drachma /etc/systemd/system/drachma*
echo "127.0.0.1 localhost" >/etc/hosts
for host in "${!addresses[@]}"; do echo "${addresses[$host]} $host" >>/etc/hosts; done
ip link set lo up
ip link add hub up type bridge
ip address add 10.0.3.1/16 dev hub

ssh() {
  local host=${1#root@}
  shift
  nsenter --target "$(cat "/run/hosts/$host/pid")" --mount --net bash -c "$*"
}

scp() {
  local target=${*: -1} file path
  for file in "${@:1:$#-1}"; do
    path=${target#*:}
    [[ $path != */ ]] || path+=${file##*/}
    ssh "${target%%:*}" "cat >$path" <"$file"
  done
}

systemctl() {
  local unit=/etc/systemd/system/drachma.service
  setting() { sed -n "s/^$1=//p" $unit; }
  case $* in
    daemon-reload | "enable nftables") ;;
    "restart nftables") nft -f /etc/nftables.conf ;;
    "restart drachma") systemctl stop drachma && systemctl start drachma ;;
    "stop drachma" | "disable --now drachma")
      local pid
      pid=$(cat /var/pid)
      # The lock is held until the process has ended.
      kill "$pid" 2>/dev/null || true
      flock /var/pid true
      ;;
    "start drachma" | "enable --now drachma")
      local user line variable
      user=$(setting User)
      while read -r variable; do local "$variable"; done <"$(setting EnvironmentFile)"
      eval "line=($(setting ExecStart))"
      exec 9>/var/pid
      flock 9
      setsid setpriv --reuid "$user" --regid "$(setting Group)" --clear-groups --no-new-privs "${line[@]}" \
        >>/var/log/drachma 2>&1 </dev/null &
      echo $! >&9
      exec 9>&-
      ;;
    *) echo "the stand-in for systemctl does not know \`$*\`" && return 1 ;;
  esac
}
export -f systemctl

for host in "${!addresses[@]}"; do
  mkdir "/run/hosts/$host"
  mkfifo "/run/hosts/$host/pid.pipe"
  unshare --mount --net bash -ec '
    cp -a /etc "$0/etc"
    mount --bind "$0/etc" /etc
    mkdir -p /etc/systemd/system
    mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
    # So large that no node warns about its disk; only what is written takes memory.
    mount -t tmpfs -o mode=755,size=64g tmpfs /var
    mkdir /var/lib /var/log
    echo $$ >"$0/pid.pipe"
    exec sleep infinity' "/run/hosts/$host" &
  cat "/run/hosts/$host/pid.pipe" >"/run/hosts/$host/pid"
  ip link add "$host" up master hub type veth peer name eth0 netns "$(cat "/run/hosts/$host/pid")"
  ssh "$host" "ip link set lo up && ip link set eth0 up && ip address add ${addresses[$host]}/16 dev eth0"
done

# The guide's comments call the following functions.

# A debug build on a busy machine needs more time than the defaults allow.
be_patient() { printf '[timers]\nleader_timeout = "1s"\ndeadline = "20s"\n' >>cluster.toml; }

reaches() { ssh "$1" "timeout $3 bash -c ': </dev/tcp/n1/$2'"; }

check_firewall() {
  reaches app 7101 20
  if reaches app 9100 0.3 || reaches stranger 7101 0.3; then echo "the firewall is open" && return 1; fi
}

lose_disk() { ssh "$1" 'kill -9 "$(cat /var/pid)" && flock /var/pid rm -r /var/lib/drachma'; }

lose_machine() { ssh "$1" 'kill -9 "$(cat /var/pid)"'; }

# prints PATTERN COMMAND...
prints() {
  local output
  output=$("${@:2}")
  grep -Eq "$1" <<<"$output" || { echo "no \`$1\` in: $output" && return 1; }
}

show_logs() { for host in n1 n2 n3 n4; do echo "--- $host" && ssh $host tail -n 15 /var/log/drachma; done; }
trap 'set +ex; show_logs' EXIT
set -x
eval "$script"
set +x
trap - EXIT
echo PASSED
