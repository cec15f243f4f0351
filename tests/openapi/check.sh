#!/usr/bin/env bash
# Starts a cluster, and has Schemathesis look for responses that contradict its OpenAPI document.
#
#   tests/openapi/check.sh DRACHMA [OPTION...]   the options go to `schemathesis run`, such as --seed 7
#
# SCHEMATHESIS is the program, EXAMPLES the number of random requests per operation, and BASE_PORT the node's port.
set -euo pipefail
drachma=$(realpath "$1") here=$(realpath "$(dirname "$0")") port=${BASE_PORT:-9451}
shift
directory=$(mktemp -d)
cd "$directory"
trap '"$drachma" down >/dev/null 2>&1 || true; rm -rf "$directory"' EXIT

cat >cluster.toml <<END
[cluster]
base_port = $port
[[node]]
id = "n1"
[[group]]
id = "g1"
nodes = ["n1"]
[[group]]
id = "g2"
nodes = ["n1"]
[tls]
mode = "required"
END
"$drachma" access cert create >/dev/null
# Random amounts may exceed the owner's bound.
sed -i 's/max_amount = ".*"/max_amount = "unlimited"/' data/tls/access.toml
"$drachma" up --detach >/dev/null
api=http://127.0.0.1:$((port - 1))/v1 token="Authorization: Bearer $(cat data/tls/owner.token)"

send() {
  curl --silent --show-error --fail --output /dev/null --request "$1" "$api/$2" --header "$token" --header 'Prefer: wait=30' \
    --header 'Content-Type: application/json' --header "Idempotency-Key: ${4:-}" --data "$3"
}
leg='{"ledger":"EUR","from":"customer:alice","to":"seller:bob","amount":"20.00"}'
send PUT ledgers/EUR '{"number":978,"scale":2}'
send PUT ledgers/EUR/accounts/bank '{"rule":"none"}'
send PUT ledgers/EUR/accounts/customer:alice '{"rule":"none"}'
send PUT ledgers/EUR/accounts/seller:bob '{}'
send POST transactions "{\"transfers\":[$leg],\"reference\":\"inv-88\",\"metadata\":{\"basket\":\"b7\"}}" order-4711
send POST transactions "{\"transfers\":[$leg],\"hold\":{\"seconds\":3600}}" auth-9
cluster=$(curl --silent --include "$api/health" | tr -d '\r' | grep -i '^drachma-cluster:')

PYTHONDONTWRITEBYTECODE=1 SCHEMATHESIS_HOOKS=$here/hooks.py "${SCHEMATHESIS:-schemathesis}" --config-file "$here/schemathesis.toml" run "$api/openapi.json" --checks all \
  --header "$token" --header "$cluster" --request-timeout 40 --max-response-time 40 --max-examples "${EXAMPLES:-10}" \
  --suppress-health-check all --generation-database none "$@"
"$drachma" cluster audit >/dev/null
