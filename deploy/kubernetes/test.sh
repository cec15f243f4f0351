#!/usr/bin/env bash
# Tests the Helm chart and its guide on a real Kubernetes. It builds the images, and runs test/scenario.sh.
#
#   deploy/kubernetes/test.sh [--context NAME --load-image COMMAND] [BINARIES]
#
#   BINARIES               the directory with `drachma`. Default: target/release
#   --context NAME         the kubectl context of a throwaway cluster, such as kind-kind. The test creates and deletes
#                          the namespaces `drachma` and `shop` there. Default: a temporary cluster from test/lab.sh,
#                          never your current context
#   --load-image COMMAND   loads an image archive into that cluster, such as 'kind load image-archive'
#
# It needs Linux, Docker or Podman (ENGINE chooses), kubectl, helm, go, weed (SeaweedFS), curl and openssl. Without
# these it ends with status 77.
set -euo pipefail

root=$(realpath "$(dirname "$0")/../..")
here=$root/deploy/kubernetes/test
# shellcheck source=../testing.sh
source "$root/deploy/testing.sh"

usage() { echo "$1; see $0 --help" >&2; exit 2; }
binaries=$root/target/release
context=
load_image=
while [ $# -gt 0 ]; do
  case $1 in
    --help) sed -n '2,/^set /s/^# \?//p' "$0"; exit ;;
    --context) context=${2:?--context needs a value}; shift ;;
    --load-image) load_image=${2:?--load-image needs a value}; shift ;;
    -*) usage "there is no option $1" ;;
    *) binaries=$1 ;;
  esac
  shift
done
[ "${context:+given}" = "${load_image:+given}" ] || usage "--context and --load-image need each other"

for program in kubectl helm go weed curl openssl; do
  works type -P $program || skip "there is no $program for the test on Kubernetes (conda-forge has it)"
done
engine=$(find_engine) || skip "neither Docker nor Podman runs here"
[ -n "$context" ] || "$here/lab.sh" --check
[ -x "$binaries/drachma" ] || fail "there is no $binaries/drachma: run cargo build --release"
binary=$(realpath "$binaries/drachma")

work=$(mktemp -d)
project=drachma-kubernetes-$$
repository=localhost/$project
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
clean_up() {
  works "$engine" rmi "$repository"{:next,:"$version",-base,-tools,-pause} || true
  rm -rf "$work"
}
trap clean_up EXIT
# From here on, no command knows any cluster but the chosen one. Helm's variables could name another.
[ -z "$context" ] || kubectl config view --context "$context" --minify --flatten >"$work/kubeconfig"
export KUBECONFIG=$work/kubeconfig
unset "${!HELM_@}"

step "Build the images"
mkdir -p "$work"/{archives,binary,context/deploy,home}
cp "$binary" "$work/binary/drachma"
cp -r "$root/deploy/docker" "$work/context/deploy"
cp "$root"/LICENSE-* "$work/context"
import_base
BUILDAH_FORMAT=docker "$engine" build --quiet --file "$work/context/deploy/docker/Dockerfile" \
  --tag "$repository:$version" --tag "$repository:next" --build-context "binary=$work/binary" \
  --build-arg "BASE_IMAGE=$repository-base" --build-arg "BUILD_IMAGE=$repository-base" "$work/context" >/dev/null
CGO_ENABLED=0 go build -o "$work/shop" "$here/shop.go"
import_image tools "bash curl grep weed $work/shop"
"$engine" save "$repository:$version" >"$work/archives/drachma.tar"
"$engine" save "$repository:next" >"$work/archives/next.tar"
"$engine" save "$repository-tools" >"$work/archives/tools.tar"

cd "$work/home"
scenario=(timeout --foreground --verbose 1h "$here/scenario.sh" "$binary" "$repository" "$work/archives")
if [ -n "$context" ]; then
  "${scenario[@]}" "$context" "$load_image"
else
  step "Start Kubernetes"
  import_image pause sleep --change 'ENTRYPOINT ["sleep", "infinity"]'
  "$engine" save "$repository-pause" >"$work/pause.tar"
  "$here/lab.sh" "$work/pause.tar" "${scenario[@]}" lab "ctr images import"
fi
