#!/usr/bin/env bash
# A cluster's whole life, on separate hosts, while a shop pays over HTTPS and keeps its own books.
#
#   tests/hosts/life.sh DRACHMA
#
# DRACHMA must obey DRACHMA_NEXT_FORMAT, for the upgrade. The script needs root, jq, Node.js and the built TypeScript client; without them
# it ends with status 77. It leaves nothing behind, except for the logs if it fails.
#
# Read it as an operator's shell on the admin machine. `follow` runs the commands of a guide's section, straight from the page.
# `check` tests a claim, and `shop` talks to the application. `phase` has the longest time, in seconds, that any of the shop's
# tills may go without an answer.

# shellcheck source=tests/hosts/life-rig.sh
source "$(dirname "$0")/life-rig.sh"

phase "Found" 3
follow docs/operations/deploy.md#write-the-configuration
follow docs/operations/deploy.md#create-certificates
issue_https n{1..7}
follow docs/operations/deploy.md#serve-the-http-api
drachma access token create shop --role manager --ledgers 978 --names shop >shop.token
follow docs/operations/deploy.md#open-the-ports
# This defines `put NODE FILE TARGET` and `install_node NODE`.
follow docs/operations/deploy.md#install-the-nodes
follow docs/operations/deploy.md#start-the-cluster
drachma ledger define EUR --number 978 --scale 2
drachma account create 1 2 --rule none
open_shop n1 n2 n3
shop serve 20
json group list | check "one group has all shards" 'map([.group, .shards]) == [["g1", 64]]'
json cluster config check | check "no poster is unbounded" '.[0].warnings == 0'
# The users are in the cluster, so no later phase may need this file's contents.
: >data/tls/access.toml
for node in n1 n2 n3; do put $node data/tls/access.toml access.toml; done
json access status | check "all nodes have the list" 'length == 3 and all(.state == "newest")'

# docs/operations/deploy.md#the-limits-of-a-group. Both settings are far below their defaults, so that this day and that of the damaged
# disks are short.
phase "Fill a group" 3
restart='ssh root@{host} systemctl restart drachma'
printf '\n[limits]\nholds = 1500\n\n[storage]\nscrub_every = "10s"\n' >>cluster.toml
for node in n1 n2 n3; do put $node cluster.toml cluster.toml; done
drachma cluster rolling-restart --command "$restart"
# Another program opens holds, and never ends them.
new_holds() { seq -f "pay bank alice 0.01 --ledger test --hold forever --name payments:$(date +%s%N):%g" "$1" >holds.txt; }
new_holds 1500
exits 1 json shell --identity data/tls/payments.pem <holds.txt | check "its share is full" 'any(.code == "holds_limit")'
# The shop has its own share, so even its new holds continue.
shop serve 20
# docs/operations/runbook.md#space
ledger=$(json ledger list | jq 'select(.name == "test").number')
exits 1 json cluster health | check "health names the limit and the ledger" \
  'all(.problem == "near_limit" and (.detail | endswith("[limits] holds (most are in ledger '"$ledger"')")))'
hold=$(json account holds --ledger "$ledger" | jq -rs '.[0].transaction')
json txn show "$hold" | check "that ledger's holds name their user" 'all(.hold.state == "open" and .by == "payments")'
sed -i 's/^holds = .*/holds = 100000/' cluster.toml
for node in n1 n2 n3; do put $node cluster.toml cluster.toml; done
drachma cluster rolling-restart --command "$restart"
new_holds 300
json shell --identity data/tls/payments.pem <holds.txt | check "all holds fit" 'map(select(.outcome == "committed")) | length == 300'

# docs/operations/upgrade.md#upgrade
phase "Upgrade" 3
(umask 077 && openssl rand -hex 32 >backup.key)
drachma backup /mnt/backups/ledger --create --key backup.key
install /run/new drachma
for host in n1 n2 n3; do
  scp drachma root@$host:/usr/local/bin/drachma.new
  ssh root@$host 'cd /usr/local/bin && chmod 755 drachma.new && cp -p drachma drachma.old && mv drachma.new drachma'
done
json cluster rolling-restart --command "$restart" | check "all nodes were restarted" 'length == 3 and all(.state == "restarted")'
json cluster upgrade status | check "the nodes know format version 4, but the groups keep version 3" 'all(.level == if .node then 4 else 3 end)'
mv drachma $repository/target/release/drachma
drachma backup /mnt/backups/ledger --key backup.key
drachma cluster upgrade finish
json cluster upgrade status | check "all groups have format version 4" 'any(.group == "g1") and all(.level == 4)'

# docs/operations/deploy.md#add-or-retire-machines. The id n4 is left for the machine that replaces n3.
phase "Grow" 3
for node in n5 n6 n7; do
  drachma access cert join $node
  install_node $node
  ssh root@$node "echo 'OPTIONS=--address $node:7101' >> /etc/drachma/node.env && systemctl enable --now drachma"
  until is_up $node; do sleep 1; done
