# The size of the code, the cost of a transfer, and behaviour at the limits of memory and connections.

step_size() {
  build_optimised
  bench/size.sh test "$drachma"
}

step_cost() { bench/cost.sh; }

# Endless holds, keys and accounts, with each node in a cgroup of 512 MiB.
step_memory() {
  build_release
  DRACHMA_NODE=$(realpath "$target/release/drachma") test_optimised --test cluster memory::a_flood_in_512_mib -- --ignored --nocapture
}

# The benchmark of long histories, at a tiny size.
step_large() {
  build_release
  bench/large.py "$target/release/drachma" --sizes 10e3 --accounts 500 --months 3 --behind 2e3 --small
  bench/large.py "$target/release/drachma" --sizes 2e6 --raw --steps restart audit backup restore
}

# 10,000 clients that reconnect at once.
step_flood() { DRACHMA_FLOOD=full test_optimised --test cluster clients_that_reconnect_at_once -- --nocapture; }
