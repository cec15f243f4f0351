#!/usr/bin/env bash
# Measures named payments over HTTP with a load generator that this project did not write, and compares builds with each
# other and with PostgreSQL. Needs wrk, curl and jq.
#
#   bench/payments.sh singles DRACHMA...        one payment per request
#   bench/payments.sh batches DRACHMA...        1,000 payments per request
#   bench/payments.sh ceiling DRACHMA...        as `batches`, and calculates the throughput with a core for each thread
#   bench/payments.sh instructions DRACHMA...   as `singles`, but counts the instructions of all nodes. Needs valgrind
#
# Each payment has two random accounts out of 10,000, and an overdraft check. The clients are spread over three nodes,
# which all groups share. The builds take turns, and each run has a new cluster. The last lines have the medians.
#
# PAYMENT           `ordinary` (the default): a random UUID as key, a reference, and three entries of metadata
#                   `uuid`: only the UUID
#                   `home`: only a key that ends in the payer
# POSTGRES=1        `singles` also runs in PostgreSQL, which likewise syncs two of three copies. Needs root
# GROUP_COUNTS      the numbers of groups ("1"; for `ceiling` "1 3 8", of which the first is the reference)
# SECS, ROUNDS      the length of a run (10), and how often each is repeated (5)
# CLIENTS           the number of connections (64; with batches 4)
# HTTP_THREADS      sets `[http] threads`
# THREAD_PER_GROUP  sets `[limits] thread_per_group`
# PORT              all ports are near this one (18101)
set -euo pipefail
fail() { echo "$*" >&2; exit 1; }
usage() { sed -n '5,/^set /s/^# \?//p' "$0" >&2; exit 2; }
[ $# -ge 2 ] || usage
mode=$1
case $mode in
  singles | instructions) batch=1 ;;
  batches) batch=1000 ;;
  # Several HTTP threads have a name that tells them from those of the groups.
  ceiling) batch=1000 THREAD_PER_GROUP=true HTTP_THREADS=2 GROUP_COUNTS=${GROUP_COUNTS:-1 3 8} ;;
  *) usage ;;
esac
: "${PAYMENT:=ordinary}" "${POSTGRES:=0}" "${GROUP_COUNTS:=1}" "${SECS:=10}" "${ROUNDS:=5}" "${PORT:=18101}"
: "${CLIENTS:=$((batch == 1 ? 64 : 4))}"
[[ $PAYMENT =~ ^(ordinary|uuid|home)$ ]] || usage
[[ $POSTGRES != 1 || ($mode = singles && $EUID = 0) ]] || fail 'POSTGRES=1 needs the mode "singles", and root'
mapfile -t builds < <(realpath "${@:2}")
load_script=$(realpath "$(dirname "$0")/payments.lua")
pg_port=$((PORT + 20))
work=$(mktemp -d)
chmod 755 "$work"
cd "$work"