done
drachma group add g2 n5 n6 n7
drachma cluster config export >present.toml && mv present.toml cluster.toml
shop use n1 n2 n3 n5 n6 n7
json group list | check "both groups have half of the shards, and accounts" 'length == 2 and all(.shards == 32 and .accounts > 0)'

# docs/operations/rebalance.md#reshard-by-traffic. A till's customers mostly pay each other, which the planner finds in the history.
phase "Reshard" 3
# With a history this long, `group add` has kept them together already.
drachma account move customer:{0..7}:{0..2} g1 --ledger EUR
drachma account move customer:{0..7}:{3..5} g2 --ledger EUR
shop serve 50
before=$(json reshard plan plan.txt | jq .across_now)
json reshard apply plan.txt | check "all accounts of the plan have moved" 'last | .moved > 0 and .skipped == 0'
json reshard plan again.txt | check "fewer payments cross groups" ".[0].across_now < $before - 0.1"

# docs/operations/scale.md#move-shards
phase "Rebalance" 3
shards=$(json shard list | jq -rs 'map(select(.group == "g1").shard)[:12] | join(",")')
drachma shard move "$shards" g2
json group list | check "the groups are uneven" 'map(.shards) | sort == [20, 44]'
drachma shard balance
json group list | check "the groups are even again" 'map(.shards) == [32, 32]'

phase "Lose a disk" 10
until drachma leader move g1 n2; do sleep 1; done
lose_disk n2
follow docs/operations/deploy.md#replace-a-lost-disk
until drachma leader move g1 n2; do sleep 1; done
json group list | check "n2 leads again, from its new disk" 'any(.group == "g1" and .leader == "n2")'

phase "Lose a machine" 10
until drachma leader move g1 n3; do sleep 1; done
lose_machine n3
follow docs/operations/deploy.md#replace-a-machine
nodes="n1 n2 n4 n5 n6 n7"
shop use $nodes
json group list | check "n4 has the place of n3" 'any(.group == "g1" and (.voters | sort) == ["n1", "n2", "n4"])'
json node list | check "n3 is removed" 'any(.node == "n3" and .state == "removed")'
# docs/operations/security.md#revocation
serial=$(json access cert show data/tls/n3.pem | jq -s '.[0].serial')
drachma access cert revoke n3
[[ $(drachma access export) == *"revoked = [$serial]"* ]] || fail "the list does not revoke the certificate of n3"

# docs/operations/deploy.md#renew-certificates-and-add-users
phase "Renew certificates" 3
drachma access cert renew $nodes owner
issue_https $nodes
for node in $nodes; do
  if presents $node:7101 data/tls/$node.pem || presents $node:7100 https/$node.pem; then fail "$node has no new certificates"; fi
  put $node data/tls/$node.pem node.pem
  put $node https/$node.pem https.pem
done
for node in $nodes; do
  until presents $node:7101 data/tls/$node.pem && presents $node:7100 https/$node.pem; do sleep 1; done
done
echo "ok: all nodes present their new certificates"
drachma access cert show

# docs/operations/security.md#if-a-node-misses-a-change. The shop's token has leaked, and n7 is down when it is revoked.
phase "Revoke a token" 3
leaked=$(json access token list | jq -r 'select(.user == "shop").id')
mv shop.token leaked.token
drachma access token create shop >shop.token
scp shop.token app:/var/shop/
shop use $nodes
ssh root@n7 systemctl stop drachma
exits 3 drachma access token revoke "$leaked"
ssh root@n7 systemctl start drachma
refuse leaked.token n7 n1 n2 n4 n5 n6
until drachma access status; do sleep 1; done

# docs/guides/reports.md#close-a-period. The month ends now, so that it has all of the shop's payments so far.
phase "Close a month" 3
month_end=$(date -u +%FT%TZ) last_day=$(date -u -d '1 hour ago' +%FT%TZ)
month=(--ledger EUR --dates effective --until "$month_end")
rent=(pay rent bank 30.00 --ledger EUR --effective-at "$last_day")
cat >chart.json <<'END'
{"lines": [
  {"label": "Cash", "type": "asset", "match": "bank"},
  {"label": "Deposits", "type": "liability", "match": "customer:*"},
  {"label": "Owed to sellers", "type": "liability", "match": "seller:*"},
  {"label": "Fees", "type": "income", "match": "fees"},
  {"label": "Rent", "type": "expense", "match": "rent"}
]}
END
drachma ledger chart EUR --set chart.json
drachma "${rent[@]}" --name rent-1
shop note rent bank 3000 "$last_day"
json ledger report "${month[@]}" --depth 1 | check "the figures are not final yet" 'last.complete == false'
json ledger close-period EUR --before "$month_end" --yes | check "the month is closed" '.[0] | .closed_before and .totals_kept'
# month_is_closed NAME: also tries a late booking under that name.
month_is_closed() {
  local books recomputed
  exits 1 json "${rent[@]}" --name "$1" | check "a late booking is rejected" '.[0].code == "period_closed"'
  books=$(shop balances "$month_end")
  json ledger report "${month[@]}" --depth 1 | check "the final figures are those of the shop's books: $books" \
    "last.complete and (last.lines | map({(.label): .closing}) | add) == $books"
  recomputed=$(json ledger report "${month[@]}" --recompute | jq -sc .)
  json ledger report "${month[@]}" | check "the kept totals are right, and the chart has every account" \
    ". == $recomputed and (last.lines | length) == 5"
}
month_is_closed rent-2

