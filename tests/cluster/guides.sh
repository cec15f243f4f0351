# The functions that guides.rs provides to a page's commands, and to its comments `<!-- test: COMMAND -->`.
# shellcheck shell=bash

set -euo pipefail
statuses=()

# expect STATUS...: the exit statuses of the next `drachma` commands. All others must exit with 0.
expect() { statuses=("$@"); }

# A command that runs until Ctrl-C must still be running after a second. One that would ask is confirmed.
drachma() {
  local limit=120 expected=${statuses[0]:-0} status=0
  statuses=("${statuses[@]:1}")
  case "$*" in *--follow* | "changes webhook "* | console) limit=1 expected=124 ;; esac
  case "$*" in
    console) set -- "$@" --no-open ;;
    *--dry-run*) ;;
    *close-period* | *"recover collect"* | *"recover --data"*) set -- "$@" --yes ;;
  esac
  echo "[$SECONDS s] drachma $*" >&2
  timeout --foreground --signal INT --kill-after 60 "$limit" "$BUILT/drachma" "$@" || status=$?
  [ "$status" = "$expected" ] || { echo "the exit status is $status, not $expected" >&2 && return 1; }
}

curl() { command curl --silent --show-error --fail --retry 30 --retry-delay 1 "$@"; }

# Starts the sample cluster, with the tutorial's ledger.
start_sample() {
  drachma up --detach
  drachma ledger define EUR --scale 2
  drachma account create alice customer:alice --ledger EUR
  drachma account create bank --ledger EUR --rule none --code 2
  drachma pay bank alice 50.00 --ledger EUR --name top-up-1
}

# The same, with all groups on three nodes.
start_small() {
  sed -Ezi 's/\[\[node\]\]\nid = "n[4-9]"\n//g; s/\nnodes = [^\n]*/\nnodes = ["n1", "n2", "n3"]/g' cluster.toml
  start_sample
}

# Prints the page's first block of JSON.
first_json() { sed -n '/^```json$/,/^```$/{/^```$/q;/^```/!p}' "$PAGE"; }

# Writes the configuration into which a page restores.
write_shape() { sed 's/^data_dir = .*/data_dir = "restored"/' cluster.toml >shape.toml; }

# Enters a directory with what version 0.4.0 has left: its configuration, its data, a backup and a token.
unpack_0_4_0() {
  local release=${PAGE%/*}/../../tests/releases/0.4.0 archive
  mkdir 0.4.0 && cd 0.4.0 || return
  for archive in "$release"/*.tar.gz; do tar -xzf "$archive" --no-same-owner; done
  mv encrypted ledger
  mv key backup.key
  # The free ports, and the test's long deadline.
  sed -i -e "/^\[cluster\]/a $(grep ^base_port ../cluster.toml)" -e '/^\[timers\]/a deadline = "60s"' cluster.toml
  sed -n '/^\[http\]/,/^address/p' ../cluster.toml >>cluster.toml
}

# Prints the id of one of the tokens of the user `shop`.
shop_token() { "$BUILT/drachma" access token list | grep shop | grep -Eo '\b[0-9a-f]{12}\b' | tail -n 1; }

# Makes s2 so large that a slow move of it takes a minute. The keys' prefix belongs to that shard.
fill_s2() {
  local number
  for number in {1..16}; do drachma kv put "filler33/$number" "$(printf '%60000s' .)" >/dev/null 2>&1; done
}

# Kills two voters of g0.
lose_placement_group() { drachma node fail "$(drachma cluster placement | awk '$1 == "g0" { print $2 "," $3 }')"; }

stop_clusters() {
  local config
  for config in cluster.toml new.toml new/cluster.toml; do
    "$BUILT/drachma" --config "$config" down >/dev/null 2>&1 || true
  done
}
trap stop_clusters EXIT
