#!/usr/bin/env bash
# The gate: format, lints as errors, tests, docs, simulator seeds, models, a fault-injection script and examples on real
# processes. It changes no files of the repository.
#
#   ./check.sh           must pass before a change lands; docs/internals/testing.md says where its time goes
#   ./check.sh quick     without the simulator and the examples
#   ./check.sh full      adds slow checks that rarely find anything: run it before a release, and record the result in
#                        docs/internals/testing.md
#   ./check.sh STEP...   only these steps, such as `./check.sh cost planted`; `./check.sh list` names them
#
# DRACHMA_LARGE_RUN_FILE, the absolute path of a .csv with its .expected.json beside it, adds a large run to the checks.
# DRACHMA_VENV, the absolute path of a Python environment, is used for the Python client's checks, which then never skip.
# DRACHMA_BINARIES, a directory such as target/dist, has the binaries for the steps `packages` and `kubernetes`.
#
# All steps select the whole workspace: for a single package, cargo would choose other features and rebuild it.
set -euo pipefail
cd "$(dirname "$0")"

quick=(format lints tests docs)
gate=("${quick[@]}" book workflow licences alerts unit seeds models scripts faults examples growth python typescript go clients openapi console)
full=("${gate[@]}" generated scenarios release upgrade containers packages kubernetes compare life cost flood fuzzers many-seeds large-models random-tests planted)

target=${CARGO_TARGET_DIR:-$PWD/target}
# Built with the tests, so with assertions. `full` repeats the important steps with a release build.
drachma=$target/debug/drachma
from=$((0x$(git rev-parse --short=7 HEAD 2>/dev/null || echo 1)))
# No node starts from a build with planted bugs, so the tests that need nodes are left out.
planted=(--release --workspace --exclude drachma --exclude drachma-client --exclude drachma-bench
  --features drachma-verification/planted --target-dir "$target/planted" --quiet)

# Incremental compilation makes the first build a third slower, and pays from the second one on.
[ -d "$target/debug/incremental" ] || export CARGO_INCREMENTAL=0

# Only once, so that no later step waits for cargo's lock while the lints run beside it.
build_debug() {
  [ -n "${built:-}" ] || cargo test --workspace --quiet --no-run
  built=1
}
build_release() { cargo build --release --workspace --quiet; }
# The release build, and $next_drachma, which also knows the test level.
next_drachma=$target/next-level/drachma
build_versions() {
  [ -z "${has_versions:-}" ] || return 0
  cargo build --release --features next-level --quiet
  install -D "$target/release/drachma" "$next_drachma"
  # Last, so that the other steps find the ordinary build.
  build_release
  has_versions=1
}

step_format() { cargo fmt --all --check; }

step_lints() { cargo clippy --workspace --all-targets --quiet -- -D warnings; }

step_tests() {
  build_debug
  echo "built after $SECONDS s"
  # Most tests of clusters wait for processes, so twice as many run as there are processors.
  RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))} cargo test --workspace --quiet --no-fail-fast
}

step_docs() {
  # Public documentation links to private modules, so these are included.
  RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --workspace --no-deps --document-private-items --quiet
}

step_book() {
  command -v mdbook >/dev/null || { echo "skipped: there is no mdbook (cargo install mdbook)"; return; }
  mdbook build docs --dest-dir "$target/book"
}