pg_programs=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
pg() { setpriv --reuid=postgres --regid=postgres --clear-groups "$pg_programs/$1" "${@:2}"; }
nodes() { pgrep -f "node .*$work/data" || true; }
clean_up() {
  set +e
  for node in $(nodes); do kill -9 "$node"; done
  for server in pg/*/; do pg pg_ctl -D "$server" -m immediate stop; done &>/dev/null
  rm -rf "$work"
}
trap clean_up EXIT

drachma() { "$who" "$@" &>command.log || fail "drachma $*: $(cat command.log)"; }
address() { echo "127.0.0.1:$((PORT - $1))"; } # NODE-NUMBER
api() { curl -sS --fail-with-body "${headers[@]}" "http://$(address 1)/v1/$1" "${@:2}"; }
record() { printf '%s\t%s\t%s\t%s\n' "$who" "groups=$groups" "$1" "$2" | tee -a figures; } # WHAT VALUE

jq -nc 'range(0; 10000; 1000) | {transactions: [range(.; . + 1000) | "customer:\(.)" | {id: "open@978:\(.)",
  create: [{ledger: "EUR", name: .}], transfers: [{ledger: "EUR", from: "bank", to: ., amount: "1000000.00"}]}]}' |
  split -l 1 - accounts-

start_cluster() {
  {
    printf 'cluster = { name = "payments", base_port = %d }\nplacement.mode = "hash"\ntls = {}\n' "$PORT"
    [ "$mode" != instructions ] || echo 'timers = { heartbeat = "1s", leader_timeout = "10s" }'
    # Heartbeats cost time per second, not per payment, so on a slow machine they would distort the ceiling.
    [ "$mode" != ceiling ] || echo 'timers = { heartbeat = "500ms", leader_timeout = "3s" }'
    [ -z "${HTTP_THREADS:-}" ] || echo "http.threads = $HTTP_THREADS"
    [ -z "${THREAD_PER_GROUP:-}" ] || echo "limits.thread_per_group = $THREAD_PER_GROUP"
    printf '[[node]]\nid = "n%d"\n' 1 2 3
    printf '[[group]]\nid = "g%d"\nnodes = ["n1", "n2", "n3"]\n' $(seq "$groups")
  } >cluster.toml
  drachma up --detach
  if [ "$mode" = ceiling ]; then
    # Leaders on one node would not have to encode and encrypt their messages to each other.
    for group in $(seq "$groups"); do drachma leader move "g$group" "n$(((group - 1) % 3 + 1))"; done
  fi
  headers=(-H "Authorization: Bearer $(cat data/tls/owner.token)")
  headers+=(-H 'Content-Type: application/json' -H 'Prefer: wait=30')
  api ledgers/EUR -X PUT -d '{"number":978,"scale":2}' >/dev/null
  api ledgers/EUR/accounts/bank -X PUT -d '{"rule":"none"}' >/dev/null
  for file in accounts-*; do
    api batch -d "@$file" -o opened
    grep -q '"committed":1000' opened || fail "cannot open the accounts: $(head -c 1000 opened)"
  done
}

# Sets `paid`, `rate`, and the latencies `p50` and `p99` of the slowest node.
pay() {
  local node connections generators=()
  for ((node = 1; node <= 3 && node <= CLIENTS; node++)); do
    connections=$(((CLIENTS + 3 - node) / 3))
    # A run of batches ends itself, after the last response.
    wrk -t 1 -c "$connections" -d "$((batch == 1 ? SECS : SECS + 60))s" --timeout 60s "${headers[@]}" \
      -s "$load_script" "http://$(address "$node")" \
      -- "$PAYMENT" "$batch" "$SECONDS$node" "$SECS" "$connections" >"wrk-$node" &
    generators+=($!)
  done
  for generator in "${generators[@]}"; do wait "$generator"; done
  read -r paid rate p50 p99 < <(awk 'function max(a, b) { return a > b ? a : b }
    $1 == "paid" { paid += $2; seconds = max(seconds, $3); p50 = max(p50, $4); p99 = max(p99, $5) }
    END { print paid, int(paid / seconds), p50, p99 }' wrk-*)
  [ "$paid" -gt 0 ] || fail "no payment has committed: $(cat wrk-*)"
}

# Prints each thread of the nodes: its id, its name, and its processor time in nanoseconds.
threads() {
  for node in $(nodes); do
    for task in "/proc/$node"/task/*; do
      # The thread may have ended.
      { read -r name _ <"$task/comm" && read -r time _ <"$task/schedstat"; } 2>/dev/null || continue
      [ "${task##*/}" != "$node" ] || name=main
      echo "${task##*/} $name $time"
    done
  done
}

# The time for a payment of the busiest thread that `grep` selects with these arguments, on any node.
busiest() { { grep -E "$@" spent || true; } | awk '$2 > most { most = $2 } END { printf "%.2f", most }'; }

