# Upgrades to the test format version, which stands in for the next version.

# Builds $work/upgradable/drachma: a release build, except that it obeys DRACHMA_NEXT_FORMAT.
build_upgradable() {
  [ ! -x "$work/upgradable/drachma" ] || return 0
  cargo build --release --workspace --bin drachma --quiet --config profile.release.package.drachma.debug-assertions=true
  install -D "$target/release/drachma" "$work/upgradable/drachma"
  # Other steps must not find that program there.
  build_release
}

# Nine nodes go to the new version, back, and forth again, and finish the upgrade: first at full load, with a limit on
# each wait; then with all kinds of data and clients, a move and a backup.
step_upgrade() {
  local drivers=$work/drivers old=$work/upgradable/drachma new=$work/upgradable/next
  build_upgradable
  build_optimised
  printf '#!/usr/bin/env bash\nDRACHMA_NEXT_FORMAT=1 exec %q "$@"\n' "$(realpath "$old")" >"$new"
  chmod +x "$new"
  "$target/release/drachma-bench" upgrade "$old" "$new"
  mkdir "$drivers"
  git ls-files -z clients | tar -c --null -T - | tar -x -C "$drivers"
  clients/tests/drivers/build.sh "$drivers"
  DRACHMA_DRIVERS=$drivers test_optimised --test cluster releases::upgrade -- --ignored
}

# A cluster's whole life, on separate hosts.
step_life() {
  command -v npm >/dev/null || skip "there is no npm (install Node.js 26)"
  (cd clients/typescript && npm ci --no-audit --no-fund --silent)
  build_upgradable
  tests/hosts/life.sh "$work/upgradable/drachma"
}
