# The tests that are written in Rust.

# The targets with `test = false`, which `cargo test` leaves out. A test in tests/smoke/imports.rs fails if one is missing here.
cluster_targets=(cluster measures)
simulation_targets=(simulations planted corpus)

# The command of the README, with its fixed seeds.
step_tests() {
  step_build
  cargo test --workspace --quiet --no-fail-fast
}

# The property tests again, with new cases.
step_properties() {
  echo "PROPTEST_RNG_SEED=$seed"
  PROPTEST_RNG_SEED=$seed cargo test --workspace --quiet --test all -- codec_properties:: versions::
}

# The tests of the node and the client that need real sockets with real timeouts. They are marked as ignored.
step_sockets() { cargo test --workspace --quiet --no-fail-fast --lib --test all -- --ignored host:: transport:: client::; }

# These tests wait for more than half of their time, so each core runs two. More would overload the disk, and depose leaders.
step_clusters() {
  build_optimised
  export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))}
  test_optimised "${cluster_targets[@]/#/--test=}"
}

# Each of these keeps a core busy.
step_slow-clusters() {
  build_optimised
  test_optimised --test cluster -- --ignored deploy:: mixtures:: moves:: snapshots::
}

step_simulations() {
  build_optimised
  test_optimised "${simulation_targets[@]/#/--test=}"
}

# The tests of clusters again, with their bounds on real time. It needs an idle machine.
step_timed() { DRACHMA_TIMED=1 RUST_TEST_THREADS=1 step_clusters; }

# The ignored tests that no other step runs.
step_slow-tests() {
  build_optimised
  local elsewhere=(releases::record releases::upgrade disk_matrix:: memory::a_flood_in_512_mib)
  DRACHMA_TIMED=1 test_optimised --lib --test all --test cluster --test measures --test simulations -- --ignored "${elsewhere[@]/#/--skip=}"
}