record_serial_times() {
  # Up to version 0.3.0, the groups' threads have the names that Actix gives them.
  local own='g[1-9]|actix'
  [ "$groups" -gt 1 ] || own+='|main'
  for group in $(grep -oE '^g[1-9][0-9]*' spent | sort -uV); do
    [ "$groups" -eq 1 ] || record "$group-thread-us" "$(busiest "^$group\b")"
  done
  record group-thread-us "$(busiest "^($own)")"
  # The HTTP threads are no limit, because their number grows with the cores.
  record shared-thread-us "$(busiest -v "^($own|http)")"
  sort -k 2gr spent | awk '!seen[$1]++ && $2 >= 0.5 { all = all sprintf(" %s=%.1f", $1, $2) } END { print "threads:" all }'
}

time_payments() {
  threads >before
  pay
  threads | awk -v paid="$paid" 'NR == FNR { before[$1] = $3; next } { print $2, ($3 - before[$1]) / paid / 1e3 }' \
    before - >spent
  record per-second "$rate"
  record p50-ms "$p50"
  record p99-ms "$p99"
  record nodes-cpu-us "$(awk '{ sum += $2 } END { printf "%.1f", sum }' spent)"
  record peak-memory-mib "$(for node in $(nodes); do grep VmHWM "/proc/$node/status"; done |
    awk '$2 > most { most = $2 } END { print int(most / 1024) }')"
  if [ "$mode" = ceiling ]; then record_serial_times; else record busiest-thread-us "$(busiest .)"; fi
  drachma cluster audit
  # A build that collects a profile for the compiler writes it only if it exits normally.
  drachma down
}

count_instructions() {
  drachma down
  for node in 1 2 3; do
    valgrind --tool=callgrind --instr-atstart=no --callgrind-out-file="counts-$node" "$who" node --id "n$node" \
      --data "$work/data" --config data/cluster.toml --http "$(address "$node")" &>"n$node.log" &
    disown
  done
  for node in 1 2 3; do
    curl -sf "${headers[@]}" "http://$(address "$node")/v1/ledgers/EUR/accounts/bank" \
      --retry 120 --retry-delay 1 --retry-all-errors >/dev/null
  done
  # The first run only lets the nodes finish their start.
  pay
  for node in $(nodes); do vgdb --pid="$node" instrumentation on; done &>/dev/null
  pay
  for node in $(nodes); do vgdb --pid="$node" dump; done &>/dev/null
  record instructions "$(awk -v paid="$paid" '$1 == "totals:" { sum += $2 } END { printf "%d", sum / paid }' counts-*.1)"
  for node in $(nodes); do
    kill -9 "$node"
    tail --pid="$node" -s 0.1 -f /dev/null
  done
  rm counts-*
}

