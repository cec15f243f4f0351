#!/bin/bash
# Prepares the volumes of compose.yaml before the nodes start. It runs at every `up`, and never changes a data directory.
#
#   setup.sh nodes         creates the CA if all volumes are new; gives n1 to n3 their certificates and access.toml
#   setup.sh joining       the same files for nodes that join
#   setup.sh monitoring    the certificate of Prometheus
set -euo pipefail
shopt -s nullglob

admin=/var/lib/drachma
tls=$admin/tls
node_user=10001
prometheus_user=65534

as_node() { setpriv --reuid $node_user --regid $node_user --clear-groups drachma "$@"; }

# Runs drachma, and shows its output only if it fails: its advice is meant for setting up by hand.
quietly() {
  local output
  output=$(as_node "$@" 2>&1) || { echo "$output" >&2; return 1; }
}

# put USER FROM TO. By renaming, because running programs reload these files.
put() {
  install -o "$1" -g "$1" -m 600 "$2" "$3.new"
  mv "$3.new" "$3"
}

# A new CA would lock out the users of an existing cluster. So any trace of one, in any volume, rules it out.
is_new() {
  local trace
  for trace in "$admin"/* /volumes/*/*; do
    [ "${trace##*/}" = lost+found ] || return 1
  done
}

create_certificates() {
  quietly access cert create
  local token
  token=$(as_node access token create owner 2>/dev/null)
  install -o $node_user -g $node_user -m 600 /dev/null "$tls/owner.token"
  echo "$token" >"$tls/owner.token"
  # This user may read one ledger, which nothing uses.
  quietly access cert user prometheus --role reader --ledgers none --names prometheus --days 3650
  echo "Created the certificates. Next: docker compose run --rm cli cluster init --record cluster.id"
}

distribute() {
  [ -e "$tls/access.toml" ] || { echo "warning: the volume admin is empty, so the nodes keep the certificates that they have"; return; }
  for volume in /volumes/*; do
    local node=${volume##*/}
    # The certificate of a node that has yet to join must be recent.
    [ -d "$volume/$node" ] || quietly access cert renew "$node"
    install -d -o $node_user -g $node_user -m 700 "$volume/tls"
    put $node_user "$tls/$node.pem" "$volume/tls/$node.pem"
    put $node_user "$tls/access.toml" "$volume/tls/access.toml"
  done
}

chown $node_user:$node_user "$admin" /volumes/*
chmod 700 "$admin" /volumes/*

case $1 in
  nodes)
    if is_new; then create_certificates; fi
    for volume in /volumes/*; do
      node=${volume##*/}
      if [ -e "$admin/cluster.id" ] && [ ! -d "$volume/$node" ]; then
        echo "warning: $node has lost its volume; see \"Replace a lost volume\" in docs/operations/containers.md"
      fi
    done
    distribute
    ;;
  joining)
    distribute
    for volume in /volumes/*; do
      echo "- targets: [${volume##*/}:9100]"
    done >/targets/joined.yml
    ;;
  monitoring)
    put $prometheus_user "$tls/prometheus.pem" /identity/prometheus.pem
    put $prometheus_user "$tls/ca.pem" /identity/ca.pem
    ;;
esac
