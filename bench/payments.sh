#!/usr/bin/env bash
# Measures named payments over HTTP with a load generator that this project did not write, and compares builds with each other and
# with PostgreSQL. Needs wrk, curl and jq.
#
#   bench/payments.sh singles DRACHMA...        one payment per request; then the same in PostgreSQL, with pgbench. Needs root
#   bench/payments.sh batches DRACHMA...        1,000 payments per request
#   bench/payments.sh instructions DRACHMA...   as `singles`, but counts the instructions of all nodes. Needs valgrind
#
# Each payment has a text key, two named accounts out of 10,000, and an overdraft check. Both systems keep three copies, and sync two
# before they answer. The builds take turns, and each run has a new cluster. The last lines have the medians.
#
# SECS (10) is the length of a run, ROUNDS (5) their number, and CLIENTS (64, for batches 4) the number of connections.
# GROUP_COUNT (1) groups share the three nodes. HTTP_THREADS sets `[http] threads`. The ports are
# near PORT (18101).
set -euo pipefail
[[ $# -ge 2 && $1 =~ ^(singles|batches|instructions)$ ]] || { sed -n 's/^#   /usage: /p' "$0" >&2; exit 2; }
mode=$1
mapfile -t builds < <(realpath "${@:2}")
[ "$mode" = batches ] && batch=1000 clients=4 || batch=1 clients=64
: "${SECS:=10}" "${ROUNDS:=5}" "${CLIENTS:=$clients}" "${GROUP_COUNT:=1}" "${PORT:=18101}"
url=http://127.0.0.1:$((PORT - 1)) pg_port=$((PORT + 20))
work=$(mktemp -d)
chmod 755 "$work"
cd "$work"

pg_programs=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
pg() { setpriv --reuid=postgres --regid=postgres --clear-groups "$pg_programs/$1" "${@:2}"; }
nodes() { pgrep -f "node .*$work/data" || true; }
stop_nodes() { for node in $(nodes); do kill -9 "$node"; tail --pid="$node" -s 0.1 -f /dev/null; done; rm -rf data; }
trap 'set +e; stop_nodes; for it in pg/*/; do pg pg_ctl -D "$it" -m immediate stop; done &>/dev/null; rm -rf "$work"' EXIT

cat >pay.lua <<'END'
local batch, run, sent, threads = tonumber(os.getenv("BATCH")), os.getenv("RUN"), 0, {}
local function payment()
  sent = sent + 1
  local from = math.random(0, 9999)
  local to = (from + math.random(1, 9999)) % 10000
  return "order-" .. run .. "-" .. sent .. "@978:customer:" .. from,
    '"transfers":[{"ledger":"EUR","from":"customer:' .. from .. '","to":"customer:' .. to .. '","amount":"1.00"}]}'
end
function request()
  if batch == 1 then
    local name, rest = payment()
    wrk.headers["Idempotency-Key"] = name
    return wrk.format("POST", "/v1/transactions", nil, "{" .. rest)
  end
  local items = {}
  for index = 1, batch do
    local name, rest = payment()
    items[index] = '{"id":"' .. name .. '",' .. rest
  end
  return wrk.format("POST", "/v1/batch", nil, '{"transactions":[' .. table.concat(items, ",") .. "]}")
end
-- A batch has status 200 even if some of its payments fail.
if batch > 1 then
  function response(_, _, body) committed = (committed or 0) + (body:match('"committed":(%d+)') or 0) end
end
function setup(thread) table.insert(threads, thread) end
function done(summary, latency)
  local paid = batch > 1 and threads[1]:get("committed") or summary.requests - summary.errors.status
  io.write(string.format("paid %d %f %.2f %.2f\n", paid, summary.duration / 1e6, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3))
end
END

api() { curl -sS --fail-with-body "${headers[@]}" "$url/v1/$1" "${@:2}"; }

start_cluster() {
  {
    printf 'cluster = { name = "payments", base_port = %d }\nplacement.mode = "hash"\ntls = {}\n' "$PORT"
    [ "$mode" != instructions ] || echo 'timers = { heartbeat = "1s", leader_timeout = "10s" }'
    printf '[[node]]\nid = "n%d"\n' 1 2 3
    printf '[[group]]\nid = "g%d"\nnodes = ["n1", "n2", "n3"]\n' $(seq "$GROUP_COUNT")
  } >cluster.toml
  if [ -n "${HTTP_THREADS:-}" ]; then
    printf '[http]\nthreads = %d\n' "$HTTP_THREADS" >>cluster.toml
  fi
  "$drachma" up --detach >/dev/null
  headers=(-H "Authorization: Bearer $(cat data/tls/owner.token)" -H 'Content-Type: application/json' -H 'Prefer: wait=30')
  api ledgers/EUR -X PUT -d '{"number":978,"scale":2}' >/dev/null
  api ledgers/EUR/accounts/bank -X PUT -d '{"rule":"none"}' >/dev/null
  for first in $(seq 0 500 9999); do
    jq -nc --argjson first "$first" '{transactions: [range($first; $first + 500) | "customer:\(.)" | {id: "open-\(.)",
      create: [{ledger: "EUR", name: .}], transfers: [{ledger: "EUR", from: "bank", to: ., amount: "1000000.00"}]}]}' |
      api batch -d @- | jq -e '.committed == 500' >/dev/null
  done
}

