#!/usr/bin/env bash
# A cluster grows, replaces a dead node and shrinks, all under load. Run it in an empty directory.
#
# Nine nodes start in three groups. Three more join and form a fourth group, which gets its share of the shards. A node is
# killed and replaced. The oldest group is removed. The exit status is 0 only if no transfer has failed and the audit is clean.
#
#   DRACHMA     the program; drachma-bench must be beside it (default: drachma)
#   BASE_PORT   the first of 13 free ports (default: 7101)
set -euo pipefail

program=${DRACHMA:-drachma}
port=${BASE_PORT:-7101}
unset DRACHMA_CONFIG DRACHMA_ENDPOINTS DRACHMA_IDENTITY

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# Shows a command, and runs it.
drachma() {
  printf '$ drachma %s\n' "$*"
  command "$program" "$@" 2>&1 || fail "drachma $*"
}

[ -z "$(ls -A)" ] || fail "run this in an empty directory"
{
  printf '[cluster]\nname = "grow"\nbase_port = %s\n' "$port"
  printf '[tls]\nmode = "required"\n'
  printf '[data_set]\naccounts = 10000\ninitial_balance = 1000000\n'
  printf '[[node]]\nid = "n%s"\n' 1 2 3 4 5 6 7 8 9
  printf '[[group]]\nid = "g%s"\nnodes = ["n%s", "n%s", "n%s"]\n' 1 1 2 3 2 4 5 6 3 7 8 9
} >cluster.toml

load=
stop() {
  [ -z "$load" ] || kill "$load" 2>/dev/null || true
  command "$program" down >/dev/null 2>&1 || true
}
trap stop EXIT

echo "# Nine nodes under load"
drachma up --detach
(exec "$program" bench run transfer --endpoints "127.0.0.1:$port" --batch 1 --clients 8 --connections 2 \
  --ramp-up 0s --warmup 0s --duration 1h) >load.txt 2>load.log &
load=$!
# `group add` predicts the capacity from recent transfers.
sleep 3

printf '\n# Three more join and form a group\n'
drachma up --join n10 n11 n12
drachma group add g4 n10 n11 n12
drachma group list

printf '\n# A node dies, and a new one takes its place\n'
drachma node fail n5
drachma up --join n13
drachma group member replace n5 n13
drachma node remove n5

printf '\n# The oldest group is removed\n'
drachma group remove g1
drachma node remove n1 n2 n3
drachma group list

printf '\n# The load ends\n'
sleep 1
kill -INT "$load" || fail "the load has ended early: $(cat load.log)"
status=0
wait "$load" || status=$?
load=
grep -E 'committed|audit' load.txt || true
[ "$status" = 130 ] || fail "the load has ended with status $status: $(cat load.log)"
grep -Eq '^[1-9][0-9,]* committed, 0 failed' load.txt || fail "transfers have failed"
grep -q 'audit: clean' load.txt || fail "the audit of the acknowledged transfers is not clean"
drachma cluster audit
echo "No transfer has failed, and the audit is clean"