start_postgres() {
  install -d -o postgres pg
  pg initdb -A trust -U bench --locale=C -E UTF8 -D pg/primary >/dev/null
  printf '%s\n' "listen_addresses = '127.0.0.1'" "unix_socket_directories = ''" "shared_buffers = '256MB'" "max_connections = 300" \
    "synchronous_standby_names = 'ANY 1 (s1, s2)'" >>pg/primary/postgresql.conf
  start() { pg pg_ctl -w -D "pg/$1" -l "pg/$1.log" -o "-p $2 -c cluster_name=$1" start >/dev/null; }
  start primary "$pg_port"
  for standby in 1 2; do
    pg pg_basebackup -h 127.0.0.1 -p "$pg_port" -U bench -c fast -R -D "pg/s$standby"
    start "s$standby" $((pg_port + standby))
  done
  pg psql -q -h 127.0.0.1 -p "$pg_port" -U bench postgres <<'END'
CREATE TABLE account (name text PRIMARY KEY, balance numeric NOT NULL CHECK (balance >= 0));
CREATE TABLE payment (key text PRIMARY KEY, payer text NOT NULL, payee text NOT NULL, amount numeric NOT NULL,
                      reference text, metadata jsonb, at timestamptz NOT NULL DEFAULT now());
CREATE INDEX ON payment (payer, at);
CREATE INDEX ON payment (payee, at);
CREATE INDEX ON payment (reference) WHERE reference IS NOT NULL;
CREATE INDEX ON payment USING gin (metadata jsonb_path_ops) WHERE metadata IS NOT NULL;
INSERT INTO account SELECT 'customer:' || n, 1000000 FROM generate_series(0, 9999) n;
-- The rows are locked in the order of their names, so that payments cannot deadlock.
CREATE FUNCTION pay(key text, payer text, payee text, amount numeric, reference text, metadata jsonb)
RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO payment VALUES (key, payer, payee, amount, reference, metadata);
  UPDATE account SET balance = balance + CASE WHEN payer < payee THEN -amount ELSE amount END WHERE name = least(payer, payee);
  UPDATE account SET balance = balance + CASE WHEN payer < payee THEN amount ELSE -amount END WHERE name = greatest(payer, payee);
END $$;
END
  local key="gen_random_uuid()::text" texts="NULL, NULL"
  [ "$PAYMENT" != home ] || key="'order-' || :order || '@978:' || 'customer:' || :payer"
  [ "$PAYMENT" != ordinary ] ||
    texts="'INV-' || :invoice, jsonb_build_object('order', '' || :invoice, 'merchant', 'shop-' || :payee, 'channel', 'web')"
  cat >pay.sql <<END
\set payer random(0, 9999)
\set payee (:payer + random(1, 9999)) % 10000
\set order random(1, 4000000000000000000)
\set invoice random(1, 2000000000)
SELECT pay($key, 'customer:' || :payer, 'customer:' || :payee, 1.00, $texts);
END
}

time_postgres() {
  local who=PostgreSQL groups=1
  pg pgbench -n -M prepared -h 127.0.0.1 -p "$pg_port" -U bench -c "$CLIENTS" -T "$SECS" -f pay.sql postgres >pgbench.log
  record per-second "$(awk '$1 == "tps" { print int($3) }' pgbench.log)"
}

[ "$POSTGRES" != 1 ] || start_postgres
for ((round = 0; round < ROUNDS; round++)); do
  for groups in $GROUP_COUNTS; do
    for turn in "${!builds[@]}"; do
      who=${builds[(round + turn) % ${#builds[@]}]}
      start_cluster
      if [ "$mode" = instructions ]; then count_instructions; else time_payments; fi
      rm -r data
      # Otherwise the next run's syncs would wait for this one's files.
      sync -f .
    done
  done
  [ "$POSTGRES" != 1 ] || time_postgres
done

# Ratios are taken within each round, because a machine's speed drifts.
jq -Rnr --arg first "${builds[0]}" --arg reference "groups=${GROUP_COUNTS%% *}" '
  def median: sort | .[length / 2 | floor];
  def ratio(a; b): [a, b] | transpose | map(.[0] / .[1]) | median * 100 | round / 100;
  # The time of the thread that limits throughput, if the work of the shared threads is split among sets of nodes.
  def serial($sets): [.["group-thread-us"], (.["shared-thread-us"] | map(. / $sets))] | transpose | map(max);

  reduce (inputs | split("\t")) as [$who, $groups, $what, $value] ({}; .[$who][$groups][$what] += [$value | tonumber])
  | . as $all
  | keys_unsorted[] as $who | .[$who] | keys_unsorted[] as $groups | .[$groups]
  | (to_entries[]
     | def against($other; $values): if $values and $who != $other and $who != "PostgreSQL"
         then ", \(ratio(.value; $values)) times \($other)" else "" end;
       "median: \($who) \($groups) \(.key) \(.value | median)"
       + against($first; $all[$first][$groups][.key]) + against("PostgreSQL"; $all.PostgreSQL["groups=1"][.key])),
    (select(has("group-thread-us"))
     | ($all[$first][$reference] | serial(1)) as $base
     | "calculated ceiling: \($who) \($groups) \(ratio($base; serial($groups | ltrimstr("groups=") | tonumber))) on separate"
       + " nodes, \(ratio($base; serial(1))) on the same nodes, relative to \($first) \($reference)")' figures
