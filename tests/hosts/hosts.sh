# Separate machines for the scripts in this folder, which follow the guides on them.
#
# The script itself is the admin machine. Each host has its own network, /etc, /var and /usr/local/bin, in memory. `ssh`, `scp` and
# `systemctl` are stand-ins; the last one runs the command of the installed unit as its user, but without its sandbox.
# shellcheck shell=bash
set -euo pipefail

checkout=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
needs=(curl flock ip nft nsenter openssl runuser setpriv setsid timeout unshare useradd)

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

skip() {
  echo "skipped: $*"
  exit 77
}

# exits STATUS COMMAND...: fails unless the command ends with that status.
exits() {
  local status=0
  "${@:2}" || status=$?
  [ $status -eq "$1" ] || fail "expected exit status $1, but got $status"
}

# isolate ARGUMENT...: runs the calling script again with its own mounts, network and processes, so that nothing outlasts it or
# changes this machine. Only that run returns. The hosts' logs are kept if it fails.
isolate() {
  if [ -n "${HOST_LOGS:-}" ]; then
    # `timeout` is process 1 there. Anywhere else, the mounts would hide directories of the real machine.
    [ $PPID -eq 1 ] || fail "unset HOST_LOGS"
    return
  fi
  local program namespaces=(unshare --mount --net --pid --fork --kill-child --mount-proc)
  [ $EUID -eq 0 ] || skip "network namespaces need root"
  for program in "${needs[@]}"; do type -P "$program" >/dev/null || skip "there is no $program"; done
  # Some containers allow namespaces, but no bridges or packet filters.
  "${namespaces[@]}" sh -c 'ip link add hub type bridge && ip link add type veth && nft add table inet probe' 2>/dev/null ||
    skip "this machine allows no network namespaces with bridges and packet filters"
  HOST_LOGS=$(mktemp -d -t drachma-hosts.XXXXXX)
  export HOST_LOGS
  trap 'tail -v -n 15 "$HOST_LOGS"/*/* || true; echo "FAILED: the logs are in $HOST_LOGS"' EXIT
  # Ctrl-C only reaches this shell. However that ends, the namespaces end with it.
  setpriv --pdeathsig KILL "${namespaces[@]}" timeout --verbose 900 bash "$0" "$@" 2>&1 &
  wait $! || exit 1
  trap - EXIT
  rm -r "$HOST_LOGS"
  exit 0
}

ssh() {
  local host=${1#root@}
  shift
  nsenter --target "$(cat "/run/hosts/$host/pid")" --mount --net env -i PATH=/run/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin bash -c "$*"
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

# create_hosts BINARY NAME=ADDRESS...: also changes to a copy of the repository in which BINARY was built.
create_hosts() {
  local binary=$1 pair host program
  shift
  # Nodes run as another user, who must reach the stand-ins and binaries.
  umask 022
  mount -t tmpfs -o mode=755 tmpfs /run
  mkdir -p /run/{bin,hosts,logs,home/{docs,target/release}}
  # All of these may be in a directory that a host hides.
  mount --bind "$HOST_LOGS" /run/logs
  cp "$binary" /run/home/target/release/drachma
  cp -r "$checkout/deploy" /run/home/
  cp -r "$checkout/docs/operations" /run/home/docs/
  cd /run/home
  export HOME=/run/home PATH=/run/bin:$PATH no_proxy='*'
  unset "${!DRACHMA_@}"
  # As programs, so that `drachma` can run them, too.
  for program in ssh scp systemctl; do
    printf '#!/usr/bin/env bash\n%s\n%s "$@"\n' "$(declare -f $program)" $program >/run/bin/$program
    chmod +x /run/bin/$program
  done

  cp -a /etc /run/etc
  mount --bind /run/etc /etc
  rm -rf /etc/hosts /etc/drachma /etc/systemd/system/drachma*
  for pair in localhost=127.0.0.1 "$@"; do echo "${pair#*=} ${pair%=*}"; done >/etc/hosts
  ip link set lo up
  ip link add hub up type bridge
  ip address add 10.0.3.1/16 dev hub

  for pair in "$@"; do
    host=${pair%=*}
    mkdir /run/{hosts,logs}/"$host"
    mkfifo "/run/hosts/$host/pid.pipe"
    unshare --mount --net bash -ec '
      cp -a /etc "/run/hosts/$0/etc"
      mount --bind "/run/hosts/$0/etc" /etc
      mkdir -p /etc/systemd/system
      mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
      # So large that no node warns about its disk; only what is written takes memory.
      mount -t tmpfs -o mode=755,size=64g tmpfs /var
      mkdir /var/lib /var/log
      mount --bind "/run/logs/$0" /var/log
      echo $$ >"/run/hosts/$0/pid.pipe"
      exec sleep infinity' "$host" &
    cat "/run/hosts/$host/pid.pipe" >"/run/hosts/$host/pid"
    ip link add "$host" up master hub type veth peer name eth0 netns "$(cat "/run/hosts/$host/pid")"
    ssh "$host" "ip link set lo up && ip link set eth0 up && ip address add ${pair#*=}/16 dev eth0"
  done
}

# follow PAGE#SECTION: runs the `sh` blocks of that section.
# follow PAGE END: runs those before the section END, and between them the comments `<!-- test: COMMAND -->`.
follow() {
  local commands
  commands=$(awk -v wanted="${1#"${1%#*}"}" -v end="#${2:-}" '
    /^```/ { is_code = !is_code; is_shell = $0 == "```sh"; next }
    !is_code && sub(/^#+ /, "#") { section = tolower($0); gsub(/ /, "-", section) }
    section == end { exit }
    is_shell && (wanted == "" || wanted == section)
    wanted == "" && sub(/^<!-- test: /, "") && sub(/ -->$/, "")' "/run/home/${1%#*}")
  [ -n "$commands" ] || fail "$1 has no commands"
  eval "$commands"
}

# issue_https HOST...: the company's CA, /run/company.crt, writes https/HOST.pem.
issue_https() {
  local host new=(openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 90)
  [ -e /run/company.crt ] ||
    "${new[@]}" -subj /CN=company -addext basicConstraints=critical,CA:TRUE -keyout /run/company.key -out /run/company.crt
  mkdir -p https
  for host in "$@"; do
    "${new[@]}" -subj "/CN=$host" -addext "subjectAltName=DNS:$host" -CA /run/company.crt -CAkey /run/company.key -keyout - >"https/$host.pem"
  done
} 2> >(sed '/^-----$/d' >&2)

lose_disk() { ssh "$1" 'kill -9 "$(cat /var/pid)" && flock /var/pid rm -r /var/lib/drachma'; }
