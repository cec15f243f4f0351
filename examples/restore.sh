#!/usr/bin/env bash
# A cluster is backed up under load, loses all its disks, and is restored in another shape. Run it in an empty directory.
#
# Three clerks pay, and write down what they send and what is acknowledged. A continuous backup runs while shards and accounts move
# and leaders are killed. After a last backup the clerks pay on, until every node is killed and every disk deleted. The backup of
# three groups is restored into two. The exit status is 0 only if every payment that was acknowledged before the last backup began
# is there, a retry of all payments gives the balances of the clerks' own books, and the audit is clean.
#
#   DRACHMA     the program (default: drachma)
#   BASE_PORT   the first of 3 free ports (default: 7101)
set -euo pipefail

# shellcheck source=examples/clerks.sh
source "$(dirname "${BASH_SOURCE[0]}")/clerks.sh"

{ shape 3 && data_set; } >cluster.toml
shape 2 >shape.toml
(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >backup.key)

echo "# Three groups under load, and a continuous backup"
drachma up --detach
for n in 1 2 3; do background clerk $n >"clerk$n.log" 2>&1; done
drachma backup backups --create --key backup.key
echo '$ drachma backup backups --key backup.key --follow &'
background "$program" backup backups --key backup.key --follow >follow.log 2>&1
await test -e backups/changes/000000000002
more_payments

printf '\n# Shards and accounts move, and the leaders of a source and a target are killed\n'
move_and_kill g1 shard move s0-s2 g2
move_and_kill g3 account move $(seq 30) g3

printf '\n# The continuous backup is killed after its second object. A last run continues it\n'
await test -e backups/changes/000000000003
kill_jobs "${running[3]}"
unset 'running[3]'
more_payments
acknowledged >promised.txt
drachma backup backups --key backup.key | tee backup.txt

printf '\n# The clerks pay on. Then every node dies, and every disk\n'
more_payments
drachma node fail all
kill_jobs "${running[@]}"
running=()
echo '$ rm -r data'
rm -r data

printf '\n# The backup is verified, and restored into two groups\n'
drachma backup verify backups --key backup.key | tee verify.txt
hash=$(awk '/^last hash/ { print $3 }' backup.txt)
grep -Eq "^last hash +$hash\$" verify.txt || fail "the backup does not end with the object that was stored last"
drachma --config shape.toml backup restore backups --key backup.key --prepare new.toml
drachma --config new.toml backup restore backups --key backup.key
drachma --config new.toml up --detach

printf '\n# What has come back, before any retry\n'
list_restored
check_restored promised.txt "that were acknowledged before the last backup began"
check_balances restored.txt
comm -23 sent.txt restored.txt >lost.txt
[ -s lost.txt ] || fail "the payments after the last backup cannot be in it"
echo "$(count lost.txt) later payments are not in the backup"

printf '\n# The clerks retry every payment that they have ever sent\n'
retry sent.csv
