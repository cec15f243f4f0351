#!/usr/bin/env bash
# Writes data.tar.gz: a stopped cluster of Drachma 0.2.0 with a value in the key of a ledger's chart. Later versions keep it out, so
# only 0.2.0 can write it. See tests/cluster/releases/reserved.rs.
#
# Usage: record.sh PATH-OF-DRACHMA-0.2.0 [PORT]
# shellcheck source=tests/recording.sh
. "$(dirname "$0")/../recording.sh"

start reserved
"$old" ledger define EUR --number 978 --scale 2
# \xffdrachma:978/chart
echo '{"operations": [{"put": {"key": {"hex": "ff64726163686d613a3937382f6368617274"}, "value": "planted"}}]}' > put.json
"$old" txn put.json
pack put.json
