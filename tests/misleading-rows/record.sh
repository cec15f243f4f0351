#!/usr/bin/env bash
# Writes data.tar.gz: a stopped cluster of Drachma 0.2.0 with rows that its own readers cannot get past, a backup and a cursor from
# before them, and the requests. Later versions refuse such requests, so only 0.2.0 can write it. See tests/cluster/releases/misleading.rs.
#
# Usage: record.sh PATH-OF-DRACHMA-0.2.0 [PORT]
# shellcheck source=tests/recording.sh
. "$(dirname "$0")/../recording.sh"

start misleading '[[group]]
id = "g2"
nodes = ["n1"]
[placement]
mode = "range"
ranges = [{ first = 1, last = 10, group = "g1" }, { first = 11, last = 20, group = "g2" }]
[data_set]
accounts = 20
initial_balance = 100'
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
pack backup cursor a1.json
