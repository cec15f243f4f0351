#!/usr/bin/env bash
# Builds all packages, installs each into an empty place with the commands of docs/operations/deploy.md, and pays with it.
#
#   deploy/packages/test.sh [BINARIES]      default: target/release
#
# A part whose tools are missing is skipped, with a message. The Debian package needs root: it is installed in a mount
# namespace, over a throwaway copy of this system.
set -euo pipefail

root=$(realpath "$(dirname "$0")/../..")
binaries=$(realpath "${1:-$root/target/release}")
binary=$binaries/drachma
# shellcheck source=../testing.sh
source "$root/deploy/testing.sh"

work=$(mktemp -d)
project=drachma-packages-$$
packages=$work/packages
image=localhost/$project
engine=$(find_engine) || engine=
unset DRACHMA_CONFIG DRACHMA_ENDPOINTS DRACHMA_IDENTITY

clean_up() {
  local status=$?
  set +e
  [ $status -eq 0 ] || tail -n 15 "$work/cluster/data/n1.log"
  works "$binary" down --data "$work/cluster/data"
  [ -z "$engine" ] || works "$engine" rmi "$image" "localhost/$project-base"
  rm -rf "$work"
  exit $status
}
trap clean_up EXIT

# follow HEADING: runs that section of the guide.
follow() { eval "$(commands "$root/docs/operations/deploy.md" "$1")"; }

# begin PART: enters an empty directory, unless build.sh has said that it skips the part.
begin() {
  step "$1"
  if grep "^skipped: $1 " "$work/built"; then return 1; fi
  mkdir "$work/$1" && cd "$work/$1" || fail "cannot enter $work/$1"
}

# paid ACCOUNT [AMOUNT]: asks the cluster, so that no client vouches for itself.
paid() { prints "^${2:-1.00}\$" "$binary" balance "$1" --ledger EUR --timeout 20s; }

# licensed DIRECTORY
licensed() { cmp "$root/LICENSE-MIT" "$1/LICENSE-MIT" && cmp "$root/LICENSE-APACHE" "$1/LICENSE-APACHE"; }

# complete_below PREFIX: checks what the tarball and the Debian package have in common.
complete_below() {
  prints '[-]-seeds' "$1/bin/drachma" sim --help
  prints 'Usage: drachma.bench' "$1/bin/drachma" bench --help
  prints 'Readmit a node' zcat "$1/share/man/man1/drachma-group-member-replace-disk.1.gz"
  prints '_drachma' bash -c "source $1/share/bash-completion/completions/drachma && complete -p drachma"
  prints '^aws-lc-sys v' cat "$1/share/doc/drachma/LICENSE-THIRD-PARTY"
  licensed "$1/share/doc/drachma"
}

step "Build"
options=()
if [ -n "$engine" ]; then
  import_base
  options=(--image "$image" --base-image "localhost/$project-base")
fi
"$root/deploy/packages/build.sh" --binaries "$binaries" --out "$packages" "${options[@]}" | tee "$work/built"
follow "Check the files"
diff <(cut -c 67- "$packages/SHA256SUMS" | sort) <(find "$packages" -name 'drachma*' -printf '%f\n' | sort)

begin tarball || fail "the other parts pay on the tarball's node"
prefix=$PWD
follow "Tarball"
complete_below "$prefix"
http_port=$(free_port $((20000 + RANDOM % 10000)))
port=$(free_port $((http_port + 1)))
mkdir "$work/cluster" && cd "$work/cluster"
# one_node PORT: prints a configuration.
one_node() {
  printf '%s\n' '[cluster]' "base_port = $1" '[[node]]' 'id = "n1"' '[[group]]' 'id = "g1"' 'nodes = ["n1"]' \
    '[tls]' 'mode = "required"' '[timers]' 'deadline = "20s"'
}
{ one_node "$port"; printf '[http]\naddress = "127.0.0.1:%s"\n' "$http_port"; } >cluster.toml
"$prefix/bin/drachma" up --detach >/dev/null
export DRACHMA_ENDPOINTS=127.0.0.1:$port DRACHMA_IDENTITY=$PWD/data/tls/owner.pem
"$prefix/bin/drachma" ledger define EUR --scale 2
"$prefix/bin/drachma" account create source --ledger EUR --rule none
"$prefix/bin/drachma" account create tarball wheel npm --ledger EUR
"$prefix/bin/drachma" pay source tarball 1.00 --ledger EUR --name tarball
paid tarball

