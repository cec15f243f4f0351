#!/usr/bin/env bash
# Writes data.tar.gz: a stopped cluster of Drachma 0.2.0 with rows that its own readers cannot get past, a backup and a cursor from
# before them, and the requests. Later versions refuse such requests, so only 0.2.0 can write it. See tests/all/releases/misleading.rs.
#
# Usage: record.sh PATH-OF-DRACHMA-0.2.0 [PORT]
set -euo pipefail
old=$(realpath "$1") archive=$(realpath "$(dirname "$0")")/data.tar.gz work=$(mktemp -d)
cd "$work"
trap '"$old" down &> /dev/null || true; rm -rf "$work"' EXIT
cat > cluster.toml <<TOML
[cluster]
name = "misleading"
base_port = ${2:-7101}
[[node]]
id = "n1"
[[group]]
id = "g1"
nodes = ["n1"]
[[group]]
id = "g2"
nodes = ["n1"]
[placement]
mode = "range"
ranges = [{ first = 1, last = 10, group = "g1" }, { first = 11, last = 20, group = "g2" }]
[data_set]
accounts = 20
initial_balance = 100
[tls]
mode = "required"
[storage]
segment_bytes = 1048576
TOML
"$old" up --detach
"$old" transfer 1 2 1 --id a0
"$old" backup backup
"$old" changes --output json | tail -1 | cut -d '"' -f 4 | tr -d '\n' > cursor

# twins ID CREDIT AMOUNT DERIVED: pays 1 under the id that the transaction derives, and AMOUNT under the same id.
twins() {
  local leg='{"transfer": {"debit": 1, "credit": '$2', "amount"'
  echo '{"id": "'"$1"'", "operations": ['"$leg"': 1}}, '"$leg: $3"', "id": "'"$4"'"}}]}' > "$1.json"
  "$old" txn "$1.json"
}
twins a1 11 2 d8e6c5dec213d52ebcd38c5e1b1b2588
twins a2 11 1 0583559c0bf62fa2e0ff53e23e84b292
twins a3 2 2 9a2a8f5b6b69f563cd8baeb49771f98f
# A transfer of its own with the id that a later transaction derives.
"$old" transfer 1 11 3 --id 8f37c9bdec5f969f69b259f1667780c6
echo '{"id": "a4", "operations": [{"transfer": {"debit": 1, "credit": 11, "amount": 1}}]}' > a4.json
"$old" txn a4.json
"$old" transfer 1 11 1 --pending --id b1 --expires 3000000d
"$old" transfer void b1 1 11
"$old" transfer 1 2 1 --pending --id b2 --expires 3000000d
"$old" transfer 2 11 5 --id c0

if "$old" backup fresh || "$old" audit; then
  echo "these rows do not stop $old" >&2
  exit 1
fi
"$old" down
sed -i '/^base_port/d' cluster.toml
# Certificates would expire, so the test creates its own.
tar -czf "$archive" --owner=0 --group=0 --no-recursion data data/tls --recursion data/tls/access.toml data/n1 backup cluster.toml cursor a1.json
