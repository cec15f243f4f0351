# The builds that steps need. All select the whole workspace: for one package, cargo would choose other features and rebuild.
#
# The ordinary and the optimised debug build both put their programs in target/debug, so their steps must not overlap.

target=${CARGO_TARGET_DIR:-$PWD/target}
drachma=$target/debug/drachma
optimised=(--workspace --config .cargo/optimised.toml --quiet)

# The build of `cargo test`.
step_build() {
  rm -f "$work/is-optimised"
  cargo test --workspace --quiet --no-run
}

step_optimised() { build_optimised; }

# It runs cargo only once, so that no step waits for cargo's lock while another lane holds it.
build_optimised() {
  [ ! -e "$work/is-optimised" ] || return 0
  cargo build "${optimised[@]}" --bins --examples "${cluster_targets[@]/#/--test=}" "${simulation_targets[@]/#/--test=}"
  touch "$work/is-optimised"
}

test_optimised() { DRACHMA_SEED=$seed cargo test "${optimised[@]}" --no-fail-fast "$@"; }

build_release() { cargo build --release --workspace --quiet; }
