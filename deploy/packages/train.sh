#!/usr/bin/env bash
# Puts a program under the loads for which the packages are optimised, and audits the books after each.
#
#   deploy/packages/train.sh DRACHMA DRACHMA-BENCH
#
# The compiler optimises code that never runs here for size, so add any load whose speed matters. A process only writes
# its counts if it exits normally.
set -euo pipefail
[ $# -eq 2 ] || { sed -n 's/^#   /usage: /p' "$0" >&2; exit 2; }
root=$(realpath "$(dirname "$0")/../..")
drachma=$(realpath "$1")
bench=$(realpath "$2")
# shellcheck source=../testing.sh
source "$root/deploy/testing.sh"
unset DRACHMA_CONFIG DRACHMA_ENDPOINTS DRACHMA_IDENTITY

work=$(mktemp -d)
cd "$work"
trap 'works "$drachma" down || true; rm -rf "$work"' EXIT

step "Named payments"
export ROUNDS=1 GROUP_COUNTS="1 3"
SECS=12 "$root/bench/payments.sh" singles "$drachma"
SECS=4 PAYMENT=home THREAD_PER_GROUP=true "$root/bench/payments.sh" batches "$drachma"

step "Reads, reports and backups"
"$root/bench/large.py" "$drachma" --sizes 50e3 --accounts 10e3 --months 3 --steps reads reports audit backup verify restore

step "Raw transfers, holds and keys"
cat >cluster.toml <<'END'
cluster.name = "training"
placement.mode = "hash"
data_set = { accounts = 10000, initial_balance = 1000000000000 }
node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }]
group = [{ id = "g1", nodes = ["n1", "n2", "n3"] }, { id = "g2", nodes = ["n1", "n2", "n3"] }]
END
"$drachma" up --detach --port 0
load() { "$bench" run --warmup 0s "$@"; }
load ycsb --clients 64 --duration 1s
load transfer --batch 1 --clients 200 --pending 10 --reads 20 --duration 2s
load transfer --batch 1 --clients 1000 --ids random --duration 3s
# Enough transfers for the nodes to merge their history files.
load transfer --batch 8189 --across 0 --count 1500000
