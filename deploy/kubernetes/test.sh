#!/usr/bin/env bash
# Tests drachma.yaml without Kubernetes: validates it against the API's schemas, and runs the commands of
# docs/operations/containers.md#run-on-kubernetes on real containers, with kubectl.py as a stand-in for the cluster.
#
#   deploy/kubernetes/test.sh [BINARIES]      default: target/release
#
# The schemas need Python with venv. The containers also need root, Docker or Podman (ENGINE chooses), curl and openssl.
# Without these it ends with status 77.
set -euo pipefail

root=$(realpath "$(dirname "$0")/../..")
binaries=$(realpath "${1:-$root/target/release}")
binary=$binaries/drachma
# shellcheck source=../testing.sh
source "$root/deploy/testing.sh"

works "${PYTHON:-python3}" -c 'import ensurepip' || skip "there is no python3 with venv"
work=$(mktemp -d)
project=drachma-kubernetes-$$
image=localhost/$project
engine=
unset DRACHMA_CONFIG DRACHMA_ENDPOINTS DRACHMA_IDENTITY

clean_up() {
  local status=$? container
  set +ex
  jobs -p | xargs -r kill 2>/dev/null
  if [ -n "$engine" ]; then
    for container in $("$engine" ps --all --format '{{.Names}}' --filter "name=$project-"); do
      [ $status -eq 0 ] || { echo "--- $container"; "$engine" logs --tail 15 "$container"; }
      works "$engine" kill "$container"
      works "$engine" rm --force "$container"
    done
    works "$engine" network rm "$project"
    works "$engine" rmi "$image" "localhost/$project-base"
    works umount "$work/state"
  fi
  rm -rf "$work"
  exit $status
}
trap clean_up EXIT

step "Validate the manifest"
"${PYTHON:-python3}" -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check kubernetes-validate==1.37.0
validate() { "$work/venv/bin/kubernetes-validate" --strict -k 1.32 -k 1.37 "$1"; }
validate "$root/deploy/kubernetes/drachma.yaml" | tee "$work/validated"
# An unknown kind is only a warning.
if grep -v '^INFO .* passed ' "$work/validated"; then fail "a resource was not validated"; fi
sed 's/readinessProbe/readynessProbe/' "$root/deploy/kubernetes/drachma.yaml" >"$work/misspelt.yaml"
prints '^ERROR .*readynessProbe' validate "$work/misspelt.yaml"

[ "$(id -u)" -eq 0 ] || skip "the containers need root"
works type -P curl && works type -P openssl || skip "the containers need curl and openssl"
engine=$(find_engine) || skip "neither Docker nor Podman runs here"

step "Build the image"
import_base
"$root/deploy/packages/build.sh" --binaries "$binaries" --out "$work/packages" --image "$image" \
  --base-image "localhost/$project-base" image

step "Follow the guide"
# Docker gives fixed addresses only in a subnet that was chosen for it.
subnet=10.$((200 + RANDOM % 50)).$((RANDOM % 256))
"$engine" network create --subnet "$subnet.0/24" "$project" >/dev/null
mkdir "$work"/{bin,home,state}
# So large that no node warns about its disk; only what is written takes memory.
mount -t tmpfs -o mode=755,size=64g tmpfs "$work/state"
printf '#!/bin/sh\nexec %s %s "$@"\n' "$work/venv/bin/python" "$root/deploy/kubernetes/kubectl.py" >"$work/bin/kubectl"
chmod +x "$work/bin/kubectl"
ln -s "$binary" "$work/bin/drachma"
export ENGINE=$engine NETWORK=$project SUBNET=$subnet STATE=$work/state PATH=$work/bin:$PATH no_proxy='*'

# The guide waits in loops without an end.
sleep() { [ $SECONDS -lt $deadline ] || fail "timed out"; command sleep "$@"; }
deadline=$((SECONDS + 900))

# The guide's comments call the following functions.

founders_wait() {
  local n
  for n in 1 2 3; do
    eventually "n$n waits" prints "n$n has no data, and waits" k exec drachma-$n -- drachma-ready
    [ -z "$(ls -A "$STATE/data-drachma-$n")" ] || fail "something has written to the volume of n$n"
  done
}

# The payments of the guide are on every replica.
has_books() {
  # Only a read by number can ask every replica.
  balance_on_all() {
    local number
    number=$(k exec drachma-1 -- drachma account show alice --ledger test --output json | sed -E 's/.*"number":"([0-9]+)".*/\1/')
    k exec drachma-1 -- drachma balance "$number" --level all
  }
  eventually "all replicas have the balance" prints '^500$' balance_on_all
  eventually "the audit is clean" prints "^clean +yes +$1 " k exec drachma-1 -- drachma cluster audit --timeout 30s
}

guide=$(sed -n '/^## Run on Kubernetes$/,$p' "$root/docs/operations/containers.md")
script=$(commands - <<<"$guide" | sed "s|~/|$work/home/|g")
port=$((20000 + RANDOM % 10000))
for written in {7400..7403}; do
  port=$(free_port $((port + 1)))
  script=$(sed "s/\b$written\b/$port/g" <<<"$script")
done
cd "$root"
set -x
eval "$script"
set +x

step "Lose all volumes: neither the manifest nor init creates a new cluster"
for n in {1..6}; do k delete pvc "data-drachma-$n" --wait=false; done
k delete pod drachma-{1..6}
k apply --server-side -f drachma.yaml
founders_wait
exits 1 init_cluster
# An admin machine without the record is refused, too, because the ConfigMap has the id.
cluster=$(cat cluster.id)
rm cluster.id
sed -i "/$cluster/d" cluster.toml
prints "cluster $cluster" init_cluster
founders_wait

step "Passed"
