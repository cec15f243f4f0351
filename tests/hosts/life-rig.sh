# The machines, the shop and the checks of life.sh.
# shellcheck shell=bash

# shellcheck source=tests/hosts/hosts.sh
source "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"

# In seconds.
PHASE_TIMEOUT=180

[ $# -eq 1 ] && [ -x "$1" ] || { echo "usage: $0 DRACHMA" >&2; exit 2; }
client=$checkout/clients/typescript
[ -e "$client/dist/index.js" ] || skip "the TypeScript client is not built (npm ci --prefix clients/typescript)"
needs+=(jq node)
isolate "$@"
set -E
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR

machines=(app=10.0.2.1)
for n in {1..7} {11..13}; do machines+=("n$n=10.0.1.$n"); done
old_binary=$(realpath "$1")
create_hosts "$old_binary" "${machines[@]}"
install -D "$old_binary" /run/old/drachma
# The new version is the same program with the test format version.
printf '#!/bin/sh\nDRACHMA_NEXT_FORMAT=1 exec /run/old/drachma "$@"\n' >/run/new
# Node.js may be installed there.
ssh app "umount /usr/local/bin && mkdir -p /var/shop/node_modules/drachma"
tar -C "$client" -c package.json dist | ssh app "tar -C /var/shop/node_modules/drachma -x"
scp "$checkout/tests/hosts/shop.mjs" app:/var/shop/
# For the backups.
mount -t tmpfs tmpfs /mnt

# Shows a command, and runs it.
drachma() {
  echo "\$ drachma $*" >&2
  command drachma "$@"
}

json() { drachma "$@" --output json; }

# check CLAIM FILTER: whether jq's FILTER is true of the array of all objects on standard input.
check() {
  local input
  input=$(cat)
  jq --exit-status --slurp "length > 0 and ($2)" <<<"$input" >/dev/null || fail "expected that $1, but got: $input"
  echo "ok: $1"
}

# repeat COUNT LINE
repeat() { awk -v count="$1" -v line="$2" 'BEGIN { while (count--) print line }'; }

# The guides repeat a command until it succeeds. This ends such a loop if it never will.
sleep() {
  [ $((SECONDS - phase_start)) -lt $PHASE_TIMEOUT ] || fail "the phase has taken more than $PHASE_TIMEOUT s"
  [ -z "${shop_process:-}" ] || kill -0 "$shop_process" || fail "the shop has ended"
  command sleep "$@"
}

is_up() { command drachma node list --output json | jq -es "any(.node == \"$1\" and .state == \"up\")" >/dev/null; }

# shop COMMAND [ARGUMENT...]: see shop.mjs.
shop() {
  local IFS=/
  curl --silent --show-error --max-time $PHASE_TIMEOUT "http://app:8000/$*" || fail "the shop has not done \`$1\`"
}

# open_shop NODE...: the shop gets its token and the company's CA, and nothing else.
open_shop() {
  scp shop.token /run/company.crt app:/var/shop/
  ssh app "cd /var/shop && NODE_EXTRA_CA_CERTS=company.crt exec $(realpath "$(type -P node)") shop.mjs >/var/log/shop" &
  shop_process=$!
  until { : <>/dev/tcp/app/8000; } 2>/dev/null; do sleep 0.2; done
  shop open "$@"
}

# compare_books REPLICAS: pauses the shop, which an audit needs, and compares its books with the cluster.
compare_books() {
  local totals
  shop pause
  totals=$(shop compare)
  check "every balance and outcome is as in the shop's books: $totals" '.[0] | .committed > 0 and .rejected > 0 and .open_holds > 0' <<<"$totals"
  json cluster audit | check "the audit of $1 replicas is clean" ".[0] | .verdict == \"clean\" and .replicas == $1"
  shop resume
}

# phase TITLE LIMIT: ends the previous phase, and begins one in which no till may go without an answer for more than LIMIT seconds.
phase() {
  [ -z "${phase_title:-}" ] || end_phase
  phase_title=$1 phase_limit=$2 phase_start=$SECONDS
  printf '\n# %s\n' "$1"
}

end_phase() {
  local report payments gap
  until drachma cluster health; do sleep 1; done
  report=$(shop report)
  payments=$(jq .payments <<<"$report") gap=$(jq .longest_gap_ms <<<"$report")
  echo "$payments payments; the longest gap was $gap ms"
  [ "$payments" -gt 0 ] || fail "no payment was made in this phase"
  [ "$gap" -le $((phase_limit * 1000)) ] || fail "the limit for a gap is $phase_limit s"
  summary+=("$phase_title" $((SECONDS - phase_start)) "$payments" "$gap" $((phase_limit * 1000)))
}

the_end() {
  end_phase
  echo
  printf '%-20s %8s %9s %15s %9s\n' phase seconds payments "longest gap ms" "limit ms" "${summary[@]}"
  echo "Every payment has its final answer, and the books agree"
}

# First from the network, so that no connection is closed.
lose_machine() {
  ip link set "$1" down
  lose_disk "$1"
}

# drop_responses NODE...: requests still arrive, and take effect.
drop_responses() {
  local node
  for node in "$@"; do
    ssh "$node" "nft 'add chain inet drachma output { type filter hook output priority 0; }; add rule inet drachma output tcp sport 7100 drop'"
  done
}

serial_of() { openssl x509 -noout -serial -in "$1"; }

# presents HOST:PORT FILE: whether a new connection gets the certificate in that file.
presents() {
  local seen
  seen=$(openssl s_client -connect "$1" -servername node.drachma -cert data/tls/owner.pem 2>&1 </dev/null) || true
  [ "$(serial_of /dev/stdin <<<"$seen")" = "$(serial_of "$2")" ]
}

# http_status NODE TOKEN_FILE: 000 if the node does not respond.
http_status() {
  curl --silent --max-time 5 --output /dev/null --write-out '%{http_code}' --cacert /run/company.crt \
    --header "Authorization: Bearer $(cat "$2")" "https://$1:7100/v1/whoami" || true
}

# refuse TOKEN_FILE NODE...: each node comes to accept shop.token, and accepts that token neither before nor then.
refuse() {
  local node
  for node in "${@:2}"; do
    until [ "$(http_status "$node" shop.token)" = 200 ]; do
      [ "$(http_status "$node" "$1")" != 200 ] || fail "$node accepts $1 while it starts"
      sleep 0.1
    done
    [ "$(http_status "$node" "$1")" = 401 ] || fail "$node does not refuse $1"
  done
  echo "ok: ${*:2} refuse $1"
}

# A node's data directory, as this machine sees it.
data_of() { echo "/proc/$(cat "/run/hosts/$1/pid")/root/var/lib/drachma/$1"; }

# flip FILE OFFSET: in place, because history files have several names.
flip() {
  local byte
  byte=$(od -An -tu1 -j "$2" -N 1 "$1")
  printf '%b' "\\x$(printf %x $((byte ^ 4)))" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none
  echo "Flipped a bit in /${1#/proc/*/root/}"
}

# The files that a repair must replace, as NODE/NAME.
damaged=()

# damage NODE FILE OFFSET
damage() {
  flip "$2" "$3"
  damaged+=("$1/${2##*/}")
}

await_repairs() {
  local file
  for file in "${damaged[@]}"; do
    while [ -n "$(find "$(data_of "${file%/*}")" -name "${file#*/}" 2>/dev/null || true)" ]; do sleep 0.2; done
  done
  echo "ok: ${#damaged[@]} damaged files are replaced"
  damaged=()
}

# damage_log NODE: the first record of the segment that is being written. The next one is allocated ahead, and has only zeros.
damage_log() {
  local segment newest=
  for segment in "$(data_of "$1")"/segments/*.segment; do
    if [[ $(od -An -tu1 -j 4096 -N 16 "$segment" 2>/dev/null || true) == *[1-9]* ]]; then newest=$segment; fi
  done
  damage "$1" "$newest" 4100
}

# largest_history NODE: the two largest history files that a snapshot links. One has rows, and the other may have their ids.
largest_history() { find "$(data_of "$1")/snapshots" -name '*.rows' -size +1M -printf '%s %p\n' | sort -nu | tail -n 2 | cut -d ' ' -f 2; }

have_history() {
  local node
  for node in "$@"; do [ "$(largest_history "$node" | wc -l)" -eq 2 ] || return 1; done
}

# damage_history NODE PERCENT: where in the files.
damage_history() {
  local file
  for file in $(largest_history "$1"); do damage "$1" "$file" $(($(stat -c %s "$file") * $2 / 100)); done
}

# damage_snapshot_and_map NODE GROUP: their second copies stay intact. The node rewrites the map under the same name.
damage_snapshot_and_map() {
  local snapshots=("$(data_of "$1")/snapshots/$2"-*.snapshot)
  damage "$1" "${snapshots[-1]}" 100
  flip "$(data_of "$1")/map" 40
}
