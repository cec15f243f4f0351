# The simulator, its planted bugs, and the fuzzers.

# No node starts from a build with planted bugs, so the tests that need nodes are left out.
planted=(--release --workspace --exclude drachma --exclude drachma-client --exclude drachma-bench
  --features drachma-verification/planted --target-dir "$target/planted" --quiet)

step_seeds() {
  build_optimised
  "$drachma" sim --seeds "${DRACHMA_SEEDS:-40}" --from "$seed"
}

step_many-seeds() {
  build_release
  "$target/release/drachma" sim --seeds 3000 --from "$seed"
  # Only long runs have the time for all of the following.
  local seeds=1000 damaged kind with
  "$target/release/drachma" sim --seeds "$seeds" --from $((seed + 3000)) --with size=large | tee "$work/seeds-report"
  damaged=$(sed -n 's/^\([0-9]*\) seeds damaged a majority .*/\1/p' "$work/seeds-report")
  [ $((2 * ${damaged:-0})) -gt "$seeds" ] || { echo "more than half of the seeds must damage a majority of some group"; return 1; }
  for kind in freeze closing; do
    with=$(sed -n "s/^seeds with a committed .* $kind \([0-9]*\).*/\1/p" "$work/seeds-report")
    [ $((2 * ${with:-0})) -gt "$seeds" ] || { echo "more than half of the seeds must commit a $kind"; return 1; }
  done
  "$target/release/drachma" sim --seeds 100 --from "$seed" --with size=large,greedy=1
}

# The random tests at full length.
step_random-tests() {
  cargo test "${planted[@]}" --no-fail-fast --lib --bins --test '*' -- --include-ignored
}

step_planted() {
  cargo build "${planted[@]}"
  "$target/planted/release/drachma-verification" sim --planted
}

step_fuzzers() { verification/fuzz/run.sh 120; }
