#!/usr/bin/env bash
# A group loses two of its three disks under load, and the cluster is recovered from the rest. Run it in an empty directory.
#
# Three clerks pay, and write down what they send and what is acknowledged, while shards and accounts move and leaders are killed.
# n3 stops, so its replica of g3 falls behind. Then the other two disks of g3 are destroyed. The surviving disks are merged, and
# restored from three groups into two. The exit status is 0 only if the new cluster has every payment that the recovery promises,
# resending from the report's date gives the balances of the clerks' own books, the audit is clean, and the old nodes refuse to start.
#
#   DRACHMA     the program (default: drachma)
#   BASE_PORT   the first of 5 free ports (default: 7101)
set -euo pipefail

# shellcheck source=examples/clerks.sh
source "$(dirname "${BASH_SOURCE[0]}")/clerks.sh"

# Shows a command, and runs it. It must fail, and point to the runbook.
refused() {
  printf '$ drachma %s\n' "$*"
  ! timeout 60 "$program" "$@" 2>&1 | tee refused.txt || fail "drachma $* has succeeded"
  grep -q docs/operations/recover.md refused.txt || fail "drachma $* does not point to the runbook"
}

{
  shape 2
  printf '[[node]]\nid = "n%s"\n' 4 5
  printf '[[group]]\nid = "g3"\nnodes = ["n3", "n4", "n5"]\n'
  data_set
} >cluster.toml
shape 2 | sed '/^name/a data_dir = "new-data"' >shape.toml

echo "# Three groups under load. g1 and g2 are on n1 to n3, g3 is on n3 to n5"
drachma up --detach
for n in 1 2 3; do background clerk $n >"clerk$n.log" 2>&1; done
more_payments

printf '\n# Shards and accounts move, and the leaders of a source and a target are killed\n'
move_and_kill g1 shard move s0-s2 g2
move_and_kill g3 account move $(seq 30) g3
for group in g1 g2; do quietly db $group; done | awk '{ print $1 }' >healthy.txt

printf '\n# n3 stops, and the clerks pay on. Then n4 and n5 die, with their disks\n'
drachma node stop n3
more_payments
more_payments
# A read waits for the payments in doubt, so afterwards the healthy groups have applied their sides of these payments.
acknowledged >applied.txt
quietly balance $(seq $accounts) >/dev/null
drachma node fail n4,n5
echo '$ rm -r data/n4 data/n5'
rm -r data/n4 data/n5
refused status

printf '\n# Everything stops. The surviving disks are collected and merged\n'
kill_jobs "${running[@]}"
running=()
drachma down
drachma backup recover collect --data data salvage --yes
drachma backup recover merge salvage --yes

printf '\n# The old nodes refuse to start\n'
refused node --id n3
refused up --detach

printf '\n# The result is restored into two groups\n'
drachma --config shape.toml backup restore salvage/backup --prepare new.toml
drachma --config new.toml backup restore salvage/backup
drachma --config new.toml up --detach

printf '\n# What has come back, before any retry\n'
list_restored
date=$(tail -n 1 salvage/report.jsonl | grep -Eo '"resend_from_us":[0-9]+' | cut -d: -f2) || fail "the report has no date"
awk -v date="$date" '$2 < date { print $1 }' acknowledged.txt | sort >early.txt
check_restored early.txt "that were acknowledged before the report's date"
sed -nE '/"kind":"left_out"/s/.*"id":"([0-9a-f]+)".*/\1/p' salvage/report.jsonl | sort >left-out.txt
[ -z "$(comm -12 left-out.txt restored.txt)" ] || fail "a payment that the report lists as left out is there"
awk -F, 'NR == FNR { healthy[$1]; next } $2 in healthy || $3 in healthy { print $1 }' healthy.txt sent.csv |
  sort | comm -12 - applied.txt | comm -23 - left-out.txt >promised.txt
check_restored promised.txt "that a healthy group had applied, and that the report does not list"
check_balances restored.txt
acknowledged | comm -23 - restored.txt >lost.txt
[ -s lost.txt ] || fail "the late payments within g3 cannot have survived"
echo "$(count lost.txt) acknowledged payments were lost with the two disks"

printf '\n# The clerks resend every payment that was not acknowledged before that date\n'
grep -vFf early.txt sent.csv >late.csv
retry late.csv
