# Upgrades from the previous release.
#
# If DRACHMA_PREVIOUS is a directory with its `drachma` and `drachma-bench`, they are not built again.

previous_version=0.2.0
previous_commit=47e43631e6aeb887824618f96955db0551769bce

# Sets $previous to a directory with the release binaries of the previous version. They are built from the history once, and kept.
build_previous() {
  previous=$(realpath -m "${DRACHMA_PREVIOUS:-$target/$previous_version}")
  if [ -z "${DRACHMA_PREVIOUS:-}" ] && [ ! -x "$previous/drachma-bench" ]; then
    local source=$work/previous
    extract_previous "$source"
    (cd "$source" && cargo build --release --workspace --bin drachma --bin drachma-bench --locked --quiet --target-dir target)
    install -D -t "$previous" "$source"/target/release/{drachma,drachma-bench}
    rm -rf "$source"
  fi
  [ "$("$previous/drachma" -V)" = "drachma $previous_version" ] || { echo "$previous has no drachma $previous_version"; return 1; }
}

# extract_previous DIRECTORY [PATH...]: copies the previous version's files there.
extract_previous() {
  git cat-file -e "$previous_commit" 2>/dev/null || skip "this clone lacks version $previous_version (git fetch --unshallow)"
  mkdir -p "$1"
  git archive "$previous_commit" "${@:2}" | tar -x -C "$1"
}

# Nine nodes of the previous release go to this build, back, and forth again, and finish the upgrade: first at full load, with a limit on
# each wait; then with all kinds of data and clients, a move and a backup.
step_upgrade() {
  local drivers=$work/drivers
  build_previous
  build_release
  build_optimised
  # The previous benchmark knows `cluster upgrade` only by its former name.
  printf '#!/usr/bin/env bash\n[ "$1" != upgrade ] || set -- cluster "$@"\nexec %q "$@"\n' \
    "$(realpath "$target/release/drachma")" >"$work/drachma"
  chmod +x "$work/drachma"
  "$previous/drachma-bench" upgrade "$previous/drachma" "$work/drachma"
  extract_previous "$drivers/old" clients
  mkdir "$drivers/new"
  git ls-files -z clients | tar -c --null -T - | tar -x -C "$drivers/new"
  clients/tests/drivers/build.sh "$drivers/old"
  clients/tests/drivers/build.sh "$drivers/new"
  DRACHMA_PREVIOUS=$previous DRACHMA_DRIVERS=$drivers test_optimised --test cluster releases::upgrade -- --ignored
}

# A cluster's whole life, on separate hosts.
step_life() {
  command -v npm >/dev/null || skip "there is no npm (Debian: apt-get install nodejs npm)"
  (cd clients/typescript && npm ci --no-audit --no-fund --silent)
  build_previous
  build_release
  tests/hosts/life.sh "$previous/drachma" "$target/release/drachma"
}
