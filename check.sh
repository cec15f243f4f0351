#!/usr/bin/env bash
# The gate: format, lints as errors, tests, docs, simulator seeds, models, a fault-injection script and samples on real
# processes. It changes no files of the repository.
#
#   ./check.sh         must pass before a change lands; docs/testing.md says where its time goes
#   ./check.sh quick   without the simulator and the samples
#   ./check.sh full    adds slow checks that rarely find anything: run it before a release, and record the result in
#                      docs/testing.md
#
# All steps select the whole workspace: for a single package, cargo would choose other features and rebuild it.
set -euo pipefail
cd "$(dirname "$0")"

what=${1:-gate}
case $what in
  gate | quick | full) ;;
  *) echo "usage: ./check.sh [quick | full]" >&2; exit 2 ;;
esac

begun=$SECONDS
step() {
  printf '\n== %s (after %s s)\n' "$*" "$((SECONDS - begun))"
}

step "format"
cargo fmt --all --check

# Incremental compilation makes the first build a third slower, and pays from the second one on.
[ -d "${CARGO_TARGET_DIR:-target}/debug/incremental" ] || export CARGO_INCREMENTAL=0

step "lints"
cargo clippy --workspace --all-targets --quiet -- -D warnings

step "tests: building them"
cargo test --workspace --quiet --no-run

step "tests"
# Most tests of clusters wait for processes, so twice as many run as there are processors.
RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))} cargo test --workspace --quiet

step "docs"
# Public documentation links to private modules, so these are included.
RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --workspace --no-deps --document-private-items --quiet

[ "$what" = quick ] && exit 0

# Built for the tests, with assertions. `full` repeats the important steps with a release build.
drachma=${CARGO_TARGET_DIR:-target}/debug/drachma

step "simulator seeds from the commit"
from=$((0x$(git rev-parse --short=7 HEAD 2>/dev/null || echo 1)))
echo "base seed $from"
$drachma sim --seeds "${DRACHMA_SEEDS:-100}" --from "$from"

step "models within small bounds"
$drachma check paxos --crashes 0 --invariant log-matching
$drachma check paxos --commands 0
$drachma check commit --timers 0 --invariant votes-are-applied
$drachma check commit --bundles
$drachma check commit --bundles --end-at-once --depth 17
$drachma check commit --bundles --end-at-once --late-account --timers 0 --depth 17 --invariant ends-are-known
$drachma check commit --elections 0 --crashes 0 --timers 0 --commands 2 --duplicating
$drachma check commit --timers 0 --cancels 1
$drachma check commit --bundles --end-at-once --timers 0 --cancels 2 --depth 14
$drachma check members
$drachma check members --timers 0 --crashes 1
$drachma check move
$drachma check move --elections 0 --cancels 1
$drachma check move --elections 0 --lossy --duplicating
$drachma check move --elections 0 --orders 2
$drachma check move --elections 0 --across --bundles --end-at-once

step "every fault-injection script, simulated"
printf '%s\n' scenarios/*.toml | xargs -n 1 -P "$(nproc)" sh -c '
  said=$("$0" chaos run "$1" --sim --seed 7 2>&1) || { echo "$1:"; echo "$said"; exit 1; }' "$drachma"

step "faults of all kinds, on nine processes"
$drachma chaos run scenarios/everything.toml --seed 1

step "the sample on an embedded cluster"
$drachma run --embedded samples/first.csv --expect samples/first.expected.json

step "a cluster that grows and shrinks under load"
grown=$(mktemp -d)
(script=$PWD/examples/grow.sh; export DRACHMA=$(realpath "$drachma") BASE_PORT=9301; cd "$grown" && "$script" | tail -n 1)
rm -r "$grown"

if [ -x clients/python/.venv/bin/pytest ]; then
  step "the Python client"
  (cd clients/python && DRACHMA_BIN=$(realpath "../../$drachma") .venv/bin/pytest -q)
else
  step "the Python client: skipped, run clients/python/check.sh once to create its environment"
fi

scenario=../shared/data/scenario-3x3.csv
if [ -f "$scenario" ]; then
  step "the large scenario file"
  $drachma run --embedded --isolate-sets --expect ../shared/data/scenario-3x3.expected.json "$scenario" | tail -n 3
else
  step "the large scenario file: skipped, there is no $scenario"
fi

if [ "$what" = full ]; then
  step "release build, and samples and faults with it"
  cargo build --release --workspace --quiet
  drachma=${CARGO_TARGET_DIR:-target}/release/drachma
  $drachma run --embedded samples/first.csv --expect samples/first.expected.json
  $drachma chaos run scenarios/everything.toml --seed 1

  step "lints of the comparison with other systems"
  cargo clippy -p drachma-bench --features compare --all-targets --quiet -- -D warnings

  step "cost of the throughput path"
  bench/cost.sh

  step "10,000 clients that reconnect at once"
  DRACHMA_FLOOD=full cargo test --workspace --quiet --test all clients_that_reconnect_at_once -- --nocapture

  step "fuzzers, two minutes each"
  fuzz/run.sh 120

  step "2,000 simulator seeds"
  $drachma sim --seeds 2000 --from "$from"

  step "models beyond small bounds"
  $drachma check paxos
  $drachma check commit
  $drachma check commit --elections 2 --timers 0
  $drachma check commit --bundles --end-at-once --timers 0
  # It does not end within minutes without a limit.
  $drachma check commit --bundles --elections 2 --timers 0 --states 3000000

  # No node starts from a build with planted bugs, so the tests that need nodes are left out.
  planted=(--release --workspace --exclude drachma --exclude drachma-client --exclude drachma-bench
    --features drachma-verification/planted --target-dir "${CARGO_TARGET_DIR:-target}/planted" --quiet)
  step "full-length random tests, in a release build with planted bugs"
  cargo test "${planted[@]}"

  step "every planted bug"
  "${CARGO_TARGET_DIR:-target}/planted/release/drachma-verification" sim --planted
fi

step "all good"
