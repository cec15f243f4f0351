# What the scripts share that record a cluster of an old release. They source it, with their arguments: PATH-OF-DRACHMA [PORT]
# shellcheck shell=bash
set -euo pipefail
old=$(realpath "$1") port=${2:-7101} archive=$(realpath "$(dirname "$0")")/data.tar.gz work=$(mktemp -d)
cd "$work"
trap '"$old" down &> /dev/null || true; rm -rf "$work"' EXIT

# start NAME [TOML]: starts a cluster with TLS, the node n1, the group g1, and these further settings.
start() {
  cat > cluster.toml <<TOML
[cluster]
name = "$1"
base_port = $port
[[node]]
id = "n1"
[[group]]
id = "g1"
nodes = ["n1"]
${2:-}
[tls]
mode = "required"
[storage]
segment_bytes = 1048576
TOML
  "$old" up --detach
}

# pack FILE...: stops the cluster, and writes its data and these files to data.tar.gz beside the script.
pack() {
  "$old" down
  sed -i '/^base_port/d' cluster.toml
  # Certificates would expire, so the test creates its own.
  tar -czf "$archive" --owner=0 --group=0 --no-recursion data data/tls --recursion data/tls/access.toml data/n1 cluster.toml "$@"
}