# Runs as process 1 of new namespaces, so that no node outlives it. A stand-in for systemctl records its calls.
test_deb() {
  local directory unit=/usr/lib/systemd/system/drachma.service line node
  [ $$ -eq 1 ] || fail "this must run in its own namespaces"
  mount -t tmpfs -o mode=755 tmpfs /run
  for directory in etc usr var; do
    mkdir /run/$directory{,.work}
    mount -t overlay -o "lowerdir=/$directory,upperdir=/run/$directory,workdir=/run/$directory.work" overlay /$directory
  done
  mkdir -p /run/systemd/system
  # Only from the copy. Some systems tell dpkg to leave out manual pages.
  rm -rf /var/lib/drachma /etc/drachma /usr/bin/systemctl /usr/local/bin/drachma /etc/dpkg/dpkg.cfg.d
  printf '#!/bin/sh\necho "$*" >>/run/calls\n' | install /dev/stdin /usr/bin/systemctl
  export PATH=/usr/sbin:/usr/bin:/sbin:/bin
  unset DRACHMA_ENDPOINTS DRACHMA_IDENTITY

  follow "Debian package"
  complete_below /usr
  diff <(dpkg --verify drachma) /dev/null
  prints '^drachma drachma 700$' stat -c '%U %G %a' /var/lib/drachma
  prints '^root drachma 750$' stat -c '%U %G %a' /etc/drachma

  one_node "$(free_port $((port + 1)))" >cluster.toml
  drachma access cert create >/dev/null
  install -m 640 -g drachma cluster.toml data/tls/access.toml /etc/drachma
  install -m 640 -g drachma data/tls/n1.pem /etc/drachma/node.pem
  # The command of the installed unit.
  line=$(sed -n 's/^ExecStart=//p' $unit | sed 's/${NODE}/n1/; s/$OPTIONS//')
  read -ra line <<<"setpriv --reuid drachma --regid drachma --clear-groups $line"
  (cd / && exec "${line[@]}" 2>/run/node.log) &
  node=$!
  drachma cluster init
  eventually "the node serves" drachma account create 1 2 --rule none
  drachma transfer 1 2 500 --id 1

  echo "An upgrade leaves the node running"
  prints 'still runs its old binary' dpkg --install "$packages"/drachma_*.deb
  if grep -E '(start|stop|enable).* drachma' /run/calls; then fail "the package has started or stopped the node"; fi
  prints '^500$' drachma balance 2

  echo "A purge stops the node, and keeps its data"
  dpkg --purge drachma
  grep -qx 'stop drachma' /run/calls || fail "the package has not stopped the node"
  kill $node && wait $node
  if [ -e /usr/bin/drachma ] || [ -e $unit ]; then fail "the purge has left files"; fi
  follow "Debian package"
  (cd / && exec "${line[@]}" 2>/run/node.log) &
  eventually "the node serves its old data" prints '^500$' drachma balance 2
}

if begin deb; then
  namespaces=(unshare --mount --pid --fork --kill-child --mount-proc)
  mkdir probe
  if works "${namespaces[@]}" sh -c 'mount -t tmpfs tmpfs probe && mkdir probe/a probe/b &&
      mount -t overlay -o lowerdir=/etc,upperdir=probe/a,workdir=probe/b overlay /etc'; then
    "${namespaces[@]}" bash -euo pipefail -c "$(declare -f; declare -p root packages port); test_deb"
  else
    echo "skipped: installing the Debian package needs root, mount namespaces and overlayfs"
  fi
fi

if begin image; then
  "$engine" rmi "$image" >/dev/null
  # shellcheck disable=SC2329 # The guide calls it.
  docker() { command "$engine" "$@"; }
  follow "Container image"
  unset -f docker
  # A cluster inside the container, so that the test needs neither the host's network nor its files.
  prints '^500$' "$engine" run --rm --network none --read-only --env "CONFIG=$(one_node 7101)" --entrypoint bash "$image" -ec '
    test -s /usr/local/share/doc/drachma/LICENSE-THIRD-PARTY
    echo "$CONFIG" >cluster.toml
    drachma up --detach
    drachma account create 1 2 --rule none
    drachma transfer 1 2 500 --id 1
    drachma balance 2'
fi

# deploy/kubernetes/test.sh installs the chart's folder and pays, so the package only has to give the same objects.
if begin chart; then
  follow "Helm chart" >/dev/null
  render() { helm template drachma "$1" --set prometheus.rules=true; }
  render "${chart:?}" >packaged.yaml
  render "$root/deploy/kubernetes/chart" | diff - packaged.yaml
  prints "localhost/$("$binary" -V | tr ' ' :)" cat packaged.yaml
  tar -xzf "$chart"
  licensed drachma
fi

if begin wheel; then
  if works "${PYTHON:-python3}" -c 'import ensurepip'; then
    "${PYTHON:-python3}" -m venv venv
    PATH=$PWD/venv/bin:$PATH follow "Python"
    DRACHMA_TOKEN=$(cat "$work/cluster/data/tls/owner.token") venv/bin/python -I - "http://127.0.0.1:$http_port" <<'END'
import os, sys
import drachma
from drachma.books import Leg

with drachma.Client(sys.argv[1], os.environ["DRACHMA_TOKEN"]) as client:
    client.books.pay("wheel", [Leg("EUR", "source", "wheel", "1.00")])
END
    paid wheel
    licensed venv/lib/*/site-packages/drachma-*.dist-info/licenses
    test -e venv/lib/*/site-packages/drachma/py.typed
  else
    echo "skipped: there is no python3 with venv"
  fi
fi

if begin npm; then
  echo '{}' >package.json
  follow "TypeScript and JavaScript"
  cat >pay.mjs <<'END'
import { Drachma } from "drachma";

const drachma = new Drachma({ endpoints: [process.argv[2]], token: process.env.DRACHMA_TOKEN });
await drachma.pay("npm", { transfers: [{ ledger: "EUR", from: "source", to: "npm", amount: "1.00" }] });
END
  DRACHMA_TOKEN=$(cat "$work/cluster/data/tls/owner.token") node pay.mjs "http://127.0.0.1:$http_port"
  paid npm
  licensed node_modules/drachma
  test -e node_modules/drachma/dist/index.d.ts
fi

if begin crates; then
  cargo init --quiet --vcs none --name shop
  # The versions that the workspace is tested with. The program is the client's own example.
  cp "$root/Cargo.lock" .
  follow "Rust"
  cp vendor/drachma-client-*/examples/payment.rs src/main.rs
  cargo run --quiet --target-dir target
  paid seller:bob 15.00
  for crate in vendor/*; do licensed "$crate"; done
fi

step "Passed"
