#!/usr/bin/env bash
# A cluster is resharded under load while its leaders die. Run it in an empty directory.
#
# 600 customers in 60 communities pay each other, across three groups. A plan from that history brings each community into one
# group. While it is applied, the leaders of two groups are killed. The exit status is 0 only if no transfer has failed and the
# audit is clean.
#
#   DRACHMA     the program; drachma-bench must be beside it (default: drachma)
#   BASE_PORT   the first of 9 free ports (default: 7101)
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
  printf '[cluster]\nname = "reshard"\nbase_port = %s\n' "$port"
  printf '[data_set]\naccounts = 10000\ninitial_balance = 1000000\n'
  printf '[[node]]\nid = "n%s"\n' 1 2 3 4 5 6 7 8 9
  printf '[[group]]\nid = "g%s"\nnodes = ["n%s", "n%s", "n%s"]\n' 1 1 2 3 2 4 5 6 3 7 8 9
} >cluster.toml
awk 'BEGIN { for (n = 0; n < 6000; n++) { c = n % 60 * 10 + 1; d = int(rand() * 10); print c + d "," c + (d + 1 + int(rand() * 9)) % 10 ",1" } }' >payments.csv

load=
stop() {
  [ -z "$load" ] || kill "$load" 2>/dev/null || true
  command "$program" down >/dev/null 2>&1 || true
}
trap stop EXIT

echo "# Nine nodes, and some history"
drachma up --detach
drachma run payments.csv --clients 32 --deadline 60s | tail -n 3
drachma reshard plan plan.txt
head -n 5 plan.txt

printf '\n# The plan is applied under load, slowly at first, and leaders die\n'
(exec "$program" bench run transfer --endpoints "127.0.0.1:$port" --batch 1 --clients 8 --connections 2 \
  --ramp-up 0s --warmup 0s --duration 1h) >load.txt 2>load.log &
load=$!
drachma reshard apply plan.txt --rate 1KiB --detach --timeout 30s
for node in n1 n4; do
  drachma leader move "g$((${node#n} / 3 + 1))" $node
  drachma fail $node
  drachma start $node --timeout 60s
done
drachma reshard apply plan.txt --timeout 30s

printf '\n# The load ends\n'
kill -INT "$load" || fail "the load has ended early: $(cat load.log)"
status=0
wait "$load" || status=$?
load=
grep -E 'committed/s|audit|no response' load.txt || true
[ "$status" = 130 ] || fail "the load has ended with status $status: $(cat load.log)"
grep -Eq '\([1-9][0-9]* committed, 0 rejected, 0 id conflicts, 0 read, 0 unknown' load.txt || fail "transfers have failed"
grep -q 'audit: clean' load.txt || fail "the audit of the acknowledged transfers is not clean"
drachma reshard plan again.txt --from payments.csv
drachma audit
echo "No transfer has failed, and the audit is clean"
