#!/usr/bin/env bash
# Runs the commands of docs/operations/deploy.md on separate hosts. Without root, it ends with status 77.
#
#   tests/hosts/deploy.sh BINARY

# shellcheck source=tests/hosts/hosts.sh
source "$(dirname "$0")/hosts.sh"
isolate "$@"
create_hosts "$1" n1=10.0.1.1 n2=10.0.1.2 n3=10.0.1.3 n4=10.0.1.4 app=10.0.2.1 stranger=10.0.9.1

# The guide's comments call the following functions.

# A debug build on a busy machine needs more time than the defaults allow.
be_patient() { printf '[timers]\nleader_timeout = "1s"\ndeadline = "20s"\nstart_wait = "0s"\n' >>cluster.toml; }

reaches() { ssh "$1" "timeout $3 bash -c ': </dev/tcp/n1/$2'"; }

check_firewall() {
  reaches app 7101 20
  reaches app 7100 20
  if reaches app 9100 0.3 || reaches stranger 7101 0.3 || reaches stranger 7100 0.3; then fail "the firewall is open"; fi
}

check_https() {
  prints '"user":"payments"' curl -sS --retry 5 --cacert /run/company.crt -H "Authorization: Bearer $(cat payments.token)" "https://$1:7100/v1/whoami"
}

lose_machine() { ssh "$1" 'kill -9 "$(cat /var/pid)"'; }

# All machines restart without their volumes, and the first day's commands run again. Then the volumes come back.
boot_without_volumes() {
  local node
  for node in n1 n2 n3; do
    ssh $node "systemctl stop drachma && mount -t tmpfs -o mode=700 tmpfs /var/lib/drachma && chown drachma: /var/lib/drachma"
  done
  for node in n1 n2 n3; do ssh $node systemctl enable --now drachma; done
  exits 1 drachma cluster init
  # Neither this admin nor this client knows the cluster's id.
  grep -vFf cluster.id cluster.toml >first-day.toml
  if drachma --config first-day.toml cluster init 2>refusal.txt; then fail "init has succeeded without the volumes"; fi
  grep -Ff cluster.id refusal.txt
  exits 3 drachma --config first-day.toml ledger define test --scale 2 --timeout 2s
  for node in n1 n2 n3; do
    prints "$node has no data, and waits" curl -sS http://$node:9100/ready
    [ -z "$(ssh $node ls -A /var/lib/drachma)" ] || fail "$node has written to its mount point"
    ssh $node "systemctl stop drachma && umount /var/lib/drachma"
  done
  for node in n1 n2 n3; do ssh $node systemctl start drachma; done
  prints "^$(cat cluster.id) +exists " drachma cluster init
  until drachma cluster health; do sleep 1; done
  prints '^5.00$' drachma balance alice --ledger test
}

# prints PATTERN COMMAND...
prints() {
  local output
  output=$("${@:2}")
  grep -Eq "$1" <<<"$output" || fail "no \`$1\` in: $output"
}

set -x
# deploy/packages/test.sh runs the rest of the page.
follow docs/operations/deploy.md install-from-packages
set +x
echo PASSED
