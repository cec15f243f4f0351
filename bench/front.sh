#!/usr/bin/env bash
# Counts the instructions of the HTTP API's thread in a real node, for bench/cost.sh. Needs valgrind and curl.
#
#   bench/front.sh PATH-OF-DRACHMA
#
# `front` is a named payment of one leg, `front-batch` one of 1,000 in `POST /batch`, and `front-create` one of 100 accounts that
# a transaction creates. Requests are sent one at a time, so that the counts do not depend on how they meet.
set -euo pipefail
drachma=$(realpath "$1")
work=$(mktemp -d)
cd "$work"
node=
trap 'set +e; [ -z "$node" ] || { kill -9 $node; wait $node; } 2>/dev/null; rm -rf "$work"' EXIT

cat >cluster.toml <<END
cluster.name = "front"
placement.mode = "hash"
timers = { heartbeat = "1s", leader_timeout = "10s" }
tls = {}
http.threads = 1
node = [{ id = "n1" }]
group = [{ id = "g1", nodes = ["n1"] }]
END
url=$("$drachma" up --detach --port 0 | sed -n 's/^HTTP API and console: \([^ ]*\).*/\1/p')
"$drachma" down >/dev/null
valgrind --tool=callgrind --instr-atstart=no --separate-threads=yes --callgrind-out-file=counts \
  "$drachma" node --id n1 --data data --config data/cluster.toml --http "${url#http://}" >node.log 2>&1 &
node=$!
token=$(cat data/tls/owner.token)

request() { # METHOD PATH BODY: prints it as options of curl, with a new key
  printf 'next\nsilent\nshow-error\nfail-with-body\nrequest = %s\nurl = %s\n' "$1" "$url/v1/$2"
  printf 'header = "%s"\n' "Authorization: Bearer $token" "Content-Type: application/json" "Prefer: wait=30"
  printf 'header = "Idempotency-Key: %032x"\n' $((++key))
  [ -z "$3" ] || { echo "$3" >"body-$key"; echo "data = @body-$key"; }
}
send() { # COMMAND...: sends the requests that it prints, on one connection
  "$@" >requests
  tail -n +2 requests | curl --fail-early --config - >responses || { tail -n 3 responses node.log >&2; exit 1; }
}
count() { # COMMAND...: the same, and prints each thread with its instructions
  vgdb --pid=$node zero 2>/dev/null
  send "$@"
  rm -f counts.*
  vgdb --pid=$node dump 2>/dev/null
  grep -H '^totals:' counts.* | sed 's/^counts\.[0-9]*-\([0-9]*\):totals:/\1/'
}

leg() { printf '{"ledger":"EUR","from":"%s","to":"customer:%d","amount":"%s"}' "$@"; }
transfers() { printf '"transfers":['; leg "customer:$(($1 % 100))" $((($1 + 1) % 100)) 0.01; echo ']'; }
list() { for n in $(seq "$2" "$3"); do "$1" "$n"; done | paste -sd ,; } # FUNCTION FIRST LAST
account() { echo "{\"ledger\":\"EUR\",\"name\":\"customer:$1\"}"; }
deposit() { leg bank "$1" 1000.00; echo; }
item() { printf '{"id":"%032x",' $((1 << 40 | $1)); transfers "$1" | tr '\n' '}'; echo; }

ledger() { request PUT ledgers/EUR '{"number":978,"scale":2}'; request PUT ledgers/EUR/accounts/bank '{"rule":"none"}'; }
create() { request POST transactions "{\"create\":[$(list account "$1" $(($1 + 99)))],\"transfers\":[$(list deposit "$1" $(($1 + 99)))]}"; }
payments() { for n in $(seq "$1"); do request POST transactions "{$(transfers "$n")}"; done; }
batch() { request POST batch "{\"transactions\":[$(list item "$1" $(($1 + 999)))]}"; }
health() { for _ in $(seq 200); do request GET health ""; done; }

key=0
curl --silent --fail --retry 120 --retry-delay 1 --retry-all-errors --output /dev/null "$url/v1/health" || { cat node.log >&2; exit 1; }
# Each kind runs once before it is counted, so that caches and buffers are filled.
send ledger
send create 0
send payments 10
send batch 0
vgdb --pid=$node instrumentation on 2>/dev/null

# The binary has no symbols, so the thread is recognised by requests that need no other one.
count health >threads
thread=$(sort -n -k 2 threads | awk 'END { print $1 }')
part() { # NAME NUMBER COMMAND...
  count "${@:3}" >threads
  awk -v thread="$thread" -v name="$1" -v number="$2" '$1 == thread { printf "%s instructions %d\n", name, $2 / number }' threads
}
part front 200 payments 200
part front-batch 1000 batch 1000
grep -q '"committed":1000,' responses || { echo "not all payments of the batch have committed" >&2; exit 1; }
part front-create 100 create 100