# docs/operations/backup.md. It continues the backup from before the upgrade.
phase "Back up" 3
acknowledged=$(shop totals | jq .committed)
drachma access cert user backup --role backup
hash=$(json backup /mnt/backups/ledger --key backup.key --identity data/tls/backup.pem | jq .hash)
json backup verify /mnt/backups/ledger --key backup.key |
  check "the backup is complete, and its books are right" ".[0] | .hash == $hash and .checks > 0 and .transactions >= $acknowledged"

# docs/operations/deploy.md#add-or-retire-machines. The first group goes, and the placement group leaves its machines.
phase "Shrink" 3
drachma group remove g1
shop use n5 n6 n7
drachma node remove n1 n2 n4
for node in n1 n2 n4; do ssh root@$node systemctl disable --now drachma; done
drachma cluster config export >present.toml && mv present.toml cluster.toml
json group list | check "g2 has all shards" 'map([.group, .shards]) == [["g2", 64]]'
json node list | check "only three nodes are left" 'map(select(.state != "removed").node) | sort == ["n5", "n6", "n7"]'

# docs/operations/runbook.md#check-a-node. All three disks are damaged at once, but nothing is lost on all of them.
phase "Damage the disks" 10
# Only a long history has files of its own.
{ echo from,to,amount && repeat 600000 1,2,1; } >payments.csv
drachma run payments.csv --clients 256 --deadline 60s --identity data/tls/payments.pem | tail -n 3
# A node repairs its log with a snapshot, which also hands these files to the scrubber.
while true; do
  for node in n5 n6 n7; do damage_log $node; done
  await_repairs
  if have_history n5 n6 n7; then break; fi
done
ssh root@n6 systemctl stop drachma
damage_history n5 20
damage_history n6 40
damage_history n7 60
damage_snapshot_and_map n6 g2
disk_check="runuser -u drachma -- /usr/local/bin/drachma node disk check"
exits 1 ssh root@n6 "$disk_check /var/lib/drachma/n6 --output json" | check "the check of the stopped node lists its damage" \
  'map(.file) | any(endswith("/map")) and any(endswith(".snapshot")) and any(endswith(".rows"))'
ssh root@n6 systemctl start drachma
await_repairs
until drachma cluster health; do sleep 1; done
json cluster health | check "each node warns of its disk, and has repaired it" \
  'all(.problem == "disk_damaged" and (.detail | contains("was repaired"))) and (map(.node) | sort) == ["n5", "n6", "n7"]'
# No damage is left in any file.
drachma cluster rolling-restart --command "ssh root@{host} 'systemctl stop drachma && $disk_check /var/lib/drachma/{node} && systemctl start drachma'"
compare_books 3

# docs/operations/backup.md#restore-a-backup. This is the only phase that interrupts the service.
phase "Restore elsewhere" 120
shop serve 5
drachma reshard export hosts.txt
# From now on nothing is acknowledged, so the last backup has all that was. Each till is left with a payment in doubt.
drop_responses n5 n6 n7
shop cut-off
drachma backup /mnt/backups/ledger --key backup.key
for node in n5 n6 n7; do ssh root@$node systemctl disable --now drachma; done
for node in n5 n6 n7; do ip link set $node down; done

mkdir -m 700 ~/restored && cd ~/restored
cp ~/ledger/{backup.key,drachma.nft,hosts.txt,leaked.token,shop.token} .
issue_https n11 n12 n13
cat >shape.toml <<'END'
[cluster]
name = "restored"
listen = "0.0.0.0"

[[node]]
id = "n11"
address = "n11:7101"
[[node]]
id = "n12"
address = "n12:7101"
[[node]]
id = "n13"
address = "n13:7101"

[[group]]
id = "g1"
nodes = ["n11", "n12", "n13"]
[[group]]
id = "g2"
nodes = ["n11", "n12", "n13"]

[tls]
mode = "required"

[http]
address = "0.0.0.0:7100"
certificate = "/etc/drachma/https.pem"
END
# This stands in for a share that the nodes' user can read.
for node in n11 n12 n13; do tar -C /mnt -c backups | ssh $node "mount -t tmpfs tmpfs /mnt && tar -C /mnt -x && chmod -R a+rX /mnt"; done
follow docs/operations/backup.md#on-separate-machines
shop use n11 n12 n13
shop totals | check "payments in doubt had committed, and their retries are replays" '.[0].replayed_after_cut_off > 0'

phase "Carry on" 3
# docs/operations/backup.md#the-users. The backup began before this token was revoked.
refuse leaked.token n11 n12 n13
month_is_closed rent-3
json reshard apply hosts.txt | check "the accounts are together again" 'last | .moved > 0 and .skipped == 0'
# Enough to capture and release holds from before the restore.
shop serve 50
compare_books 6
the_end
