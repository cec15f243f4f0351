# The release build, and what is made from it.
#
# If DRACHMA_BINARIES is a directory with release binaries, the steps `packages` and `kubernetes` use these.

step_release() {
  build_release
  bench/size.sh release "$target/release/drachma" || [ $? -eq 77 ]
  "$target/release/drachma" run --embedded examples/runs/first.csv --expect examples/runs/first.expected.json
  "$target/release/drachma" chaos run verification/scenarios/everything.toml --seed 1 --http
}

step_containers() {
  build_release
  deploy/docker/test.sh "$target/release/drachma"
}

step_packages() {
  [ -n "${DRACHMA_BINARIES:-}" ] || deploy/packages/compile.sh
  local binaries=${DRACHMA_BINARIES:-$target/programs}
  deploy/packages/test.sh "$binaries"
  command -v wrk >/dev/null || skip "there is no wrk to put the packaged program under load"
  deploy/packages/train.sh "$binaries/drachma" "$binaries/drachma-bench"
}

# To use a cluster of your own, set DRACHMA_KUBE_CONTEXT and DRACHMA_KUBE_LOAD_IMAGE to the script's two options.
step_kubernetes() {
  local cluster=()
  [ -z "${DRACHMA_KUBE_CONTEXT:-}" ] || cluster=(--context "$DRACHMA_KUBE_CONTEXT" --load-image "$DRACHMA_KUBE_LOAD_IMAGE")
  [ -n "${DRACHMA_BINARIES:-}" ] || build_release
  deploy/kubernetes/test.sh "${cluster[@]}" "${DRACHMA_BINARIES:-$target/release}"
}
