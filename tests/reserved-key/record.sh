#!/usr/bin/env bash
# Writes data.tar.gz: a stopped cluster of Drachma 0.2.0 with a value in the key of a ledger's chart. Later versions keep it out, so
# only 0.2.0 can write it. See tests/all/releases/reserved.rs.
#
# Usage: record.sh PATH-OF-DRACHMA-0.2.0 [PORT]
set -euo pipefail
old=$(realpath "$1") archive=$(realpath "$(dirname "$0")")/data.tar.gz work=$(mktemp -d)
cd "$work"
trap '"$old" down &> /dev/null || true; rm -rf "$work"' EXIT
cat > cluster.toml <<TOML
[cluster]
name = "reserved"
base_port = ${2:-7101}
[[node]]
id = "n1"
[[group]]
id = "g1"
nodes = ["n1"]
[tls]
mode = "required"
[storage]
segment_bytes = 1048576
TOML
"$old" up --detach
"$old" ledger define EUR --number 978 --scale 2
# \xffdrachma:978/chart
echo '{"operations": [{"put": {"key": {"hex": "ff64726163686d613a3937382f6368617274"}, "value": "planted"}}]}' > put.json
"$old" txn put.json
"$old" down
sed -i '/^base_port/d' cluster.toml
# Certificates would expire, so the test creates its own.
tar -czf "$archive" --owner=0 --group=0 --no-recursion data data/tls --recursion data/tls/access.toml data/n1 cluster.toml put.json