# Sets `paid`, `seconds`, and the latencies `p50` and `p99`.
pay() {
  BATCH=$batch RUN=$SECONDS wrk -t 1 -c "$CLIENTS" -d "${SECS}s" --timeout 60s "${headers[@]}" -s pay.lua "$url" >wrk.log
  read -r _ paid seconds p50 p99 < <(grep '^paid' wrk.log)
  [ "$paid" -gt 0 ] || { cat wrk.log >&2; echo "no payment has committed" >&2; exit 1; }
}

# Each thread of the nodes, with its processor time in nanoseconds.
threads() { for node in $(nodes); do grep -sH '' "/proc/$node"/task/*/schedstat || true; done | sed 's/:/ /' | cut -d ' ' -f 1,2 | sort; }

record() { echo "$*" | tee -a figures; } # WHO WHAT VALUE

time_payments() { # WHO
  threads >before
  pay
  record "$1" per-second "$(jq -n "$paid / $seconds | round")"
  record "$1" p50-ms "$p50"
  record "$1" p99-ms "$p99"
  threads | join before - | awk -v paid="$paid" '{ print ($3 - $2) / paid / 1e3 }' | sort -g >spent
  record "$1" nodes-cpu-us "$(awk '{ sum += $1 } END { printf "%.1f", sum }' spent)"
  record "$1" busiest-thread-us "$(awk 'END { printf "%.1f", $1 }' spent)"
  [ "$mode" != batches ] || record "$1" history-bytes $(($(du -sb data/n1/history | cut -f 1) / paid))
  "$drachma" cluster audit >audit.log || { cat audit.log >&2; exit 1; }
}

count_instructions() { # WHO
  "$drachma" down >/dev/null
  for id in n1 n2 n3; do
    valgrind --tool=callgrind --instr-atstart=no --callgrind-out-file="counts-$id" "$drachma" node --id $id --data "$work/data" \
      --config data/cluster.toml $([ $id != n1 ] || echo --http "${url#http://}") &>"$id.log" &
    disown
  done
  api ledgers/EUR/accounts/bank --retry 120 --retry-delay 1 --retry-all-errors &>/dev/null
  # The first run only lets the nodes finish their start.
  pay
  for node in $(nodes); do vgdb --pid="$node" instrumentation on; done &>/dev/null
  pay
  for node in $(nodes); do vgdb --pid="$node" dump; done &>/dev/null
  record "$1" instructions "$(awk -v paid="$paid" '$1 == "totals:" { sum += $2 } END { printf "%d", sum / paid }' counts-*.1)"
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
                      at timestamptz NOT NULL DEFAULT now());
CREATE INDEX ON payment (payer, at);
CREATE INDEX ON payment (payee, at);
INSERT INTO account SELECT 'customer:' || n, 1000000 FROM generate_series(0, 9999) n;
-- The rows are locked in the order of their names, so that payments cannot deadlock.
CREATE FUNCTION pay(key text, payer text, payee text, amount numeric) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO payment VALUES (key, payer, payee, amount);
  UPDATE account SET balance = balance + CASE WHEN payer < payee THEN -amount ELSE amount END WHERE name = least(payer, payee);
  UPDATE account SET balance = balance + CASE WHEN payer < payee THEN amount ELSE -amount END WHERE name = greatest(payer, payee);
END $$;
END
  cat >pay.sql <<'END'
\set payer random(0, 9999)
\set payee (:payer + random(1, 9999)) % 10000
\set key random(1, 4000000000000000000)
SELECT pay('order-' || :key, 'customer:' || :payer, 'customer:' || :payee, 1.00);
END
}

[ "$mode" != singles ] || start_postgres
for ((round = 0; round < ROUNDS; round++)); do
  for turn in "${!builds[@]}"; do
    drachma=${builds[(round + turn) % ${#builds[@]}]}
    start_cluster
    if [ "$mode" = instructions ]; then count_instructions "$drachma"; else time_payments "$drachma"; fi
    stop_nodes
    # Otherwise the next run's syncs would wait for this one's files.
    sync
  done
  [ "$mode" != singles ] || record PostgreSQL per-second "$(pg pgbench -n -M prepared -h 127.0.0.1 -p "$pg_port" -U bench \
    -c "$CLIENTS" -T "$SECS" -f pay.sql postgres | awk '$1 == "tps" { print int($3) }')"
done

# Ratios are taken within each round, because a machine's speed drifts.
[ "$mode" = singles ] && base=PostgreSQL || base=${builds[0]}
jq -Rnr --arg base "$base" 'def median: sort | .[length / 2 | floor];
  reduce (inputs | split(" ")) as $it ({}; .[$it[-2]][$it[:-2] | join(" ")] += [$it[-1] | tonumber])
  | to_entries[] | .key as $what | .value[$base] as $others | .value | to_entries[]
  | "median: \(.key) \($what) \(.value | median)" +
    if $others and .key != $base then ", \([.value, $others] | transpose | map(.[0] / .[1]) | median * 100 | round / 100) times \($base)" else "" end' figures
