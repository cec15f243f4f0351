#!/usr/bin/env bash
# A cluster is backed up under load, loses all its disks, and is restored in another shape. Run it in an empty directory.
#
# Three clerks pay, and write down what they send and what is acknowledged. A continuous backup runs while shards and accounts move
# and leaders are killed. After a last backup the clerks pay on, until every node is killed and every disk deleted. The backup of
# three groups is restored into two. The exit status is 0 only if every payment that was acknowledged before the last backup began
# is there, a retry of all payments gives the balances of the clerks' own books, and the audit is clean.
#
#   DRACHMA     the program (default: drachma)
#   BASE_PORT   the first of 3 free ports (default: 7101)
set -euo pipefail

program=${DRACHMA:-drachma}
port=${BASE_PORT:-7101}
accounts=100 opening=1000000
unset DRACHMA_CONFIG DRACHMA_ENDPOINTS DRACHMA_IDENTITY
export LC_ALL=C

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# Runs a command without showing it.
quietly() {
  command "$program" "$@" --timeout 60s || fail "drachma $*"
}

# Shows a command, and runs it.
drachma() {
  printf '$ drachma %s\n' "$*"
  command "$program" "$@" --timeout 60s 2>&1 || fail "drachma $*"
}

# Starts a job in a process group of its own, so that its children can be killed with it.
running=()
background() {
  set -m
  "$@" </dev/null &
  set +m
  running+=($!)
  disown
}

# Kills the jobs, and waits until they are gone.
kill_jobs() {
  local job
  for job in "$@"; do kill -KILL -- "-$job" 2>/dev/null || true; done
  for job in "$@"; do while kill -0 "$job" 2>/dev/null; do sleep 0.05; done; done
}

# Waits until a condition holds. No job may end meanwhile.
await() {
  local end=$((SECONDS + 120)) job
  while true; do
    for job in "${running[@]}"; do kill -0 "$job" 2>/dev/null || fail "a job has ended early: $(cat ./*.log)"; done
    ! "$@" || return 0
    [ $SECONDS -lt $end ] || fail "waited in vain for: $*"
    sleep 0.1
  done
}

# The books: sent.csv gets `id,from,to,amount` before a payment is sent, and acknowledged.txt its id afterwards.
clerk() {
  local n id from to amount answer status
  coproc ledger { exec "$program" shell --output json --timeout 60s; }
  for ((n = 1; ; n++)); do
    printf -v id '%016x%016x' "$1" $n
    from=$((RANDOM % accounts + 1)) amount=$((RANDOM % 100 + 1))
    to=$(((from + RANDOM % (accounts - 1)) % accounts + 1))
    echo "$id,$from,$to,$amount" >>sent.csv
    echo "transfer $from $to $amount --id $id" >&"${ledger[1]}"
    read -r answer <&"${ledger[0]}" && read -r status <&"${ledger[0]}" || fail "payment $id has no answer"
    [[ $answer == *'"outcome":"committed"'* ]] || fail "payment $id: $answer $status"
    echo "$id" >>acknowledged.txt
  done
}

count() { awk 'END { print NR }' "$1"; }
has_lines() { [ "$(count "$1")" -ge "$2" ]; }
more_payments() { await has_lines acknowledged.txt $(($(count acknowledged.txt) + 50)); }

find_leader() {
  leader=$(command "$program" status 2>/dev/null | awk -v group="$1" '$1 == group && $3 == "leader" { node = $2 } END { print node }') || true
  [ -n "$leader" ]
}

# Begins a move, kills the leader of a group, and sees the move through.
move_and_kill() {
  await find_leader "$1"
  drachma "${@:2}" --rate 1KiB --detach
  drachma fail "$leader"
  drachma "${@:2}"
  drachma start "$leader"
  more_payments
}

