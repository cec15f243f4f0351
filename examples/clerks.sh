# shellcheck shell=bash
# The part that restore.sh and recover.sh share: clerks who pay and keep their own books, and the checks against those books.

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

# The books: sent.csv gets `id,from,to,amount` before a payment is sent, and acknowledged.txt its id and the time afterwards.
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
    echo "$id ${EPOCHREALTIME/./}" >>acknowledged.txt
  done
}

count() { awk 'END { print NR }' "$1"; }
has_lines() { [ "$(count "$1")" -ge "$2" ]; }
acknowledged() { cut -d' ' -f1 acknowledged.txt | sort; }
more_payments() { await has_lines acknowledged.txt $(($(count acknowledged.txt) + 50)); }

find_leader() {
  leader=$(command "$program" status 2>/dev/null | awk -v group="$1" '$1 == group && $3 == "leader" { node = $2 } END { print node }') || true
  [ -n "$leader" ]
}

# Begins a move, kills the leader of a group, and sees the move through.
move_and_kill() {
  await find_leader "$1"
  drachma "${@:2}" --rate 1KiB --detach
  drachma node fail "$leader"
  drachma "${@:2}"
  drachma node start "$leader"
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

# The shards and the opening accounts.
data_set() {
  printf '[data_set]\naccounts = %s\ninitial_balance = %s\n[placement]\nshards = 24\n' $accounts $opening
}

# Writes the ids of all payments to sent.txt, and of those that the new cluster has to restored.txt.
list_restored() {
  cut -d, -f1 sent.csv | sort >sent.txt
  quietly --config new.toml changes --output json >changes.jsonl
  grep -Eo '"id":"[0-9a-f]{32}"' changes.jsonl | cut -d'"' -f4 | sort -u | comm -12 - sent.txt >restored.txt
}

# Checks that the new cluster has all payments whose ids are in a file. The second argument says which those are.
check_restored() {
  [ -s "$1" ] || fail "there are no payments $2"
  comm -23 "$1" restored.txt >missing.txt
  [ ! -s missing.txt ] || fail "$(count missing.txt) payments $2 are missing; see missing.txt"
  echo "All $(count "$1") payments $2 are there"
}

# Sends the payments in a file again. Then the new cluster must have every payment that was ever sent, once.
retry() {
  { echo id,from,to,amount && cat "$1"; } >retry.csv
  drachma --config new.toml run retry.csv --clients 64 --deadline 60s | sed -n '1p; /^[0-9]* rows/,$p; /^error/p'
  check_balances sent.txt
  drachma --config new.toml cluster audit
  echo "Every payment was made exactly once, and the audit is clean"
}

[ -z "$(ls -A)" ] || fail "run this in an empty directory"
touch sent.csv acknowledged.txt

stop() {
  kill_jobs ${running[@]+"${running[@]}"}
  command "$program" down >/dev/null 2>&1 || true
  command "$program" --config new.toml down >/dev/null 2>&1 || true
}
trap stop EXIT
# With this trap, a command that is starting a node finishes before `stop` runs.
trap 'exit 130' HUP INT TERM
