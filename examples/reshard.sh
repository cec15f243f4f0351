#!/usr/bin/env bash
# A cluster is resharded under load while its leaders die, and repairs itself. Run it in an empty directory.
#
# 240 customers in 24 communities pay each other, across three groups. A plan from that history brings each community into one
# group. While it is applied, the leaders of a source, a target and the placement group are killed. The last of them stays dead,
# and a spare replaces it without a command. A retry, a hold, a session token and a cursor from before the plan still work
# afterwards. The exit status is 0 only if all of that holds, no transfer has failed, and the audit is clean.
#
#   DRACHMA     the program; drachma-bench must be beside it (default: drachma)
#   BASE_PORT   the first of 10 free ports (default: 7101)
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
  command "$program" "$@" --timeout 60s 2>&1 || fail "drachma $*"
}

# The same, for a command whose output must match a pattern.
expect() {
  drachma "${@:2}" | tee said.txt
  tail -n +2 said.txt | grep -E "$1" >/dev/null || fail "expected '$1'"
}

# Repeats a command until its output matches a pattern, and shows that output.
await() {
  local end=$((SECONDS + 120))
  until command "$program" "${@:2}" >said.txt 2>&1 && grep -Eq "$1" said.txt; do
    [ $SECONDS -lt $end ] || fail "expected '$1': $(cat said.txt)"
    sleep 0.5
  done
  printf '$ drachma %s\n%s\n' "${*:2}" "$(cat said.txt)"
}

[ -z "$(ls -A)" ] || fail "run this in an empty directory"
{
  printf '[cluster]\nname = "reshard"\nbase_port = %s\n' "$port"
  printf '[data_set]\naccounts = 10002\ninitial_balance = 1000000\n'
  printf '[[node]]\nid = "n%s"\n' 1 2 3 4 5 6 7 8 9
  printf '[[group]]\nid = "g%s"\nnodes = ["n%s", "n%s", "n%s"]\n' 1 1 2 3 2 4 5 6 3 7 8 9
} >cluster.toml
awk 'BEGIN { for (n = 0; n < 2400; n++) { c = n % 24 * 10 + 1; d = int(rand() * 10); print c + d "," c + (d + 1 + int(rand() * 9)) % 10 ",1" } }' >payments.csv

load= slow=
stop() {
  [ -z "$load" ] || kill "$load" "$slow" 2>/dev/null || true
  command "$program" down >/dev/null 2>&1 || true
}
trap stop EXIT

echo "# Nine nodes, a spare, and some history"
drachma up --detach
drachma up --join n10
drachma node mark n10 --spare
drachma run payments.csv --clients 128 --deadline 60s | tail -n 3
drachma reshard plan plan.txt
head -n 5 plan.txt

printf '\n# Account 10001, which the load leaves alone, pays twice and holds an amount. A line added to the plan moves it\n'
drachma transfer 10001 10002 100 --id a1
drachma transfer 10001 10002 20 --id a2 --session session.txt
drachma ledger define units --number 1 --scale 0
drachma pay '~10001' '~10002' 3 --ledger units --hold forever --name deposit
expect 'continue with' account statement '~10001' --ledger units --limit 1
cursor=$(sed -n 's/.*continue with --from //p' said.txt)
source=$(drachma log committed all | awk '$4 == 10001 && $7 != "credit" { group = $2 } END { print group }')
target=g$((${source#g} % 3 + 1))
echo "10001 $source $target" | tee -a plan.txt

printf '\n# The plan is applied under load, slowly at first, and leaders die\n'
(exec "$program" bench run transfer --endpoints "127.0.0.1:$((port + 9))" --batch 1 --clients 2 --connections 1 \
  --ramp-up 0s --warmup 0s --duration 1h) >load.txt 2>load.log &
load=$!
echo '$ drachma reshard apply plan.txt --rate 1KiB &'
(exec "$program" reshard apply plan.txt --rate 1KiB --timeout 60s) >slow.txt 2>&1 &
slow=$!
for group in "$source" "$target" g0; do
  case $group in g1) leader=n1 ;; g2) leader=n4 ;; g3) leader=n7 ;; g0) leader=n9 ;; esac
  await reshard cluster events
  await ballot leader move "$group" "$leader"
  drachma node fail "$leader"
  [ "$group" = g0 ] || drachma node start "$leader"
done
await reshard cluster events
drachma reshard apply plan.txt
wait "$slow" || fail "the first command has not seen the plan through: $(cat slow.txt)"

printf '\n# The retry, the session token, the cursor and the hold are still good in %s\n' "$target"
expect 'committed +yes' transfer 10001 10002 100 --id a1
expect '^999880$' balance 10001 --session session.txt
expect ' -20 +999880 ' account statement '~10001' --ledger units --limit 1 --from "$cursor"
drachma log committed "$target" | grep -E ' 0+a2 +10001 .* (debit|both) ' || fail "$target lacks the account's transfers"
drachma txn capture deposit --full --name deposit-capture
expect '^999877$' balance 10001

printf '\n# The spare replaces the node that stays dead\n'
drachma cluster placement set up_for=1s dead_after=5s
await "replace +done .*$leader " cluster events
drachma cluster placement

printf '\n# The load ends\n'
kill -INT "$load" || fail "the load has ended early: $(cat load.log)"
status=0
wait "$load" || status=$?
load=
grep -E 'committed|audit' load.txt || true
[ "$status" = 130 ] || fail "the load has ended with status $status: $(cat load.log)"
grep -Eq '^[1-9][0-9,]* committed, 0 failed' load.txt || fail "transfers have failed"
grep -q 'audit: clean' load.txt || fail "the audit of the acknowledged transfers is not clean"
expect ' [0-2] % now' reshard plan again.txt --from payments.csv
drachma cluster audit
echo "No transfer has failed, and the audit is clean"