# Compares every balance with the books, counting the payments whose ids are in a file.
check_balances() {
  awk -F, -v accounts=$accounts -v opening=$opening '
    NR == FNR { counts[$1]; next }
    $1 in counts { change[$2] -= $4; change[$3] += $4 }
    END { for (n = 1; n <= accounts; n++) print n, opening + change[n] }' "$1" sent.csv >books.txt
  quietly --config new.toml balance $(seq $accounts) | awk 'NR > 1 { print $1, $2 }' >balances.txt
  diff books.txt balances.txt || fail "the balances (>) differ from the books (<)"
  echo "All $accounts balances equal the books of $(count "$1") payments"
}

# A configuration with three nodes, and this number of groups.
shape() {
  printf '[cluster]\nname = "shop"\nbase_port = %s\n' "$port"
  printf '[[node]]\nid = "n%s"\n' 1 2 3
  printf '[[group]]\nid = "g%s"\nnodes = ["n1", "n2", "n3"]\n' $(seq "$1")
}

[ -z "$(ls -A)" ] || fail "run this in an empty directory"
{
  shape 3
  printf '[placement]\nshards = 24\n[data_set]\naccounts = %s\ninitial_balance = %s\n' $accounts $opening
} >cluster.toml
shape 2 >shape.toml
(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >backup.key)
touch sent.csv acknowledged.txt

stop() {
  kill_jobs ${running[@]+"${running[@]}"}
  # Both clusters have the same data directory, so this stops either.
  command "$program" down >/dev/null 2>&1 || true
}
trap stop EXIT
# With this trap, a command that is starting a node finishes before `stop` runs.
trap 'exit 130' HUP INT TERM

echo "# Three groups under load, and a continuous backup"
drachma up --detach
for n in 1 2 3; do background clerk $n >"clerk$n.log" 2>&1; done
echo '$ drachma backup backups --key backup.key --follow &'
background "$program" backup backups --key backup.key --follow >follow.log 2>&1
await test -e backups/changes/000000000001
more_payments

printf '\n# Shards and accounts move, and the leaders of a source and a target are killed\n'
move_and_kill g1 shard move s0-s2 g2
move_and_kill g3 account move $(seq 30) g3

printf '\n# The continuous backup is killed after its second object. A last run continues it\n'
await test -e backups/changes/000000000002
kill_jobs "${running[3]}"
unset 'running[3]'
more_payments
sort acknowledged.txt >promised.txt
drachma backup backups --key backup.key | tee backup.txt

printf '\n# The clerks pay on. Then every node dies, and every disk\n'
more_payments
drachma fail all
kill_jobs "${running[@]}"
running=()
echo '$ rm -r data'
rm -r data

printf '\n# The backup is verified, and restored into two groups\n'
drachma backup verify backups --key backup.key | tee verify.txt
hash=$(awk '/^last hash/ { print $3 }' backup.txt)
grep -Eq "^last hash +$hash\$" verify.txt || fail "the backup does not end with the object that was stored last"
drachma --config shape.toml restore backups --key backup.key --prepare new.toml
drachma --config new.toml up --detach
drachma --config new.toml restore backups --key backup.key

printf '\n# What has come back, before any retry\n'
cut -d, -f1 sent.csv | sort >sent.txt
quietly --config new.toml changes --output json >changes.jsonl
grep -Eo '"id":"[0-9a-f]{32}"' changes.jsonl | cut -d'"' -f4 | sort -u | comm -12 - sent.txt >restored.txt
comm -23 promised.txt restored.txt >missing.txt
[ ! -s missing.txt ] || fail "$(count missing.txt) acknowledged payments are missing; see missing.txt"
echo "All $(count promised.txt) payments that were acknowledged before the last backup began are there"
check_balances restored.txt
comm -23 sent.txt restored.txt >lost.txt
[ -s lost.txt ] || fail "the payments after the last backup cannot be in it"
echo "$(count lost.txt) later payments are not in the backup"

printf '\n# The clerks retry every payment that they have ever sent\n'
{ echo id,from,to,amount && cat sent.csv; } >retry.csv
drachma --config new.toml run retry.csv --clients 64 --deadline 60s | sed -n '1p; /^[0-9]* rows/,$p; /^error/p'
check_balances sent.txt
drachma --config new.toml audit
echo "Every payment was made exactly once, and the audit is clean"