step_workflow() {
  command -v actionlint >/dev/null || { echo "skipped: there is no actionlint (conda-forge has it)"; return; }
  actionlint .github/workflows/*.yml
}

# Licences, banned crates and sources. Advisories need the internet, so only a hosted workflow checks them.
step_licences() {
  command -v cargo-deny >/dev/null || { echo "skipped: there is no cargo-deny (cargo install cargo-deny)"; return; }
  # It also reads the crates for other platforms, which no build downloads.
  cargo fetch --locked --quiet
  cargo deny --offline --workspace check bans licenses sources
}

step_alerts() {
  command -v promtool >/dev/null || { echo "skipped: there is no promtool (Debian: apt-get install prometheus)"; return; }
  promtool check rules --lint-fatal deploy/prometheus/alerts.yml
}

# The systemd unit: valid, and as hardened as it was.
step_unit() {
  [[ $(systemd-analyze --help 2>&1) == *--offline* ]] || { echo "skipped: there is no systemd-analyze 250 or later"; return; }
  local copy said
  copy=$(mktemp -d)
  # The program must exist, and unknown keys are only warnings.
  sed 's|/usr/local/bin/drachma|/bin/true|' deploy/systemd/drachma.service >"$copy/drachma.service"
  said=$(systemd-analyze verify --recursive-errors=no "$copy/drachma.service" 2>&1) || said+=" (failed)"
  rm -r "$copy"
  [ -z "$said" ] || { echo "$said"; return 1; }
  systemd-analyze security --offline=true --threshold=20 "$PWD/deploy/systemd/drachma.service" | tail -n 1
}

step_seeds() {
  build_debug
  echo "base seed $from, from the commit"
  "$drachma" sim --seeds "${DRACHMA_SEEDS:-100}" --from "$from"
}

step_models() {
  build_debug
  "$drachma" check paxos --crashes 0 --invariant log-matching
  "$drachma" check paxos --commands 0
  "$drachma" check commit --timers 0 --invariant votes-are-applied
  "$drachma" check commit --bundles
  "$drachma" check commit --bundles --end-at-once --depth 17
  "$drachma" check commit --bundles --end-at-once --late-account --timers 0 --depth 17 --invariant ends-are-known
  "$drachma" check commit --bundles --end-at-once --locked-account --crashes 0 --timers 0 --depth 17
  "$drachma" check commit --elections 0 --crashes 0 --timers 0 --commands 2 --duplicating
  "$drachma" check commit --timers 0 --cancels 1
  "$drachma" check commit --bundles --end-at-once --timers 0 --cancels 2 --depth 14
  "$drachma" check bundles --commands 2 --locked-account
  "$drachma" check bundles --cancels 0 --invariant decisions-follow-votes
  "$drachma" check bundles --simulate --states 100000 --commands 4 --elections 2 --timers 4 --duplicating 2 --lossy 2
  "$drachma" check members
  "$drachma" check members --timers 0 --crashes 1
  "$drachma" check move
  "$drachma" check move --elections 0 --cancels 1
  "$drachma" check move --elections 0 --lossy --duplicating
  "$drachma" check move --elections 0 --orders 2
  "$drachma" check move --elections 0 --across --bundles --end-at-once
}

# Every fault-injection script, simulated.
step_scripts() {
  build_debug
  printf '%s\n' verification/scenarios/*.toml | xargs -n 1 -P "$(nproc)" sh -c '
    said=$("$0" chaos run "$1" --sim --seed 7 2>&1) || { echo "$1:"; echo "$said"; exit 1; }' "$drachma"
}

# Faults of all kinds, on nine processes; then with TLS and clients over HTTP.
step_faults() {
  build_debug
  "$drachma" chaos run verification/scenarios/everything.toml --seed 1
  "$drachma" chaos run verification/scenarios/everything.toml --seed 2 --http --for 30s
}

step_examples() {
  build_debug
  # Deadlines for a debug build on a busy machine. In the second file, two rows wait until theirs has passed.
  "$drachma" run --embedded --deadline 60s examples/runs/first.csv --expect examples/runs/first.expected.json
  "$drachma" run --embedded --deadline 5s examples/runs/no-majority.csv --expect examples/runs/no-majority.expected.json
  local large=${DRACHMA_LARGE_RUN_FILE:-}
  [ -n "$large" ] || { echo "skipped the large run file: DRACHMA_LARGE_RUN_FILE is not set"; return; }
  "$drachma" run --embedded --isolate-sets --expect "${large%.csv}.expected.json" "$large" | tail -n 3
}

# A cluster that grows and shrinks under load, one that is resharded, one that is restored from its backup, and one that loses
# a majority.
step_growth() {
  build_debug
  local directory name
  for name in grow reshard restore recover; do
    directory=$(mktemp -d)
    (script=$PWD/examples/$name.sh; export DRACHMA=$(realpath "$drachma") BASE_PORT=9301; cd "$directory" && "$script" | tail -n 1)
    rm -r "$directory"
  done
}

step_console() {
  local browser
  browser=$(command -v chromium || command -v google-chrome) && command -v node >/dev/null ||
    { echo "skipped: there is no chromium or no node (Debian: apt-get install chromium nodejs)"; return; }
  build_debug
  node tests/console/run.mjs "$drachma" "$browser"
}

step_python() {
  if [ -z "${DRACHMA_VENV:-}" ] && ! "${PYTHON:-python3}" -c 'import ensurepip' 2>/dev/null; then
    echo "skipped: there is no python3 with venv"
    return
  fi
  build_debug
  DRACHMA_BIN=$(realpath "$drachma") clients/python/check.sh
}

# Schemathesis against a real cluster.
step_openapi() {
  local schemathesis=${DRACHMA_VENV:+$DRACHMA_VENV/bin/}schemathesis
  command -v "$schemathesis" >/dev/null || { echo "skipped: there is no schemathesis (pip install -r tests/openapi/requirements.txt)"; return; }
  build_debug
  SCHEMATHESIS=$schemathesis tests/openapi/check.sh "$drachma" --seed "$from"
}

step_typescript() {
  command -v npm >/dev/null || { echo "skipped: there is no npm (Debian: apt-get install nodejs npm)"; return; }
  clients/generate.py --check typescript
  (cd clients/typescript && npm ci --no-audit --no-fund --silent && npm test --silent)
}

step_go() {
  command -v go >/dev/null || { echo "skipped: there is no go (conda-forge has it)"; return; }
  clients/generate.py --check go
  (cd clients/go && export CGO_ENABLED=0 && diff <(gofmt -d .) /dev/null && go test -count=1)
}

# The cases that all four clients share, and the code of the recipes. It uses what the steps python and typescript have built.
step_clients() {
  local venv=${DRACHMA_VENV:-$PWD/clients/python/.venv}
  [ -x "$venv/bin/pytest" ] || { echo "skipped: run the step python first"; return; }
  build_debug
  local scripts=(clients/tests clients/generate.py deploy examples/postgres)
  "$venv/bin/ruff" format --check --no-cache --config clients/tests/ruff.toml "${scripts[@]}"
  "$venv/bin/ruff" check --no-cache --config clients/tests/ruff.toml "${scripts[@]}"
  DRACHMA_BIN=$(realpath "$drachma") "$venv/bin/pytest" -q -rs clients/tests
}

# The Java client of docs/guides/generate-a-client.md.
step_generated() {
  local venv=${DRACHMA_VENV:-$PWD/clients/python/.venv}
  command -v javac >/dev/null && [ -x "$venv/bin/pytest" ] || { echo "skipped: it needs javac, and the step python"; return; }
  "$venv/bin/pip" install --quiet --disable-pip-version-check openapi-generator-cli==7.26.0
  build_debug
  DRACHMA_BIN=$(realpath "$drachma") "$venv/bin/pytest" -q clients/tests -k generate
}

# Every fault-injection script that real processes can run.
step_scenarios() {
  build_debug
  local script said failed=0
  for script in $(grep -L '^where = "sim"' verification/scenarios/*.toml); do
    echo "$script"
    said=$("$drachma" chaos run "$script" --seed "$from" 2>&1) || { echo "$said"; failed=1; }
  done
  return $failed
}

step_release() {
  build_release
  "$target/release/drachma" run --embedded examples/runs/first.csv --expect examples/runs/first.expected.json
  "$target/release/drachma" chaos run verification/scenarios/everything.toml --seed 1 --http
}

# Nine nodes under load go to a build with the test level, back, and forth again, and finish the upgrade.
step_upgrade() {
  build_versions
  "$target/release/drachma-bench" upgrade "$target/release/drachma" "$next_drachma"
}

# Exit status 77 means that there is no container engine.
step_containers() {
  build_release
  deploy/docker/test.sh "$target/release/drachma" || [ $? -eq 77 ]
}

# Release binaries stand in for those of the profile `dist`, which would take a second full build.
step_packages() {
  [ -n "${DRACHMA_BINARIES:-}" ] || build_release
  deploy/packages/test.sh "${DRACHMA_BINARIES:-$target/release}"
}

step_kubernetes() {
  [ -n "${DRACHMA_BINARIES:-}" ] || build_release
  deploy/kubernetes/test.sh "${DRACHMA_BINARIES:-$target/release}" || [ $? -eq 77 ]
}

# The comparison with other systems, briefly. It leaves out those that are not installed.
step_compare() {
  cargo clippy --workspace --features drachma-bench/compare --all-targets --quiet -- -D warnings
  cargo run --release -p drachma-bench --features compare --quiet -- compare --clients 4 --duration 1s
}

# A cluster's whole life, on separate hosts. Exit status 77 means that this machine cannot create them.
step_life() {
  command -v npm >/dev/null || { echo "skipped: there is no npm (Debian: apt-get install nodejs npm)"; return; }
  (cd clients/typescript && npm ci --no-audit --no-fund --silent)
  build_versions
  tests/hosts/life.sh "$target/release/drachma" "$next_drachma" || [ $? -eq 77 ]
}

step_cost() { bench/cost.sh; }

# 10,000 clients that reconnect at once.
step_flood() { DRACHMA_FLOOD=full cargo test --workspace --quiet --test all clients_that_reconnect_at_once -- --nocapture; }

step_fuzzers() { verification/fuzz/run.sh 120; }

step_many-seeds() {
  build_release
  "$target/release/drachma" sim --seeds 2000 --from "$from"
  "$target/release/drachma" sim --seeds 100 --from "$from" --with greedy=1
}

step_large-models() {
  build_release
  local drachma=$target/release/drachma
  "$drachma" check paxos
  "$drachma" check commit
  "$drachma" check commit --elections 2 --timers 0
  "$drachma" check commit --bundles --end-at-once --retries 0 --late-account
  "$drachma" check commit --bundles --end-at-once --retries 0 --elections 2 --timers 0
  "$drachma" check bundles
  # These do not end within minutes without a limit.
  "$drachma" check commit --bundles --end-at-once --timers 0 --states 20000000
  "$drachma" check commit --bundles --end-at-once --timers 0 --simulate --states 3000000
  "$drachma" check bundles --commands 2 --elections 1 --states 3000000
  "$drachma" check bundles --commands 2 --timers 1 --duplicating --states 3000000
  "$drachma" check commit --bundles --elections 2 --timers 0 --states 3000000
}

# The random tests at full length.
step_random-tests() { cargo test "${planted[@]}" --no-fail-fast; }

step_planted() {
  cargo build "${planted[@]}"
  "$target/planted/release/drachma-verification" sim --planted
}

case ${1:-gate} in
  list) printf '%s\n' "${full[@]}"; exit ;;
  quick) steps=("${quick[@]}") ;;
  gate) steps=("${gate[@]}") ;;
  full) steps=("${full[@]}") ;;
  *) steps=("$@") ;;
esac
for step in "${steps[@]}"; do
  declare -F "step_$step" >/dev/null || { echo "usage: ./check.sh [quick | full | list | STEP...]; there is no step $step" >&2; exit 2; }
done

run() {
  local step
  for step in "$@"; do
    printf '\n== %s (after %s s)\n' "$step" "$SECONDS"
    "step_$step"
  done
}

if [ "${1:-gate}" = gate ]; then
  # Steps on real processes leave the processors idle for much of their time. The steps that only compute use that time, at the
  # lowest priority.
  beside=(seeds models scripts lints docs)
  run format
  build_debug
  said=$(mktemp)
  set -m
  { renice -n 19 -p $BASHPID >/dev/null; run "${beside[@]}"; } >"$said" 2>&1 </dev/null &
  lane=$!
  set +m
  trap 'kill -- -$lane 2>/dev/null || true; cat "$said"; rm -f "$said"' EXIT
  mapfile -t steps < <(printf '%s\n' "${steps[@]}" | grep -vxFf <(printf '%s\n' format "${beside[@]}"))
  run "${steps[@]}"
  wait $lane
  trap - EXIT
  cat "$said" && rm "$said"
else
  run "${steps[@]}"
fi
printf '\n== all good (after %s s)\n' "$SECONDS"
