# The size of the code, the cost of a transfer, and behaviour at the limits of memory and connections.

step_size() {
  build_optimised
  bench/size.sh test "$drachma"
}

step_cost() { bench/cost.sh; }

# Endless holds, keys and accounts, with each node in a cgroup of 512 MiB.
step_memory() {
  build_release
  DRACHMA_NODE=$(realpath "$target/release/drachma") test_optimised --test cluster memory::d18 -- --ignored --nocapture
}

# 10,000 clients that reconnect at once.
step_flood() { DRACHMA_FLOOD=full test_optimised --test cluster clients_that_reconnect_at_once -- --nocapture; }

# The comparison with other systems, briefly. It skips those that are not installed. The feature rebuilds all our crates, and the figures
# do not matter here, so this is no release build.
step_compare() {
  local build=("${optimised[@]}" --features drachma-bench/compare)
  cargo clippy "${build[@]}" --all-targets -- -D warnings
  cargo build "${build[@]}" --bin drachma-bench
  "$target/debug/drachma-bench" compare --clients 4 --duration 1s
}
