#!/usr/bin/env bash
# A cluster's whole life, on separate hosts, while a shop pays over HTTPS and keeps its own books.
#
#   tests/hosts/life.sh BINARY NEXT_BINARY
#
# NEXT_BINARY is built with `--features next-level`. Or pass the build of `cargo test` twice. The script needs root, jq, Node.js and the built
# TypeScript client; without them it ends with status 77. It leaves nothing behind, except for the logs if it fails.
#
# Read it as an operator's shell on the admin machine. `follow` runs the commands of a guide's section, straight from the page.
# `check` tests a claim, and `shop` talks to the application. `phase` has the longest time, in seconds, that any of the shop's
# tills may go without an answer.

# shellcheck source=tests/hosts/life-rig.sh
source "$(dirname "$0")/life-rig.sh"

phase "Found" 3
follow docs/guides/deploy.md#write-the-configuration
follow docs/guides/deploy.md#create-certificates
issue_https n{1..7}
follow docs/guides/deploy.md#serve-the-http-api
drachma token create shop --role manager --ledgers 978 --names shop >shop.token
follow docs/guides/deploy.md#open-the-ports
# This defines `put NODE FILE TARGET` and `install_node NODE`.
follow docs/guides/deploy.md#install-the-nodes
follow docs/guides/deploy.md#start-the-cluster
drachma ledger define EUR --number 978 --scale 2
open_shop n1 n2 n3
shop serve 20
json group list | check "one group has all shards" 'map([.group, .shards]) == [["g1", 64]]'

# docs/guides/deploy.md#add-or-retire-machines. The id n4 is left for the machine that replaces n3.
phase "Grow" 3
for node in n5 n6 n7; do
  drachma cert join $node
  install_node $node
  ssh root@$node "echo 'OPTIONS=--join --address $node:7101' >> /etc/drachma/node.env && systemctl enable --now drachma"
  until is_up $node; do sleep 1; done
done
drachma group add g2 n5 n6 n7
drachma config export >present.toml && mv present.toml cluster.toml
shop use n1 n2 n3 n5 n6 n7
json group list | check "both groups have half of the shards, and accounts" 'length == 2 and all(.shards == 32 and .accounts > 0)'

# docs/guides/reshard.md. A till's customers mostly pay each other, which the planner finds in the history.
phase "Reshard" 3
shop serve 50
before=$(json reshard plan plan.txt | jq .across_now)
json reshard apply plan.txt | check "all accounts of the plan have moved" 'last | .moved > 0 and .skipped == 0'
json reshard plan again.txt | check "fewer payments cross groups" ".[0].across_now < $before - 0.1"

# docs/guides/move-shards.md
phase "Rebalance" 3
shards=$(json shard list | jq -rs 'map(select(.group == "g1").shard)[:12] | join(",")')
drachma shard move "$shards" g2
json group list | check "the groups are uneven" 'map(.shards) | sort == [20, 44]'
drachma shard balance
json group list | check "the groups are even again" 'map(.shards) == [32, 32]'

phase "Lose a disk" 10
until drachma leader move g1 n2; do sleep 1; done
lose_disk n2
follow docs/guides/deploy.md#replace-a-lost-disk
until drachma leader move g1 n2; do sleep 1; done
json group list | check "n2 leads again, from its new disk" 'any(.group == "g1" and .leader == "n2")'

phase "Lose a machine" 10
until drachma leader move g1 n3; do sleep 1; done
lose_machine n3
follow docs/guides/deploy.md#replace-a-machine
nodes="n1 n2 n4 n5 n6 n7"
shop use $nodes
json group list | check "n4 has the place of n3" 'any(.group == "g1" and (.voters | sort) == ["n1", "n2", "n4"])'
json node list | check "n3 is removed" 'any(.node == "n3" and .state == "removed")'
# docs/guides/security.md#revocation
serial=$(json cert show data/tls/n3.pem | jq -s '.[0].serial')
printf '\n[[node]]\nid = "n3"\nrevoked = [%s]\n' "$serial" >>data/tls/access.toml
for node in $nodes; do put $node data/tls/access.toml access.toml; done

# docs/guides/deploy.md#renew-certificates-and-add-users
phase "Renew certificates" 3
drachma cert renew $nodes owner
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
drachma cert show

# docs/guides/upgrade.md
phase "Upgrade" 3
download_next_version drachma
for host in $nodes; do
  scp drachma root@$host:/usr/local/bin/drachma.new
  ssh root@$host 'cd /usr/local/bin && chmod 755 drachma.new && cp -p drachma drachma.old && mv drachma.new drachma'
done
level=$(json upgrade status | jq -s 'map(.level) | max')
json rolling-restart --command 'ssh root@{host} systemctl restart drachma' |
  check "all six nodes were restarted" 'length == 6 and all(.state == "restarted")'
json upgrade status | check "the nodes know the next level, but the groups keep theirs" \
  "all(.level == if .node then $level + 1 else $level end)"
mv drachma $repository/target/release/drachma
drachma upgrade finish
json upgrade status | check "all groups have the next level" "any(.group == \"g1\") and all(.level == $level + 1)"

# docs/guides/back-up.md
phase "Back up" 3
(umask 077 && openssl rand -hex 32 >backup.key)
acknowledged=$(shop totals | jq .committed)
hash=$(json backup /mnt/backups/ledger --key backup.key | jq .hash)
json backup verify /mnt/backups/ledger --key backup.key |
  check "the backup is complete, and its books are right" ".[0] | .hash == $hash and .checks > 0 and .transactions >= $acknowledged"

# docs/guides/deploy.md#add-or-retire-machines. The first group goes, and the placement group leaves its machines.
phase "Shrink" 3
drachma group remove g1
shop use n5 n6 n7
drachma node remove n1 n2 n4
for node in n1 n2 n4; do ssh root@$node systemctl disable --now drachma; done
drachma config export >present.toml && mv present.toml cluster.toml
json group list | check "g2 has all shards" 'map([.group, .shards]) == [["g2", 64]]'
json node list | check "only three nodes are left" 'map(select(.state != "removed").node) | sort == ["n5", "n6", "n7"]'
compare_books 3

# docs/guides/restore.md. This is the only phase that interrupts the service.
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
cp ~/ledger/{backup.key,drachma.nft,hosts.txt,data/tls/access.toml} .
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
follow docs/guides/restore.md#on-separate-machines
shop use n11 n12 n13
shop totals | check "payments in doubt had committed, and their retries are replays" '.[0].replayed_after_cut_off > 0'

phase "Carry on" 3
json reshard apply hosts.txt | check "the accounts are together again" 'last | .moved > 0 and .skipped == 0'
# Enough to capture and release holds from before the restore.
shop serve 50
compare_books 6
the_end
